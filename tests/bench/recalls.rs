//! The time for which one mount waits until another has given up its leases.

use std::fs::{self, File};
use std::io::Write;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::figures::{Figure, Side};
use crate::measures::{Sizes, figures};
use crate::places::Places;

/// The writer's data: more than a staged file has, so that it is in chunks.
const FIRST_BYTES: usize = 512 << 10;
/// What it adds just before the other mount looks.
const ADDED_BYTES: usize = 64 << 10;

/// Measures a change of a file that another mount has cached, and a `stat` of one that another mount writes. Each
/// round has a new file, because a file that is contested gets no leases.
pub fn of_readers_and_writers(places: &mut Places, sizes: &Sizes) -> Result<Vec<Figure>> {
    let (mut sides, count) = (Vec::new(), sizes.transactions);
    for [top, other] in places.twice() {
        let (here, there) = (top.join("recalls"), other.join("recalls"));
        fs::create_dir(&here)?;
        let (mut changes, mut looks) = (Vec::new(), Vec::new());
        for name in (0..count).map(|number| number.to_string()) {
            let mut file = File::create_new(here.join(&name))?;
            file.write_all(&[1; FIRST_BYTES])?;
            let watched = File::open(there.join(&name))?;
            // A mount gets a file for itself after some writes.
            (0..16).try_for_each(|_| file.write_all(&[2; ADDED_BYTES / 16]))?;
            let began = Instant::now();
            let size = watched.metadata()?.len();
            looks.push(began..Instant::now());
            ensure!(size == (FIRST_BYTES + ADDED_BYTES) as u64, "the size is outdated");
        }
        for name in (0..count).map(|number| format!("read-{number}")) {
            fs::write(here.join(&name), "content")?;
            fs::read(there.join(&name))?;
            let mut file = File::options().write(true).open(here.join(&name))?;
            let began = Instant::now();
            file.write_all(b"changed")?;
            changes.push(began..Instant::now());
        }
        sides.push([changes, looks].map(Side::of_calls));
        fs::remove_dir_all(&here)?;
    }
    Ok(figures(
        [("recall from a reader", count, "call"), ("recall from a writer", count, "call")],
        sides,
    ))
}
