//! Follows the changes of a directory, a tree or one name.

use std::sync::Arc;

use ministry_types::feed::{Reach, WatchEvent};
use ministry_types::{Caller, FsError, InodeId};
use tokio::sync::OwnedSemaphorePermit;

use super::client::Client;
use crate::cluster::deadline::timed;
use crate::watches::{Cursor, FeedReader, WatchError};

/// The mask of `access` for searching a directory, and for listing it too.
const SEARCH: u32 = 1;
const LIST: u32 = 5;

/// What a watch delivers, and from where on.
#[derive(Debug, Clone)]
pub struct WatchOptions {
    reach: Reach,
    after: Option<Cursor>,
}

impl WatchOptions {
    /// All changes below the directory.
    pub fn tree() -> WatchOptions {
        WatchOptions { reach: Reach::Tree, after: None }
    }

    /// The changes of its entries, without those inside subdirectories.
    pub fn entries() -> WatchOptions {
        WatchOptions { reach: Reach::Entries, after: None }
    }

    /// The changes of one entry, whichever object has the name. It need not exist.
    pub fn name(name: &[u8]) -> WatchOptions {
        WatchOptions { reach: Reach::Name(name.to_vec()), after: None }
    }

    /// Resumes an earlier watch with the same directory and options.
    #[must_use]
    pub fn after(self, cursor: Cursor) -> WatchOptions {
        WatchOptions { after: Some(cursor), ..self }
    }
}

/// A stream of events. The cluster keeps nothing for it, so it can simply be dropped.
pub struct Watch {
    reader: FeedReader,
    /// Its tasks keep the map up to date.
    _client: Client,
    _permit: OwnedSemaphorePermit,
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Watch({})", self.cursor())
    }
}

impl Watch {
    /// Waits for the next event, without a deadline. An error ends the watch.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. No event is lost.
    pub async fn next(&mut self) -> Result<WatchEvent, WatchError> {
        self.reader.next().await
    }

    /// Returns the next event, if it has already arrived.
    pub fn try_next(&mut self) -> Option<WatchEvent> {
        self.reader.try_next()
    }

    /// Returns the position behind the last returned event. It also passes the changes of other directories while
    /// [`Watch::next`] waits, so store it from time to time even without events.
    pub fn cursor(&self) -> Cursor {
        self.reader.cursor()
    }
}

impl Client {
    /// Begins a watch, and switches the change feed of the directory's volume on.
    ///
    /// It delivers each change that is made after this call has returned, and possibly some earlier ones. So read the
    /// present state afterwards. Changes in directories that the caller may not list are left out.
    pub async fn watch(
        &self,
        caller: &Caller,
        directory: InodeId,
        options: WatchOptions,
    ) -> Result<Watch, WatchError> {
        let WatchOptions { reach, after } = options;
        let permit = Arc::clone(&self.core.watches).try_acquire_owned();
        let permit = permit.map_err(|_| FsError::Overloaded)?;
        let mask = match &reach {
            Reach::Name(name) => ministry_namespace::check_name(name).map(|()| SEARCH)?,
            Reach::Tree | Reach::Entries => LIST,
        };
        let sessions = &self.core.sessions;
        let ministries = Arc::clone(&sessions.ministries);
        let mut reader = FeedReader::new(ministries, caller.clone(), directory, reach);
        let start = async {
            match (self.access(caller, directory, mask).await, &after) {
                // The events from before its removal are still due.
                (Ok(()) | Err(FsError::Stale), Some(cursor)) => Ok(reader.resume(cursor).await),
                (Err(error), _) => Err(error),
                (Ok(()), None) => {
                    // The directory may be only in a journal. `fsync` reports a loss.
                    for session in sessions.all() {
                        let _is_logged = session.journal.flush().await;
                    }
                    Ok(reader.begin().await)
                }
            }
        };
        timed("watch", |_| Box::pin(start)).await??;
        Ok(Watch { reader, _client: self.clone(), _permit: permit })
    }
}
