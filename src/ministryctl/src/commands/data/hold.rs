//! `hold`: runs a command while this process owns an ephemeral file.

use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures::StreamExt;
use ministry_admin::argument::{self, Argument, Last};
use ministry_admin::watchdog::{self, Signals, Watchdog};
use ministry_admin::{Failure, Kind, connection};
use ministry_client::{Client, EphemeralFile};
use ministry_report::schema::HeldOut;
use ministry_types::limits::{ATTEMPT_TIMEOUT, INLINE_BYTES_MAX};
use ministry_types::text::{PathText, printable};
use ministry_types::{Caller, FsError};
use rustix::process::{getegid, geteuid, getgroups};
use tokio::time::{sleep, timeout};

use crate::cli::Global;
use crate::cli::hold::HoldArgs;
use crate::commands::print;

/// Pause between two looks at the file. The cache answers them, so this needs no change feed.
const POLL: Duration = Duration::from_millis(100);
/// Pause after a quota has refused the file. Each attempt makes the ministers count.
const ROOM_POLL: Duration = Duration::from_secs(1);

/// `hold`. Returns only with a failure, because the exit code is the command's.
pub async fn run(global: &Global, args: &HoldArgs) -> Result<(), Failure> {
    let argument = Argument::new(&args.path, args.fs_path, Last::Link, global.timeout()).await?;
    let content = args.value.clone().unwrap_or_else(this_process) + "\n";
    if content.len() > INLINE_BYTES_MAX {
        return Err(Failure::text(Kind::Usage, "--value must be shorter than 4 KiB"));
    }
    let connection = connection::connect(&global.options(), args.identity.folder()).await?;
    let mut signals = watchdog::catch_signals()?;
    let limit = global.timeout.or(args.no_wait.then(|| global.timeout())).unwrap_or(Duration::MAX);
    let code = tokio::select! {
        Some(signal) = signals.next() => Ok(128 + signal),
        file = timeout(limit, acquire(&connection.client, args, &argument, &content)) => match file {
            Ok(Ok(file)) => {
                let code = supervise(global, args, &file, &mut signals).await;
                // Else it goes with the session.
                let _removed = timeout(ATTEMPT_TIMEOUT, file.remove()).await;
                code
            }
            Ok(Err(failure)) => Err(failure),
            Err(_) => Err(Failure::text(Kind::Unknown, format!("timed out waiting for {}", args.path.text()))),
        },
    };
    let _its_file_ends_anyway = connection.client.shutdown().await;
    std::process::exit(code?)
}

fn this_process() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{} {}", host.trim(), std::process::id())
}

async fn acquire(
    client: &Client,
    args: &HoldArgs,
    argument: &Argument,
    content: &str,
) -> Result<EphemeralFile, Failure> {
    let groups = getgroups()?.iter().map(|group| group.as_raw()).collect();
    let caller = &Caller { uid: geteuid().as_raw(), gid: getegid().as_raw(), groups };
    let (given, path) = (args.path.text(), argument.resolve(client, caller).await?);
    let Some((directory, name)) = path.parent().zip(path.file_name()) else {
        return Err(Failure::text(
            Kind::Usage,
            format!("{given} is the root: give the path of a file"),
        ));
    };
    let explain = |error| argument::explain(args.path.as_os_str().as_bytes(), error);
    let (directory, name) = (directory.as_os_str().as_bytes(), name.as_bytes());
    let mut was_full = false;
    loop {
        let parent = client.resolve(caller, directory).await.map_err(explain)?.inode;
        match client.create_ephemeral(caller, parent, name, 0o644, content.to_owned().into()).await
        {
            Err(FsError::Exists) if args.no_wait => {
                return Err(anyhow!("{given} is held already").into());
            }
            Err(FsError::Exists) => {}
            Err(FsError::Quota) if !args.no_wait => {
                if !std::mem::replace(&mut was_full, true) {
                    eprintln!("{}: disk quota exceeded: waiting for room", printable(&given));
                }
                sleep(ROOM_POLL).await;
            }
            Err(FsError::NoAttribute) => {
                let advice = "run 'setfattr -n ministry.ephemeral -v 1 DIRECTORY' on an empty one";
                return Err(
                    anyhow!("{given} is not in a directory for ephemeral files: {advice}").into()
                );
            }
            other => return other.map_err(explain),
        }
        while let Ok(_) | Err(FsError::TimedOut) = client.lookup(caller, parent, name).await {
            sleep(POLL).await;
        }
    }
}

/// Returns the exit code when no process of the command is left.
async fn supervise(
    global: &Global,
    args: &HoldArgs,
    file: &EphemeralFile,
    signals: &mut Signals,
) -> Result<i32, Failure> {
    let out = HeldOut {
        path: args.path.text(),
        inode: file.inode().0,
        token: file.sequence().to_string(),
    };
    print(global, &out, |_| String::new())?;
    let watchdog =
        Watchdog::start(&args.command, &out.token).context("cannot start the watchdog")?;
    let renew = async {
        loop {
            match file.lease().await {
                Ok(until) => watchdog.allow_until(until),
                Err(_) => watchdog.revoke(),
            }
            sleep(POLL).await;
        }
    };
    let forward = signals.for_each(async |signal| watchdog.signal(signal));
    tokio::select! {
        code = watchdog.wait() => Ok(code?),
        ((), ()) = futures::future::join(renew, forward) => unreachable!("renewals never end"),
    }
}
