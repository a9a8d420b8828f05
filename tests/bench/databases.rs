//! SQLite with several processes on one database, and the lock calls that it relies on.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use ministry_tests::Program;
use rustix::fs::{FlockOperation, fcntl_lock};

use crate::figures::{Figure, Side};
use crate::measures::{Sizes, each, figures, once};
use crate::places::Places;

const WRITERS: usize = 6;
const READERS: usize = 2;

/// Measures a lock with its release, and transactions with a rollback journal and with a write-ahead log.
pub fn sqlite(places: &mut Places, sizes: &Sizes) -> Result<Vec<Figure>> {
    let mut sides = Vec::new();
    for top in places.all() {
        let folder = top.join("databases");
        std::fs::create_dir(&folder)?;
        let file = File::create_new(folder.join("lock"))?;
        let locks = each(&vec![(); sizes.small], |()| {
            fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)?;
            Ok(fcntl_lock(&file, FlockOperation::NonBlockingUnlock)?)
        })?;
        drop(file);
        let run = |mode| transactions(&folder.join(mode), mode, sizes.transactions);
        sides.push([locks, run("delete")?, run("wal")?]);
        std::fs::remove_dir_all(&folder)?;
    }
    let count = WRITERS * sizes.transactions;
    let titles = [
        ("lock and unlock", sizes.small, "pair"),
        ("SQLite, DELETE, 6 writers", count, "commit"),
        ("SQLite, WAL, 6 writers", count, "commit"),
    ];
    Ok(figures(titles, sides))
}

/// Runs all writers and readers at the same time, with `count` statements each.
fn transactions(database: &Path, mode: &str, count: usize) -> Result<Side> {
    let sql = |text: &str| {
        let program = Program::new("sqlite3").args(["-bail", "-cmd", ".timeout 600000"]);
        program.arg(database).arg(text).within(Duration::from_secs(1_200)).ok()
    };
    sql(&format!("PRAGMA journal_mode={mode}; CREATE TABLE entry(value);"));
    let write = "BEGIN IMMEDIATE; INSERT INTO entry VALUES(randomblob(100)); COMMIT;".repeat(count);
    let read = "SELECT count(*) FROM entry;".repeat(count);
    let side = once(WRITERS * count, || {
        std::thread::scope(|scope| {
            for text in [&write; WRITERS].into_iter().chain([&read; READERS]) {
                scope.spawn(|| sql(text));
            }
        });
        Ok(())
    })?;
    let rows = sql("SELECT count(*) FROM entry;");
    ensure!(rows.trim() == (WRITERS * count).to_string(), "{mode}: {rows} rows");
    Ok(side)
}
