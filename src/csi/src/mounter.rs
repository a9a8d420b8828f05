//! The mounter runs the mounts of a machine, in a container that is rarely replaced.
//!
//! A connection carries one [`Order`] and its answer, as JSON. Newer node services talk to older mounters, so only add to them.

mod oom_score;
mod process;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ministry_client::{Identity, Role};
use ministry_fuse::mount_table;
use ministry_types::text::PathText;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tonic::{Code, Status};

use self::oom_score::WorkerScore;
use self::process::MountProcess;
use crate::calls::Calls;
use crate::names::VolumeId;
use crate::probes::Probes;
use crate::{ctl, mounts};

const MESSAGE_BYTES_MAX: u64 = 64 << 10;

#[derive(Serialize, Deserialize)]
pub struct Order {
    volume: String,
    place: PathBuf,
    action: Action,
    /// A node service of the last release sends `hard` and `soft` here.
    #[serde(default)]
    newer_options: Vec<String>,
}

#[derive(Serialize, Deserialize)]
enum Action {
    /// With these options.
    Mount(Vec<String>),
    Unmount,
}

/// An error has the code and the message of a [`Status`].
type Answer = Result<(), (i32, String)>;

impl Order {
    pub fn mount(volume: String, place: PathBuf, mut options: Vec<String>) -> Order {
        // A mounter of the last release has recorded these last, and refuses a repeated order whose list differs.
        options.sort_by_key(|option| matches!(option.as_str(), "hard" | "soft"));
        Order { volume, place, action: Action::Mount(options), newer_options: Vec::new() }
    }

    pub fn unmount(volume: String, place: PathBuf) -> Order {
        Order { volume, place, action: Action::Unmount, newer_options: Vec::new() }
    }

    pub async fn send(&self, socket: &Path) -> Result<(), Status> {
        let ask = async {
            let mut stream = UnixStream::connect(socket).await?;
            write(&mut stream, self).await?;
            read::<Answer>(&mut stream).await
        };
        let answer = ask.await.map_err(|error| {
            Status::unavailable(format!(
                "the mounter at {} does not answer: {error}",
                socket.text()
            ))
        })?;
        answer.map_err(|(code, message)| Status::new(code.into(), message))
    }
}

async fn write(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

async fn read<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut bytes = Vec::new();
    stream.take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes).await?;
    Ok(serde_json::from_slice(&bytes)?)
}

struct Mounter {
    identity: PathBuf,
    worker_score: WorkerScore,
    calls: Calls,
    probes: Probes,
    /// The options of the mount at each place.
    options: Mutex<BTreeMap<PathBuf, Vec<String>>>,
    /// Each process has a receiver until it has ended.
    is_stopping: watch::Sender<bool>,
}

/// Serves until `stop`. Then it waits for the pods, and until the mounts have sent their changes.
pub async fn serve(
    listener: UnixListener,
    identity: PathBuf,
    stop: impl Future<Output = ()>,
    wait_for_pods: Duration,
) -> anyhow::Result<()> {
    Identity::load(&identity, Role::Client)?;
    let worker_score = WorkerScore::after_exempting_this_process();
    let (calls, probes, options, is_stopping) = Default::default();
    let mounter = Arc::new(Mounter { identity, worker_score, calls, probes, options, is_stopping });
    let mut stop = std::pin::pin!(stop);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => drop(tokio::spawn(Arc::clone(&mounter).answer(stream))),
                // An exit would end all mounts.
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            },
            () = &mut stop => break,
        }
    }
    drop(listener);
    mounter.leave_to_pods().await;
    if tokio::time::timeout(wait_for_pods, mounter.is_stopping.closed()).await.is_err() {
        tracing::warn!("pods still have volumes: ending their mounts");
    }
    mounter.is_stopping.send_replace(true);
    mounter.is_stopping.closed().await;
    Ok(())
}

impl Mounter {
    /// Detaches the staged mounts. Each then ends by itself with its last pod, whose bind this container does not see.
    async fn leave_to_pods(&self) {
        let places = Vec::from_iter(self.options.lock().keys().cloned());
        for place in places {
            if mount_table::find(&place).is_ok_and(|found| found.is_some_and(|of| of.is_ministry()))
                && let Err(error) = mounts::detach(&place).await
            {
                tracing::warn!(cause = ?error.message(), "cannot detach a volume");
            }
        }
    }

    async fn answer(self: Arc<Self>, mut stream: UnixStream) -> io::Result<()> {
        let Order { volume, place, action, newer_options } = read(&mut stream).await?;
        let (this, object) = (Arc::clone(&self), place.text());
        let result = match (volume.parse(), action) {
            (Ok(volume), Action::Mount(options)) => {
                let options = [options, newer_options].concat();
                self.calls.run("NodeStageVolume", object, this.mount(volume, place, options)).await
            }
            (Ok(volume), Action::Unmount) => {
                self.calls.run("NodeUnstageVolume", object, this.unmount(volume, place)).await
            }
            (Err(error), _) => Err(error),
        };
        let answer: Answer =
            result.map_err(|error| (error.code().into(), error.message().to_owned()));
        write(&mut stream, &answer).await
    }

    async fn mount(
        self: Arc<Self>,
        volume: VolumeId,
        place: PathBuf,
        options: Vec<String>,
    ) -> Result<(), Status> {
        while let Some(mount) = mounts::find(&volume, &place, Code::AlreadyExists)? {
            if !self.probes.is_dead(&mount).await {
                let is_same =
                    |old: &Vec<String>| BTreeSet::from_iter(old) == BTreeSet::from_iter(&options);
                return match self.options.lock().get(&place).is_none_or(is_same) {
                    true => Ok(()),
                    false => {
                        Err(Status::already_exists("the volume is staged there with other options"))
                    }
                };
            }
            mounts::detach(&place).await?;
        }
        MountProcess {
            volume: &volume,
            place: &place,
            options: &options,
            identity: &self.identity,
            worker_score: &self.worker_score,
        }
        .start(self.is_stopping.subscribe())
        .await?;
        self.options.lock().insert(place, options);
        Ok(())
    }

    async fn unmount(self: Arc<Self>, volume: VolumeId, place: PathBuf) -> Result<(), Status> {
        while let Some(mount) = mounts::find(&volume, &place, Code::FailedPrecondition)? {
            // First, so that the volume stays staged while the cluster is away.
            if !self.probes.is_dead(&mount).await
                && mounts::at(&place, |top| Ok(!is_removed(top))).await?
            {
                ctl::run(ctl::command().arg("sync").arg(&place)).await?;
            }
            ctl::run(ctl::command().arg("umount").arg(&place)).await?;
        }
        self.options.lock().remove(&place);
        Ok(())
    }
}

fn is_removed(top: &Path) -> bool {
    std::fs::File::open(top)
        .is_err_and(|error| matches!(error.raw_os_error(), Some(libc::ESTALE | libc::ENOENT)))
}
