//! Two mounts use one directory or one small file.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::figures::Side;
use crate::names::create;
use crate::timing::period;
use crate::work::Work;

const CALLERS: usize = 8;
const RECORD_BYTES: usize = 64;
/// Longest wait for a system that shows a new file late.
const VISIBLE_WITHIN: Duration = Duration::from_secs(10);

fn record(mount: usize, number: usize) -> Vec<u8> {
    format!("{mount}{number:0digits$}\n", digits = RECORD_BYTES - 2).into_bytes()
}

/// Four threads on each mount create files in one directory.
pub fn directory(work: &mut Work<'_>) -> Result<()> {
    let mut counts = [work.sizes.names_by_eight / CALLERS; CALLERS];
    let call = |caller, at| create(work.mount(caller).join(format!("{caller}-{at}")));
    let side = work.limit.doubled().at_once(&mut counts, call)?;
    let missing = side.count.abs_diff(fs::read_dir(&work.here)?.count());
    let side = side.with_flaws(missing, "names are missing");
    work.line("two mounts create in one directory", "file", side);
    Ok(())
}

/// Measures the time from the `close` of a new file until the other mount has read it.
pub fn new_files(work: &mut Work<'_>) -> Result<()> {
    let (began, mut late) = (Instant::now(), HashSet::new());
    let reads = work.limit.doubled().parts(work.sizes.small, |at| {
        let (name, content) = (at.to_string(), record(0, at));
        fs::write(work.here.join(&name), &content)?;
        let closed = Instant::now();
        loop {
            match fs::read(work.there.join(&name)) {
                Ok(found) if found == content => return Ok(closed..Instant::now()),
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
                _ => late.insert(at),
            };
            ensure!(closed.elapsed() < VISIBLE_WITHIN, "a new file does not become visible");
        }
    })?;
    let turns = Side::new(reads.count as f64, began.elapsed(), &[]);
    work.line("create, read by another mount", "turn", turns);
    let reads = reads.with_flaws(late.len(), "files were stale at first");
    work.line("read of a new file", "turn", reads);
    Ok(())
}

/// One mount overwrites a small file, and the other reads it.
pub fn overwrites(work: &mut Work<'_>) -> Result<()> {
    let [one, other] = [0, 1].map(|mount| work.mount(mount).join("turns"));
    fs::write(&one, 0usize.to_be_bytes())?;
    let mut reads = Vec::new();
    let turns = work.limit.each(work.sizes.calls, |turn| {
        File::options().write(true).open(&one)?.write_all(&turn.to_be_bytes())?;
        reads.push(period(|| {
            ensure!(fs::read(&other)? == turn.to_be_bytes(), "the content is stale");
            Ok(())
        })?);
        Ok(())
    })?;
    work.line("overwrite, read by another mount", "turn", turns);
    work.line("read of a closed overwrite", "turn", Side::of_calls(reads));
    Ok(())
}

/// Two mounts append records to one file: in turns, then at once.
pub fn appends(work: &mut Work<'_>) -> Result<()> {
    let open = |name| -> Result<[File; 2]> {
        create(work.here.join(name))?;
        let open = |mount| File::options().append(true).open(work.mount(mount).join(name));
        Ok([open(0)?, open(1)?])
    };
    let append = |mut file: &File, mount, at| Ok(file.write_all(&record(mount, at))?);
    let files = open("turns")?;
    let turn = move |at: usize| append(&files[at % 2], at % 2, at / 2);
    let turns = work.limit.each(work.sizes.calls, turn)?.until_now();
    let (files, mut counts) = (open("together")?, [work.sizes.calls; 2]);
    let call = move |mount: usize, at| append(&files[mount], mount, at);
    let together = work.limit.doubled().at_once(&mut counts, call)?.until_now();

    // An outdated cache must not look like a loss.
    work.remount_there()?;
    let checked = |name, counts, side: Side| -> Result<Side> {
        let wrong = wrong_records(&fs::read(work.there.join(name))?, counts);
        Ok(side.with_flaws(wrong, "records are lost, damaged or repeated"))
    };
    let halves = [turns.count.div_ceil(2), turns.count / 2];
    work.line("appends of two mounts in turns", "turn", checked("turns", halves, turns)?);
    work.line("appends of two mounts at once", "call", checked("together", counts, together)?);
    Ok(())
}

/// Returns 0 only if the content has each record of both mounts once, and nothing else.
fn wrong_records(content: &[u8], counts: [usize; 2]) -> usize {
    let records = |mount| (0..counts[mount]).map(move |at| record(mount, at));
    let mut missing: HashSet<Vec<u8>> = (0..2).flat_map(records).collect();
    let surplus = content.chunks(RECORD_BYTES).filter(|found| !missing.remove(*found)).count();
    surplus.max(missing.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_repeated_and_torn_records_are_counted() {
        let whole = [record(1, 0), record(0, 0), record(0, 1)].concat();
        assert_eq!(wrong_records(&whole, [2, 1]), 0);
        assert_eq!(wrong_records(&whole, [2, 3]), 2);
        assert_eq!(wrong_records(&whole[..whole.len() - 1], [2, 1]), 1);
        assert_eq!(wrong_records(&[whole, record(0, 0)].concat(), [2, 1]), 1);
    }
}
