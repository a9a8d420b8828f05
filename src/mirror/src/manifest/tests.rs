//! The reader against valid, damaged and forged manifests.

use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use ministry_types::limits::MIRROR_DEPTH_MAX;
use ministry_types::{FileKind, Timestamp};
use rand::prelude::*;
use ring::digest::{SHA256, digest};

use super::reader::Reader;
use super::writer::Writer;
use crate::entry::{BLOCK_BYTES, Entry, Id, Stat, as_path};
use crate::error::{Error, Result};

const PIECES: [&[u8]; 10] =
    [b"a", b"ff", b"2f", b".", b"-", b"\n", b"\"\\", b"\xff", b"\xef\xbf\xbd", b"\xe2\x80\xae"];

fn entry(path: impl Into<PathBuf>, kind: FileKind) -> Entry {
    let (id, mtime, ctime) =
        (Id { device: 0, inode: u64::MAX }, Timestamp(-1), Timestamp(i64::MAX));
    let stat =
        Stat { id, kind, mode: 0o4755, uid: 1, gid: 2, links: 1, size: 0, rdev: 0, mtime, ctime };
    let target = if kind == FileKind::Symlink { b"../\xfe".to_vec() } else { Vec::new() };
    Entry { target, ..Entry::bare(path.into(), stat) }
}

fn random_entries(rng: &mut SmallRng) -> Vec<Entry> {
    let mut entries = vec![entry("", FileKind::Directory)];
    for _ in 0..rng.random_range(0..8) {
        let name = [(); 3].map(|()| *PIECES.choose(rng).unwrap()).concat();
        let parent = entries.iter().filter(|of| of.stat.is_directory()).choose(rng).unwrap();
        let kinds = [FileKind::Directory, FileKind::Regular, FileKind::Symlink, FileKind::Fifo];
        let mut new = entry(parent.path.join(as_path(&name)), *kinds.choose(rng).unwrap());
        new.xattrs.insert(name, rng.random::<[u8; 5]>().into());
        if new.stat.kind == FileKind::Regular {
            new.stat.size = 3 * BLOCK_BYTES + 1;
            new.blocks.extend((0..3).map(|_| (rng.random_range(0..4), rng.random::<[u8; 32]>())));
        }
        if let Err(position) = entries.binary_search_by(|of| of.path.cmp(&new.path)) {
            entries.insert(position, new);
        }
    }
    entries
}

fn write(entries: &[Entry]) -> Vec<u8> {
    let mut text = Vec::new();
    let mut writer = Writer::begin(&mut text, "source").unwrap();
    assert!(entries.iter().all(|entry| writer.entry(entry).unwrap()));
    writer.end(0, None).unwrap();
    text
}

fn read(text: &[u8]) -> Result<Vec<Entry>> {
    let mut reader = Reader::new("m", Box::new(text))?;
    std::iter::from_fn(|| reader.next_entry().transpose()).collect()
}

fn damage(text: &[u8], rng: &mut SmallRng) -> Vec<u8> {
    let mut lines = Vec::from_iter(text.split_inclusive(|byte| *byte == b'\n').map(Vec::from));
    let [one, other] = [(); 2].map(|()| rng.random_range(0..lines.len()));
    let (at, path) = (rng.random_range(0..lines[one].len()), br#"{"entry":{"path":""#.len());
    match rng.random_range(0..6) {
        0 => lines[one][at] ^= 1 << rng.random_range(0..8),
        1 => lines.swap(one, other),
        2 => drop(lines.remove(one)),
        3 => lines.insert(one, lines[other].clone()),
        4 => drop(lines[one].splice(path..path, ["../", "/", "a/", r"\u0000"][at % 4].bytes())),
        _ => return text[..rng.random_range(0..text.len())].to_vec(),
    }
    lines.concat()
}

#[test]
fn a_manifest_is_read_back_exactly_and_no_damage_goes_unnoticed() {
    for seed in 0..1000 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let entries = random_entries(rng);
        let text = write(&entries);
        assert_eq!(read(&text).unwrap(), entries, "seed {seed}");
        let damaged = damage(&text, rng);
        assert!(
            damaged == text || matches!(read(&damaged), Err(Error::Damaged(..))),
            "seed {seed}"
        );

        // With a right checksum, whatever is accepted is a tree.
        let last = text[..text.len() - 1].iter().rposition(|byte| *byte == b'\n').unwrap();
        let mut forged = damage(&text[..=last], rng);
        let sum = HEXLOWER.encode(digest(&SHA256, &forged).as_ref());
        forged.extend(format!("{{\"end\":{{\"sha256\":\"{sum}\"}}}}\n").bytes());
        let accepted = read(&forged).unwrap_or_default();
        for (position, Entry { path, .. }) in accepted.iter().enumerate().skip(1) {
            let is_parent = |of: &Entry| of.stat.is_directory() && Some(&*of.path) == path.parent();
            assert!(accepted[..position].iter().any(is_parent), "seed {seed}: {path:?}");
            assert!(
                path.file_name().is_some() && accepted[position - 1].path < *path,
                "seed {seed}"
            );
        }
    }
}

#[test]
fn paths_stay_in_the_tree_and_within_the_limits() {
    let (deep, long) = ("z/".repeat(MIRROR_DEPTH_MAX) + "z", "z".repeat(1 << 15));
    for (path, why) in [
        ("../x", "leaves the tree"),
        ("/x", "leaves the tree"),
        ("link/../../x", "leaves the tree"),
        ("link/x", "not in a directory"),
        ("missing/x", "not in a directory"),
        ("link", "out of order"),
        ("x/", "invalid name"),
        ("x\0", "invalid name"),
        (".ministry-mirror", "reserved"),
        (&deep, "too deep"),
        (&long, "too long"),
    ] {
        let entries =
            [("", FileKind::Directory), ("link", FileKind::Symlink), (path, FileKind::Regular)];
        let said = read(&write(&entries.map(|(path, kind)| entry(Path::new(path), kind))))
            .unwrap_err()
            .to_string();
        assert!(said.contains(why) && said.contains("line 4") && said.len() < 300, "{said}");
    }
}

#[test]
fn endless_and_deeply_nested_lines_are_refused() {
    let endless = Reader::new("m", Box::new(std::io::repeat(b' '))).err().unwrap();
    assert!(endless.to_string().contains("too long"), "{endless}");
    let nested = format!("{{\"manifest\":{{\"x\":{}\n", "[".repeat(500_000));
    assert!(matches!(read(nested.as_bytes()), Err(Error::Damaged(_, 1, _))));
}

#[test]
fn converted_line_ends_are_no_damage() {
    let entries = [entry("", FileKind::Directory), entry("a\r\n", FileKind::Regular)];
    let text = String::from_utf8(write(&entries)).unwrap().replace('\n', "\r\n");
    assert_eq!(read(text.as_bytes()).unwrap(), entries);
}
