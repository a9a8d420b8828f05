//! Starts a mount in the background.
//!
//! The first process starts this program again with the same arguments and an environment variable
//! that marks the second process. It waits for the second's report, one line on standard output,
//! and exits. The second then leads its own session: it has no terminal and outlives the first.
//!
//! If the second process exits without a report, the first one prints the path of its log.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{BufRead, BufReader, IsTerminal, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, anyhow};
use ministry_admin::credentials::home;
use ministry_admin::{Failure, Kind};
use ministry_telemetry::progress::Progress;
use ministry_types::text::PathText;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::patience::PAUSE;
use crate::plan::Plan;
use crate::{place, usage};

/// Environment variable that marks the background process.
const VARIABLE: &str = "MINISTRY_MOUNT_REPORTS";
/// Report of a successful mount.
const MOUNTED: &str = "mounted";

/// Returns whether this is the background process.
pub fn is_the_background_process() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Starts the background process and waits for its report.
pub fn start(plan: &Plan) -> Result<(), Failure> {
    // Check what the user can correct at once before the process starts.
    let place = place::check(&plan.directory, plan.options.non_empty)?;
    let log = match &plan.options.log {
        Some(log) => log.clone(),
        None => default_log(&place)?,
    };
    let log_file = open_log(&log)?;
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    let mut words = std::env::args_os();
    let mut child = Command::new(program)
        // The helper of mount(8) is recognized by this name.
        .arg0(words.next().unwrap_or_default())
        .args(words)
        .env(VARIABLE, "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log_file)
        .spawn()
        .context("cannot start the process that serves the mount")?;
    let output = child.stdout.take().ok_or_else(|| anyhow!("no standard output"))?;
    // mount(8) and service managers expect one line, and only for an error.
    let _progress =
        std::io::stderr().is_terminal().then(|| Progress::begin("waiting for the cluster"));
    let mut report = String::new();
    BufReader::new(output).read_line(&mut report).context("cannot read the report")?;
    match parse_report(report.trim_end()) {
        Some(Ok(())) => Ok(()),
        Some(Err(failure)) => Err(failure),
        None => {
            let status = child.wait().context("cannot wait for the background process")?;
            let text = format!(
                "the process that serves the mount ended ({status}): read its log {}",
                log.text()
            );
            Err(Failure::text(Kind::Failed, text))
        }
    }
}

fn parse_report(line: &str) -> Option<Result<(), Failure>> {
    if line == MOUNTED {
        return Some(Ok(()));
    }
    let (kind, text) = line.split_once(' ')?;
    let kind = [Kind::Failed, Kind::Usage, Kind::Unreachable, Kind::Credentials, Kind::Unknown]
        .into_iter()
        .find(|known| (*known as i32).to_string() == kind)?;
    Some(Err(Failure::text(kind, text)))
}

fn report_line(failure: &Failure) -> String {
    format!("{} {failure}", failure.kind as i32)
}

/// Reports to the first process that the mount failed.
pub fn report_failure(failure: &Failure) {
    report(&report_line(failure));
}

/// Reports to the first process that the mount is ready. The report pipe has no reader afterwards.
pub fn report_mounted() {
    leave_session();
    report(MOUNTED);
    if let Ok(nowhere) = OpenOptions::new().write(true).open("/dev/null") {
        // Otherwise a later write to standard output would fail.
        let _ = rustix::stdio::dup2_stdout(nowhere);
    }
}

/// Waits until the first process has ended, as after Ctrl-C. Cancel safe.
pub async fn abandoned() {
    let has_no_reader = || {
        let output = std::io::stdout();
        // An error is reported without being asked for.
        let mut pipe = [PollFd::new(&output, PollFlags::empty())];
        poll(&mut pipe, Some(&Timespec::default())) == Ok(1)
    };
    while !has_no_reader() {
        tokio::time::sleep(PAUSE).await;
    }
}

/// Only after mounting: autofs stops all other process groups at the mount point until then.
pub fn leave_session() {
    // `setsid` fails only for a process group leader, and a newly started process is not one.
    if let Err(error) = rustix::process::setsid() {
        tracing::debug!(%error, "cannot create a session");
    }
}

fn report(line: &str) {
    let mut output = std::io::stdout().lock();
    // The first process may have been killed.
    let _ = writeln!(output, "{line}").and_then(|()| output.flush());
}

/// Leaves the working directory, whose file system could not be unmounted otherwise.
pub fn leave_working_directory() {
    if let Err(error) = std::env::set_current_dir("/") {
        tracing::debug!(%error, "cannot leave the working directory");
    }
}

/// Returns the folder for the logs and spools of an ordinary user.
pub fn state_folder() -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").filter(|value| !value.is_empty());
    let home = || home().map(|home| home.join(".local/state"));
    Some(state.map(PathBuf::from).or_else(home)?.join("ministry"))
}

fn default_log(place: &Path) -> Result<PathBuf, Failure> {
    let folder = if rustix::process::geteuid().is_root() {
        PathBuf::from("/var/log/ministry")
    } else {
        state_folder().ok_or_else(|| usage("HOME is not set: give a log file with --log"))?
    };
    Ok(folder.join(log_name(place)))
}

/// Returns the log file name of a mount point: `/mnt/a` logs to `mount-mnt-a.log`.
fn log_name(place: &Path) -> String {
    let place = place.to_string_lossy();
    format!("mount-{}.log", place.trim_matches('/').replace('/', "-"))
}

fn open_log(path: &Path) -> Result<File, Failure> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let made = folder
        .map_or(Ok(()), |folder| DirBuilder::new().recursive(true).mode(0o755).create(folder));
    made.and_then(|()| OpenOptions::new().create(true).append(true).open(path)).map_err(|error| {
        usage(format!(
            "cannot open the log file {}: {error}; choose another with --log",
            path.text()
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_reaches_the_first_process_with_its_kind_on_one_line() {
        let failure = Failure::text(Kind::Unreachable, "no node answers:\nrefused");
        let line = report_line(&failure);
        let read = parse_report(&line).unwrap().unwrap_err();
        assert_eq!(
            (read.kind, read.to_string()),
            (failure.kind, r"no node answers:\nrefused".into())
        );
        assert!(matches!(parse_report(MOUNTED), Some(Ok(()))));
        assert!(parse_report("").is_none());
        assert!(parse_report("panicked at").is_none());
    }

    #[test]
    fn each_place_has_a_log_of_its_own() {
        assert_eq!(log_name(Path::new("/mnt/ministry")), "mount-mnt-ministry.log");
    }
}
