//! The changes of a local folder.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem::{MaybeUninit, take};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, Once};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{MissedTickBehavior, interval};

use super::tree::{Change, Changes};
use crate::entry::{Id, as_path};

/// Pause between two looks at the directories that have no watch.
const POLL: Duration = Duration::from_secs(5);

/// An inotify instance, with the directory of each watch.
#[derive(Debug)]
pub struct Watcher {
    queue: AsyncFd<OwnedFd>,
    directories: Mutex<BTreeMap<i32, Id>>,
    /// The directories for which no watch was left. Each comes back when it is listed again.
    unwatched: Mutex<BTreeSet<Id>>,
}

impl Watcher {
    pub fn new() -> io::Result<Watcher> {
        let queue = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        // SAFETY: the descriptor is owned, and never replaced.
        let queue = unsafe { AsyncFd::register(queue) }?;
        Ok(Watcher { queue, directories: Mutex::default(), unwatched: Mutex::default() })
    }

    pub fn add(&self, directory: &Path, id: Id) -> io::Result<()> {
        let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        // Stores through a mapping give no other event than the close.
        let objects = WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::CLOSE_WRITE;
        match inotify::add_watch(&self.queue, directory, names | objects) {
            Err(Errno::NOSPC) => {
                static WARNING: Once = Once::new();
                WARNING.call_once(|| {
                    eprintln!(
                        "ministryctl: too many directories to watch, so some are polled: raise the sysctl fs.inotify.max_user_watches"
                    );
                });
                self.unwatched.lock().insert(id);
            }
            watch => drop(self.directories.lock().insert(watch?, id)),
        }
        Ok(())
    }

    pub fn changes(self: Arc<Self>) -> Changes {
        let mut polls = interval(POLL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let batches = stream::try_unfold((self, polls), |(watcher, mut polls)| async move {
            let changes = tokio::select! {
                biased;
                _ = polls.tick() => take(&mut *watcher.unwatched.lock()).into_iter().map(Change::Unwatched).collect(),
                read = watcher.queue.async_io(Interest::READABLE, |_| watcher.read()) => read?,
            };
            io::Result::Ok(Some((stream::iter(changes).map(Ok), (watcher, polls))))
        });
        batches.try_flatten().boxed()
    }

    fn read(&self) -> io::Result<Vec<Change>> {
        let mut buffer = [MaybeUninit::uninit(); 16 << 10];
        let mut reader = inotify::Reader::new(&self.queue, &mut buffer);
        let (mut directories, mut changes) = (self.directories.lock(), Vec::new());
        loop {
            let event = reader.next()?;
            let has = |flags| event.events().contains(flags);
            match (directories.get(&event.wd()).copied(), event.file_name()) {
                _ if has(ReadFlags::QUEUE_OVERFLOW) => changes.push(Change::Unknown),
                _ if has(ReadFlags::IGNORED) => drop(directories.remove(&event.wd())),
                (Some(id), None) => changes.push(Change::Object(id)),
                // The subdirectory's own watch reports this too, which costs no scan of it.
                _ if has(ReadFlags::ISDIR | ReadFlags::ATTRIB) => {}
                _ if has(ReadFlags::ISDIR | ReadFlags::MODIFY) => {}
                (Some(id), Some(name)) => {
                    let change =
                        if has(ReadFlags::CLOSE_WRITE) { Change::Closed } else { Change::Name };
                    changes.push(change(id, as_path(name.to_bytes()).to_owned()));
                }
                (None, _) => {}
            }
            if reader.is_buffer_empty() {
                return Ok(changes);
            }
        }
    }
}
