//! SQLite with several processes on one database, and the lock calls that it relies on.

use std::fs::File;
use std::io::{BufRead, BufReader, PipeReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, fcntl_lock};

use crate::figures::Side;
use crate::work::Work;

const WRITERS: usize = 6;
/// A writer counts the rows after one of so many transactions.
const READS_AFTER: usize = 3;
const INSERT: &str = "BEGIN IMMEDIATE; INSERT INTO entry VALUES(randomblob(100)); COMMIT;";
const COUNT: &str = "SELECT count(*) FROM entry;";

/// Measures a lock with its release, and transactions with a rollback journal and with a write-ahead log.
pub fn one_mount(work: &mut Work<'_>) -> Result<()> {
    let file = File::create_new(work.here.join("lock"))?;
    let locks = work.limit.each(work.sizes.names, |_| {
        fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(fcntl_lock(&file, FlockOperation::NonBlockingUnlock)?)
    })?;
    work.line("lock and unlock", "pair", locks);
    work.line("SQLite, DELETE, 6 writers", "commit", transactions(work, "delete", 1)?);
    work.line("SQLite, WAL, 6 writers", "commit", transactions(work, "wal", 1)?);
    Ok(())
}

/// Three writers on each mount. A write-ahead log needs shared memory, so it cannot be used.
pub fn two_mounts(work: &mut Work<'_>) -> Result<()> {
    work.line("SQLite, DELETE, two mounts", "commit", transactions(work, "delete", 2)?);
    Ok(())
}

fn transactions(work: &Work<'_>, mode: &str, mounts: usize) -> Result<Side> {
    let open = |writer| Shell::open(&work.mount(writer % mounts).join(mode));
    let create = format!("CREATE TABLE entry(value); PRAGMA journal_mode={mode};");
    let chosen = open(0)?.ask(&create)?;
    ensure!(chosen == mode, "SQLite: {chosen}");
    let shells = (0..WRITERS).map(|writer| {
        let mut shell = open(writer)?;
        shell.number(COUNT)?;
        Ok(Mutex::new(shell))
    });
    let shells = shells.collect::<Result<Vec<_>>>()?;
    let mut counts = [work.sizes.calls / WRITERS; WRITERS];
    let side = work.limit.doubled().at_once(&mut counts, |writer, at| {
        let query = if at % READS_AFTER == 0 { COUNT } else { "SELECT 0;" };
        shells[writer].lock().number(&format!("{INSERT} {query}")).map(drop)
    })?;
    let missing = side.count.abs_diff(open(0)?.number(COUNT)?);
    Ok(side.with_flaws(missing, "rows are missing"))
}

/// A running `sqlite3`.
struct Shell {
    process: Child,
    output: BufReader<PipeReader>,
}

impl Shell {
    fn open(database: &Path) -> Result<Shell> {
        let (output, input) = std::io::pipe()?;
        let mut command = Command::new("sqlite3");
        command.args(["-bail", "-init", "/dev/null", "-cmd", ".timeout 20000"]).arg(database);
        command.stdin(Stdio::piped()).stdout(input.try_clone()?).stderr(input);
        Ok(Shell { process: command.spawn().context("sqlite3")?, output: BufReader::new(output) })
    }

    /// Runs statements that print one line.
    fn ask(&mut self, sql: &str) -> Result<String> {
        self.process.stdin.as_ref().context("no pipe")?.write_all(format!("{sql}\n").as_bytes())?;
        Ok((&mut self.output).lines().next().context("sqlite3 has ended")??)
    }

    fn number(&mut self, sql: &str) -> Result<usize> {
        let answer = self.ask(sql)?;
        answer.parse().ok().with_context(|| format!("SQLite: {answer}"))
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // This closes its input.
        let _ = self.process.wait();
    }
}
