//! `ministryctl mount --upgrade`, and the socket through which it reaches the holder.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;
use ministry_admin::{Failure, Kind};
use ministry_telemetry::progress::Progress;
use ministry_types::coordination::ID_XATTR;
use ministry_types::text::PathText;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use crate::channel::{self, Channel, Message};
use crate::{place, presence, usage};

/// Longer than the attempts of the old worker.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(45);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const CALL_PAUSE: Duration = Duration::from_millis(2);

fn path_of(device: &str) -> Option<PathBuf> {
    presence::path_of(device).map(|lock| lock.with_extension("upgrade"))
}

/// Lets this program serve a running mount.
pub fn run(directory: &Path, patience: Option<Duration>) -> Result<(), Failure> {
    let place = place::resolve(directory)
        .map_err(|error| usage(format!("cannot use {}: {error}", directory.text())))?;
    let (shown, entry) =
        (place.text(), place::mounted_at(&place)?.filter(|entry| entry.is_ministry()));
    let entry = entry
        .ok_or_else(|| usage(format!("{shown} is not the mount point of a Ministry mount")))?;
    let upgrade = async {
        let socket = UnixStream::connect(path_of(&entry.device()).unwrap_or_default())
            .await
            .map_err(|_| {
                io::Error::other(
                    "its process has ended, or is of another user or another container",
                )
            })?;
        let holder = Channel::new(socket.into_std()?.into())?;
        holder.send(&Message::Upgrade, &[File::open("/proc/self/exe")?.as_fd()]);
        // The threads of the old worker stop only after a request.
        std::thread::spawn(move || {
            loop {
                let _any_answer = rustix::fs::getxattr(&place, ID_XATTR, &mut [0; 0]);
                std::thread::sleep(CALL_PAUSE);
            }
        });
        channel::expect(&Message::Upgraded, holder.receive().await?)
    };
    let _progress = io::stderr().is_terminal().then(|| Progress::begin("waiting for the mount"));
    let in_time = async { timeout(patience.unwrap_or(UPGRADE_TIMEOUT), upgrade).await };
    let Ok(done) =
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(in_time)
    else {
        let text = format!(
            "{shown} is not upgraded yet: its process or the cluster does not answer; see its log"
        );
        return Err(Failure::text(Kind::Unknown, text));
    };
    done.map(|[]| ()).map_err(|error| anyhow!("{shown} is not upgraded: {error}").into())
}

/// The socket of a holder, beside the lock file. Dropping it removes it.
pub(crate) struct UpgradeSocket {
    listener: UnixListener,
    path: PathBuf,
    inode: u64,
}

impl UpgradeSocket {
    pub fn bind(device: &str) -> Option<UpgradeSocket> {
        let path = path_of(device)?;
        // A mount that was killed has left its socket.
        let _ = std::fs::remove_file(&path);
        let listener = UnixListener::bind(&path).inspect_err(|error| {
            tracing::warn!(%error, path = %path.text(), "this mount cannot be upgraded");
        });
        Some(UpgradeSocket { listener: listener.ok()?, inode: path.metadata().ok()?.ino(), path })
    }

    /// Only the mount's user is served, because the holder runs the program that it gets. Cancel safe.
    pub async fn accept(&self) -> UnixStream {
        let is_allowed = |stream: &UnixStream| {
            stream.peer_cred().is_ok_and(|peer| peer.uid() == rustix::process::geteuid().as_raw())
        };
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) if is_allowed(&stream) => return stream,
                _ => sleep(CALL_PAUSE).await,
            }
        }
    }

    pub async fn answer(stream: UnixStream, upgrade: impl AsyncFnOnce(OwnedFd) -> io::Result<()>) {
        let Ok(command) = stream.into_std().and_then(|stream| Channel::new(stream.into())) else {
            return;
        };
        let done = async {
            let [program] = channel::expect(
                &Message::Upgrade,
                timeout(REQUEST_TIMEOUT, command.receive()).await??,
            )?;
            upgrade(program).await
        };
        let done =
            done.await.inspect_err(|error| tracing::warn!(%error, "the mount is not upgraded"));
        command.send(
            &done.map_or_else(|error| Message::Refused(error.to_string()), |()| Message::Upgraded),
            &[],
        );
    }
}

impl Drop for UpgradeSocket {
    fn drop(&mut self) {
        // The next mount may have got this device number.
        if self.path.metadata().is_ok_and(|file| file.ino() == self.inode) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}
