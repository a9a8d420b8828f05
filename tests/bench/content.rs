//! File content: small files, sequential and random access to large files, two writers.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;

use anyhow::{Result, ensure};
use ministry_tests::tree;

use crate::figures::Side;
use crate::sizes::{MIB, PAGE};
use crate::timing::{Limit, once, period, shuffled};
use crate::work::Work;

/// Writes new files of 4 KiB without a sync; then another mount reads them twice.
pub fn small(work: &mut Work<'_>) -> Result<()> {
    let content = tree::bytes(7, PAGE);
    let written = work.limit.each(work.sizes.small, |at| {
        Ok(File::create_new(work.here.join(at.to_string()))?.write_all(&content)?)
    })?;
    let count = work.line("write 4 KiB, close", "file", written);
    let read = |at: usize| {
        let found = fs::read(work.there.join(at.to_string()))?;
        ensure!(found == content, "file {at} is not what was written");
        Ok(())
    };
    let count = work.line("read 4 KiB", "file", work.limit.each(count, read)?);
    work.line(
        "read 4 KiB, again",
        "file",
        work.limit.each(work.sizes.small, |at| read(at % count))?,
    );
    Ok(())
}

/// Writes a file in order in small calls; then another mount reads it in small calls.
pub fn small_calls(work: &mut Work<'_>) -> Result<()> {
    let bytes = work.sizes.shared_mib * MIB;
    let mut file = File::create_new(work.here.join("file"))?;
    let written = once(bytes / PAGE, move || {
        Ok((0..bytes / PAGE).try_for_each(|_| file.write_all(&[b's'; PAGE]))?)
    })?;
    work.line("sequential writes of 4 KiB, close", "call", written);
    let reads =
        [("sequential reads of 4 KiB", PAGE), ("sequential reads of 10 KiB, again", 10 << 10)];
    for (name, size) in reads {
        let (mut file, mut buffer) = (File::open(work.there.join("file"))?, vec![0; size]);
        let read = Limit::NONE.each(bytes / size, |_| Ok(file.read_exact(&mut buffer)?))?;
        work.line(name, "call", read);
    }
    Ok(fs::remove_file(work.here.join("file"))?)
}

/// Measures one large file. The second mount reads it.
pub fn large(work: &mut Work<'_>) -> Result<()> {
    let (content, mib) = (tree::bytes(6, 16 * MIB), work.sizes.sequential_mib);
    let part = |number: usize, size: usize| &content[number * size % content.len()..][..size];
    // The comparison is not part of the measured time.
    let read = |file: &File, buffer: &mut [u8], number: usize| {
        let size = buffer.len();
        let call = period(|| Ok(file.read_exact_at(buffer, (number * size) as u64)?))?;
        ensure!(buffer == part(number, size), "wrong data at {}", number * size);
        Ok(call)
    };
    let mut file = File::create_new(work.here.join("file"))?;
    let written = Limit::NONE.each(mib, |at| Ok(file.write_all(part(at, MIB))?))?;
    file.sync_all()?;
    work.line("sequential write, fsync", "MiB", written.until_now());
    drop(file);

    work.forget()?;
    let mut buffer = vec![0; MIB];
    for name in ["sequential read, cold", "sequential read, again"] {
        let file = File::open(work.there.join("file"))?;
        work.line(name, "MiB", Limit::NONE.parts(mib, |at| read(&file, &mut buffer, at))?);
    }
    let (file, pages) = (File::open(work.there.join("file"))?, shuffled(mib * MIB / PAGE));
    let again = |at: usize| read(&file, &mut buffer[..PAGE], pages[at]);
    work.line("random read of 4 KiB, again", "call", work.limit.parts(work.sizes.calls, again)?);
    drop(file);

    work.forget()?;
    let path = work.there.join("file");
    let (mut file, count) = (File::open(&path)?, work.sizes.random);
    let reads = work.limit.parts(count, |at| read(&file, &mut buffer[..PAGE], pages[at]))?;
    work.line("random read of 4 KiB, cold", "call", reads);
    file = File::options().write(true).open(&path)?;
    let write = |at: usize| Ok(file.write_all_at(&[b'w'; PAGE], (pages[at] * PAGE) as u64)?);
    let written = work.limit.each(count, write)?;
    file.sync_all()?;
    work.line("random write of 4 KiB, fsync", "call", written.until_now());
    drop(file);
    Ok(fs::remove_file(path)?)
}

/// Where two mounts write.
#[derive(Clone, Copy)]
enum Layout {
    TwoFiles,
    Halves,
    /// The MiB of one file in turns.
    Interleaved,
}

impl Layout {
    fn names(self) -> [&'static str; 2] {
        match self {
            Layout::TwoFiles => ["one", "two"],
            Layout::Halves => ["halves"; 2],
            Layout::Interleaved => ["turns"; 2],
        }
    }
}

/// Two programs on separate mounts write halves of a file.
pub fn halves(work: &mut Work<'_>) -> Result<()> {
    let side = write_twice(work, work.sizes.shared_mib, MIB, Layout::Halves)?;
    work.line("two mounts, one file, fsync", "MiB", side);
    Ok(())
}

/// The same with the other layouts.
pub fn two_writers(work: &mut Work<'_>) -> Result<()> {
    let write = |layout| write_twice(work, work.sizes.shared_mib, MIB, layout);
    work.line("two mounts, two files, fsync", "MiB", write(Layout::TwoFiles)?);
    work.line("two mounts, interleaved, fsync", "MiB", write(Layout::Interleaved)?);
    Ok(())
}

/// All layouts in calls of 4 KiB.
pub fn two_small_writers(work: &mut Work<'_>) -> Result<()> {
    let write = |layout| write_twice(work, work.sizes.shared_mib / 2, PAGE, layout);
    work.line("two mounts, 4 KiB, two files", "MiB", write(Layout::TwoFiles)?);
    work.line("two mounts, 4 KiB, one file", "MiB", write(Layout::Halves)?);
    work.line("two mounts, 4 KiB, interleaved", "MiB", write(Layout::Interleaved)?);
    Ok(())
}

/// Two programs on separate mounts read and overwrite pages: of a file each, then of their halves of one file.
pub fn two_updaters(work: &mut Work<'_>) -> Result<()> {
    let half = work.sizes.overwritten_mib * MIB;
    let update = |layout: Layout| {
        let open = |mount: usize| {
            let path = work.mount(mount).join(layout.names()[mount]);
            fs::write(&path, vec![1; 2 * half])?;
            File::options().read(true).write(true).open(path)
        };
        let files = [open(0)?, open(1)?];
        work.limit.at_once(&mut [half / PAGE; 2], |mount, number| {
            let (mut page, at) = ([0; PAGE], (mount * half + number * PAGE) as u64);
            files[mount].read_exact_at(&mut page, at)?;
            ensure!(page == [1; PAGE], "the page at {at} is not what was written");
            Ok(files[mount].write_all_at(&[2; PAGE], at)?)
        })
    };
    work.line("two mounts update, two files", "page", update(Layout::TwoFiles)?);
    work.line("two mounts update, one file", "page", update(Layout::Halves)?);
    Ok(())
}

fn write_twice(work: &Work<'_>, mib: usize, call: usize, layout: Layout) -> Result<Side> {
    let (content, names) = (tree::bytes(8, MIB), layout.names());
    let open = |mount: usize| {
        let path = work.mount(mount).join(names[mount]);
        File::options().write(true).create(true).truncate(false).open(path)
    };
    let files = [open(0)?, open(1)?];
    let write = move |mount: usize, _| {
        let file = &files[mount];
        for number in 0..mib {
            let part = match layout {
                Layout::TwoFiles => number,
                Layout::Halves => mount * mib + number,
                Layout::Interleaved => 2 * number + mount,
            };
            for (at, data) in (part * MIB..).step_by(call).zip(content.chunks(call)) {
                file.write_all_at(data, at as u64)?;
            }
        }
        Ok(file.sync_all()?)
    };
    let side = once(2 * mib, || Limit::NONE.at_once(&mut [1; 2], write))?;
    let mut bytes = 0;
    for name in BTreeSet::from(names) {
        bytes += fs::metadata(work.there.join(name))?.len();
        fs::remove_file(work.there.join(name))?;
    }
    ensure!(bytes == (2 * mib * MIB) as u64, "{names:?} have {bytes} bytes");
    Ok(side)
}
