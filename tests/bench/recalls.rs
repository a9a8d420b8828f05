//! The time for which one mount waits until another has given up its leases.

use std::fs::{self, File};
use std::io::Write;

use anyhow::{Result, ensure};

use crate::timing::period;
use crate::work::Work;

/// The writer's data: more than a staged file has, so that it is in chunks.
const FIRST_BYTES: usize = 512 << 10;
/// What it adds just before the other mount looks.
const ADDED_BYTES: usize = 64 << 10;

/// Measures a change of a file that another mount has cached, and a `stat` of one that another mount writes. Each
/// round has a new file, because a file that is contested gets no leases.
pub fn of_readers_and_writers(work: &mut Work<'_>) -> Result<()> {
    let Work { here, there, limit, sizes, .. } = &*work;
    let looks = limit.parts(sizes.recalls, |number| {
        let name = number.to_string();
        let mut file = File::create_new(here.join(&name))?;
        file.write_all(&[1; FIRST_BYTES])?;
        let watched = File::open(there.join(&name))?;
        // A mount gets a file for itself after some writes.
        (0..16).try_for_each(|_| file.write_all(&[2; ADDED_BYTES / 16]))?;
        period(|| {
            let size = watched.metadata()?.len();
            ensure!(size == (FIRST_BYTES + ADDED_BYTES) as u64, "the size is outdated");
            Ok(())
        })
    })?;
    work.line("recall from a writer", "call", looks);
    let changes = limit.parts(sizes.recalls, |number| {
        let name = format!("read-{number}");
        fs::write(here.join(&name), "content")?;
        fs::read(there.join(&name))?;
        let mut file = File::options().write(true).open(here.join(&name))?;
        period(|| Ok(file.write_all(b"changed")?))
    })?;
    work.line("recall from a reader", "call", changes);
    Ok(())
}
