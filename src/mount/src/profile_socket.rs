//! The socket through which `ministryctl profile` asks the process of a mount. It lies beside the lock file.
//!
//! The mount records from the moment of the connection until the other side shuts its direction down. It then
//! sends a [`ProfileOut`], or the reason for a refusal, as JSON. Only the mount's user is served.
//! The worker listens here, so the socket also tells `mount --worker` which process that is.
//!
//! # Failure modes
//!
//! If the socket cannot be created, the mount works without it.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use ministry_admin::{Failure, Kind};
use ministry_client::trace::Waits;
use ministry_client::{HeldLeases, LeaseCounts};
use ministry_fuse::profile::{Profile, Profiler};
use ministry_report::profile::{CallOut, LeaseCountsOut, OperationOut, ProfileOut};
use ministry_types::text::PathText;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::{place, presence, usage};

fn path_of(device: &str) -> Option<PathBuf> {
    presence::path_of(device).map(|lock| lock.with_extension("profile"))
}

/// The socket of a mount. Dropping it removes the socket.
pub struct ProfileSocket {
    path: PathBuf,
    inode: u64,
    _task: JoinSet<()>,
}

impl ProfileSocket {
    /// Serves profiles of the mount with this device number.
    pub fn serve(
        device: &str,
        profiler: Arc<Profiler>,
        leases: HeldLeases,
    ) -> Option<ProfileSocket> {
        let path = path_of(device)?;
        // A mount that was killed has left its socket.
        let _ = std::fs::remove_file(&path);
        let bound = presence::make_folder_of(&path).and_then(|()| UnixListener::bind(&path));
        let listener = bound.inspect_err(|error| {
            tracing::warn!(%error, path = %path.text(), "this mount cannot be profiled");
        });
        let (listener, inode) = (listener.ok()?, path.metadata().ok()?.ino());
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut answers = JoinSet::new();
            loop {
                let Ok((stream, _)) = listener.accept().await else {
                    // The process may have no free descriptor now.
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    continue;
                };
                while answers.try_join_next().is_some() {}
                answers.spawn(answer(stream, Arc::clone(&profiler), leases.clone()));
            }
        });
        Some(ProfileSocket { path, inode, _task: task })
    }
}

impl Drop for ProfileSocket {
    fn drop(&mut self) {
        // The next mount may have got this device number.
        if self.path.metadata().is_ok_and(|file| file.ino() == self.inode) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

async fn answer(
    mut stream: UnixStream,
    profiler: Arc<Profiler>,
    leases: HeldLeases,
) -> io::Result<()> {
    let is_allowed = stream.peer_cred()?.uid() == rustix::process::geteuid().as_raw();
    let answer = if !is_allowed {
        Err("only the user who has mounted it can profile a mount")
    } else if let Some(recording) = profiler.begin() {
        let began = Instant::now();
        let _end = stream.read(&mut [0]).await?;
        Ok(summary(&recording.end(), began.elapsed(), leases.counts()))
    } else {
        Err("another profile of this mount is running: try again when it has ended")
    };
    stream.write_all(&serde_json::to_vec(&answer)?).await
}

fn summary(profile: &Profile, time: Duration, leases: LeaseCounts) -> ProfileOut {
    let waits = |waits: &Waits| {
        waits.stages().map(|(word, time)| (word.to_owned(), time.as_secs_f64())).collect()
    };
    let operations = profile.operations.iter().map(|(name, of)| OperationOut {
        operation: (*name).to_owned(),
        calls: of.calls,
        errors: of.errors,
        seconds: of.time.as_secs_f64(),
        p50_seconds: of.quantile(0.5),
        p99_seconds: of.quantile(0.99),
        waits: waits(&of.waits),
    });
    let mut operations: Vec<OperationOut> = operations.collect();
    operations.sort_by(|one, other| other.seconds.total_cmp(&one.seconds));
    let slowest = profile.slowest.iter().map(|one| CallOut {
        operation: one.call.operation.to_owned(),
        inode: one.call.inode.0,
        thread: one.call.thread,
        seconds: one.time.as_secs_f64(),
        errno: one.errno,
        waits: waits(&one.waits),
    });
    let leases = LeaseCountsOut { read: leases.read, write: leases.write, own: leases.own };
    ProfileOut { seconds: time.as_secs_f64(), operations, slowest: slowest.collect(), leases }
}

async fn connect(directory: &Path) -> Result<UnixStream, Failure> {
    let shown = directory.text();
    let place =
        place::resolve(directory).map_err(|error| usage(format!("cannot use {shown}: {error}")))?;
    let entry = place::mounted_at(&place)?.filter(|entry| entry.is_ministry());
    let entry = entry.ok_or_else(|| {
        usage(format!(
            "{shown} is not a mount point of Ministry: 'findmnt -t fuse.ministry' lists them"
        ))
    })?;
    let connected = UnixStream::connect(path_of(&entry.device()).unwrap_or_default()).await;
    let stream = connected.map_err(|error| {
        anyhow!(
            "cannot reach the process of {shown}: {error}; run this as the user who has mounted it"
        )
    })?;
    Ok(stream)
}

/// Returns the id of the process that serves the mount on `directory`. The kernel answers, so that process may hang.
pub fn worker(directory: &Path) -> Result<i32, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(async {
        let id = connect(directory).await?.peer_cred()?.pid().filter(|id| *id > 0);
        let text = format!("the process of {} is outside this PID namespace", directory.text());
        id.ok_or(Failure::text(Kind::Failed, text))
    })
}

/// Profiles the mount on `directory` until `end` completes. Then waits up to `patience` for the answer.
pub async fn record(
    directory: &Path,
    end: impl Future<Output = ()>,
    patience: Duration,
) -> Result<ProfileOut, Failure> {
    let (shown, mut stream) = (directory.text(), connect(directory).await?);
    tokio::select! {
        () = end => stream.shutdown().await?,
        // A refusal, or the end of the mount.
        readable = stream.readable() => readable?,
    }
    let mut answer = Vec::new();
    let silent =
        |_| Failure::text(Kind::Unknown, format!("the process of {shown} does not answer"));
    timeout(patience, stream.read_to_end(&mut answer)).await.map_err(silent)??;
    let answer: Result<ProfileOut, String> =
        serde_json::from_slice(&answer).context("the mount has ended without an answer")?;
    answer.map_err(|refusal| Failure::text(Kind::Failed, refusal))
}
