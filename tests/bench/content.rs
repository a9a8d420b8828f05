//! File content: small files, sequential and random access to large files, two writers.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use ministry_tests::tree;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use crate::figures::{Figure, Side};
use crate::measures::{MIB, Sizes, at_once, each, figures, once};
use crate::places::Places;

const PAGE: usize = 4096;

/// Writes new files of 4 KiB without a sync; then another mount reads them twice.
pub fn small(places: &mut Places, sizes: &Sizes) -> Result<Vec<Figure>> {
    let content = tree::bytes(7, PAGE);
    let mut sides = Vec::new();
    for [top, other] in places.twice() {
        let (folder, other) = (top.join("small"), other.join("small"));
        std::fs::create_dir(&folder)?;
        let paths = |folder: &Path| -> Vec<PathBuf> {
            (0..sizes.small).map(|number| folder.join(number.to_string())).collect()
        };
        let write = each(&paths(&folder), |path| {
            let mut file = File::create_new(path)?;
            file.write_all(&content)
        })?;
        let mut found = Vec::with_capacity(PAGE);
        let mut read = |path: &PathBuf| {
            found.clear();
            File::open(path)?.read_to_end(&mut found)?;
            // Wrong data would make the measurement meaningless.
            assert!(found == content, "{path:?} is not what was written");
            Ok(())
        };
        sides.push([write, each(&paths(&other), &mut read)?, each(&paths(&other), read)?]);
        std::fs::remove_dir_all(&folder)?;
    }
    let titles = ["write 4 KiB, close", "read 4 KiB", "read 4 KiB, again"];
    Ok(figures(titles.map(|name| (name, sizes.small, "file")), sides))
}

/// Writes a file in order in small calls; then another mount reads it in small calls.
pub fn small_calls(places: &mut Places, sizes: &Sizes) -> Result<Vec<Figure>> {
    let bytes = sizes.overwritten_mib * MIB;
    let mut sides = Vec::new();
    for [top, other] in places.twice() {
        let mut file = File::create_new(top.join("small-calls"))?;
        let write = once(bytes / PAGE, move || {
            Ok((0..bytes / PAGE).try_for_each(|_| file.write_all(&[b's'; PAGE]))?)
        })?;
        let read = |size: usize| {
            let (mut file, mut buffer) = (File::open(other.join("small-calls"))?, vec![0; size]);
            each(&vec![(); bytes / size], |()| file.read_exact(&mut buffer))
        };
        sides.push([write, read(PAGE)?, read(10 << 10)?]);
        std::fs::remove_file(top.join("small-calls"))?;
    }
    let titles = [
        ("sequential writes of 4 KiB, close", PAGE),
        ("sequential reads of 4 KiB", PAGE),
        ("sequential reads of 10 KiB, again", 10 << 10),
    ];
    Ok(figures(titles.map(|(name, size)| (name, bytes / size, "call")), sides))
}

/// Two mounts use one file in turns.
pub fn in_turns(places: &mut Places, sizes: &Sizes) -> Result<Vec<Figure>> {
    let turns: Vec<usize> = (0..sizes.overwrites).collect();
    let mut sides = Vec::new();
    for tops in places.twice() {
        let [one, other] = tops.map(|top| top.join("turns"));
        std::fs::write(&one, 0usize.to_be_bytes())?;
        let mut reads = Vec::with_capacity(turns.len());
        let seen = each(&turns, |turn| {
            File::options().write(true).open(&one)?.write_all(&turn.to_be_bytes())?;
            let closed = Instant::now();
            assert_eq!(std::fs::read(&other)?, turn.to_be_bytes());
            reads.push(closed..Instant::now());
            Ok(())
        })?;
        let append = |path| File::options().append(true).open(path);
        let mut files = [append(&one)?, append(&other)?];
        let appends = each(&turns, |turn| files[turn % 2].write_all(&[b'a'; 100]))?;
        sides.push([seen, Side::of_calls(reads), appends]);
        drop(files);
        std::fs::remove_file(one)?;
    }
    let titles = [
        "overwrite, read by another mount",
        "read of a closed overwrite",
        "appends of two mounts in turns",
    ];
    Ok(figures(titles.map(|name| (name, turns.len(), "turn")), sides))
}

/// Measures one large file.
pub fn large(places: &mut Places, sizes: &Sizes) -> Result<Vec<Figure>> {
    let content = tree::bytes(6, 16 * MIB);
    let mib = sizes.sequential_mib;
    let parts: Vec<&[u8]> =
        (0..mib).map(|part| &content[part % 16 * MIB..(part % 16 + 1) * MIB]).collect();
    let mut sides = Vec::new();
    for number in 0..places.all().len() {
        let path = |places: &Places| places.all()[number].join("large");
        let written = write_through(&path(places), &parts)?;
        places.forget()?;
        let cold = read_through(&path(places), &parts)?;
        let again = read_through(&path(places), &parts)?;
        places.forget()?;
        let (scattered, pages) = (path(places), pages(mib, sizes.random));
        let reads = read_pages(&scattered, &pages)?;
        let writes = write_pages(&scattered, &pages)?;
        std::fs::remove_file(&scattered)?;
        sides.push([written, cold, again, reads, writes]);
    }
    let titles = [
        ("sequential write, fsync", mib, "MiB"),
        ("sequential read, cold", mib, "MiB"),
        ("sequential read, again", mib, "MiB"),
        ("random read of 4 KiB, cold", sizes.random, "call"),
        ("random write of 4 KiB, fsync", sizes.random, "call"),
    ];
    Ok(figures(titles, sides))
}

fn write_through(path: &Path, parts: &[&[u8]]) -> Result<Side> {
    let mut file = File::create_new(path)?;
    let mut calls = Vec::with_capacity(parts.len());
    let began = Instant::now();
    for part in parts {
        let call = Instant::now();
        file.write_all(part)?;
        calls.push(call.elapsed());
    }
    file.sync_all()?;
    Ok(Side::new(parts.len() as f64, began.elapsed(), &calls))
}

/// Reads a whole file with 1 MiB per call.
fn read_through(path: &Path, parts: &[&[u8]]) -> Result<Side> {
    let mut file = File::open(path)?;
    let mut buffer = vec![0; MIB];
    let mut calls = Vec::with_capacity(parts.len());
    for (number, part) in parts.iter().enumerate() {
        let began = Instant::now();
        file.read_exact(&mut buffer).with_context(|| format!("MiB {number}"))?;
        calls.push(began..Instant::now());
        // The comparison is not part of the measured time.
        ensure!(buffer == **part, "MiB {number} of {path:?} is not what was written");
    }
    Ok(Side::of_calls(calls))
}

/// Returns random page positions without duplicates, the same for every file system.
fn pages(mib: usize, count: usize) -> Vec<u64> {
    let mut all: Vec<u64> = (0..(mib * MIB / PAGE) as u64).collect();
    let (chosen, _) = all.partial_shuffle(&mut SmallRng::seed_from_u64(3), count);
    chosen.iter().map(|page| page * PAGE as u64).collect()
}

fn read_pages(path: &Path, pages: &[u64]) -> Result<Side> {
    let file = File::open(path)?;
    let mut buffer = vec![0; PAGE];
    each(pages, |page| file.read_exact_at(&mut buffer, *page))
}

/// The total time includes the final sync, the times of the calls do not.
fn write_pages(path: &Path, pages: &[u64]) -> Result<Side> {
    let file = File::options().write(true).open(path)?;
    let began = Instant::now();
    let calls = each(pages, |page| file.write_all_at(&[b'w'; PAGE], *page))?;
    file.sync_all()?;
    let all = Side::new(pages.len() as f64, began.elapsed(), &[]);
    Ok(Side { p50_ms: calls.p50_ms, p99_ms: calls.p99_ms, ..all })
}

/// Two programs on separate mounts write a file each, then halves of a common file, then its MiB in turns.
pub fn two_writers(places: &mut Places, sizes: &Sizes) -> Result<Vec<Figure>> {
    let titles = [
        "two mounts, two files, fsync",
        "two mounts, one file, fsync",
        "two mounts, interleaved, fsync",
    ];
    write_twice(places, sizes.shared_mib, MIB, titles)
}

/// The same in calls of 4 KiB.
pub fn two_small_writers(places: &mut Places, sizes: &Sizes) -> Result<Vec<Figure>> {
    let titles = [
        "two mounts, 4 KiB, two files",
        "two mounts, 4 KiB, one file",
        "two mounts, 4 KiB, interleaved",
    ];
    write_twice(places, sizes.shared_mib / 4, PAGE, titles)
}

/// Two programs on separate mounts read and overwrite pages: of a file each, then of their halves of one file.
pub fn two_updaters(places: &mut Places, sizes: &Sizes) -> Result<Vec<Figure>> {
    let half = sizes.overwritten_mib / 4 * MIB;
    let mut sides = Vec::new();
    for tops in places.twice() {
        let both = |names: [&str; 2]| -> Result<Side> {
            let open = |mount: usize| {
                let path = tops[mount].join(names[mount]);
                std::fs::write(&path, vec![1; 2 * half])?;
                File::options().read(true).write(true).open(path)
            };
            let files = [open(0)?, open(1)?];
            let pages = |mount| {
                (0..half).step_by(PAGE).map(|at| (mount, (mount * half + at) as u64)).collect()
            };
            let side = at_once(&[0, 1].map(pages), |&(mount, at): &(usize, u64)| {
                let mut page = [0; PAGE];
                files[mount].read_exact_at(&mut page, at)?;
                assert!(page == [1; PAGE], "the page at {at} is not what was written");
                files[mount].write_all_at(&[2; PAGE], at)
            });
            drop(files);
            BTreeSet::from(names)
                .iter()
                .try_for_each(|name| std::fs::remove_file(tops[0].join(name)))?;
            side
        };
        sides.push([both(["one", "two"])?, both(["halves"; 2])?]);
    }
    let titles = ["two mounts update, two files", "two mounts update, one file"];
    Ok(figures(titles.map(|name| (name, 2 * half / PAGE, "page")), sides))
}

fn write_twice(
    places: &Places,
    mib: usize,
    call: usize,
    titles: [&'static str; 3],
) -> Result<Vec<Figure>> {
    let content = tree::bytes(8, MIB);
    let write = |path: &Path, (first, step): (usize, usize)| -> Result<()> {
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        for part in (first..).step_by(step).take(mib) {
            for (at, data) in (part * MIB..).step_by(call).zip(content.chunks(call)) {
                file.write_all_at(data, at as u64)?;
            }
        }
        Ok(file.sync_all()?)
    };
    let mut sides = Vec::new();
    for [here, there] in places.twice() {
        let both = |names: [&str; 2], parts: [(usize, usize); 2]| -> Result<Side> {
            let side = once(2 * mib, || {
                std::thread::scope(|scope| {
                    let other = scope.spawn(|| write(&there.join(names[1]), parts[1]));
                    write(&here.join(names[0]), parts[0])?;
                    other.join().expect("a writer does not panic")
                })
            })?;
            let mut bytes = 0;
            for name in BTreeSet::from(names) {
                bytes += std::fs::metadata(here.join(name))?.len();
                std::fs::remove_file(here.join(name))?;
            }
            ensure!(bytes == (2 * mib * MIB) as u64, "{names:?} have {bytes} bytes");
            Ok(side)
        };
        sides.push([
            both(["one", "two"], [(0, 1); 2])?,
            both(["halves"; 2], [(0, 1), (mib, 1)])?,
            both(["turns"; 2], [(0, 2), (1, 2)])?,
        ]);
    }
    Ok(figures(titles.map(|name| (name, 2 * mib, "MiB")), sides))
}
