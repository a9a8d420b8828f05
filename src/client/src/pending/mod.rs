//! Changes that have returned to programs and are not durable yet, and the rights to make them.
//!
//! Nothing here sends a message. A journal and write rights belong to one session and end with it.
//! [`Pending`] has the rest.

pub(crate) mod accesses;
pub(crate) mod allowances;
mod change_times;
pub mod journal;
pub mod spool;
pub(crate) mod tenures;
pub(crate) mod unlogged;
pub(crate) mod unsent;
pub(crate) mod write_behind;
pub(crate) mod write_rights;
pub(crate) mod young_files;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ministry_transport::hold_points;
use ministry_types::limits::BACKLOG_AGE_MAX;

use self::change_times::ChangeTimes;
use self::spool::Spool;
use self::unlogged::UnloggedWrites;
use self::write_behind::WriteBehind;
use self::young_files::YoungFiles;
use crate::cache::Caching;

/// The pending changes that outlive a session.
pub(crate) struct Pending {
    /// Written data that storage does not have yet.
    pub behind: Arc<WriteBehind>,
    /// Writes that ministers have not logged yet.
    pub unlogged: UnloggedWrites,
    /// What keeps the steps of journals if the process dies. It is unset in a library program, which dies with its client.
    pub spool: OnceLock<Option<Arc<Spool>>>,
    /// What is lost, until it is saved elsewhere.
    pub unsent: unsent::UnsentChanges,
    pub times: ChangeTimes,
    pub accesses: accesses::Accesses,
    /// Inline files that this client must move out.
    pub young: YoungFiles,
    pub allowances: allowances::Allowances,
}

impl Pending {
    pub fn new(caching: Caching) -> Pending {
        let behind = Arc::new(WriteBehind::new(caching == Caching::Full));
        Pending {
            behind,
            unlogged: UnloggedWrites::default(),
            spool: OnceLock::new(),
            unsent: Default::default(),
            times: ChangeTimes::default(),
            young: YoungFiles::default(),
            accesses: Default::default(),
            allowances: Default::default(),
        }
    }

    pub fn spool(&self) -> Option<&Arc<Spool>> {
        self.spool.get()?.as_ref().filter(|spool| !spool.has_failed())
    }

    /// Returns whether `close` must send the journal, because this is a mount without a working spool.
    pub fn sends_at_close(&self) -> bool {
        self.is_of_mount() && self.spool().is_none()
    }

    /// Returns whether the client belongs to a mount. Only a mount is given a spool, or told that it has none.
    pub fn is_of_mount(&self) -> bool {
        self.spool.get().is_some()
    }

    /// Must precede a request that lets a ministry forget a session. See [`Spool::sync`].
    pub async fn sync_spool(&self) {
        if let Some(spool) = self.spool() {
            spool.sync().await;
        }
    }
}

/// Returns the age of unsent changes at which further ones wait. A test that holds some must be able to add others.
fn backlog_age_max() -> Duration {
    if hold_points::are_enabled() { Duration::from_hours(1) } else { BACKLOG_AGE_MAX }
}
