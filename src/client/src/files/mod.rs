//! Tables of the files that programs have open or locked. Nothing here sends a message.

pub(crate) mod lock_book;
pub(crate) mod lock_leases;
pub(crate) mod locked_ranges;
pub mod open_files;
pub(crate) mod reports;
pub(crate) mod term;
pub(crate) mod write_lock;
pub(crate) mod write_pattern;

use std::sync::Arc;

use self::lock_book::LockBook;
use self::lock_leases::LockLeases;
use self::open_files::OpenTable;
use crate::cache::Caching;
use crate::cluster::session_lease::SessionLeases;

/// The tables that sessions update when a minister asks about files, or has forgotten them.
pub(crate) struct FileTables {
    pub open: Arc<OpenTable>,
    pub locks: Arc<LockBook>,
    pub lock_leases: Arc<LockLeases>,
}

impl FileTables {
    pub fn new(open: Arc<OpenTable>, leases: Arc<SessionLeases>, caching: Caching) -> FileTables {
        let lock_leases = Arc::new(LockLeases::new(caching != Caching::None));
        FileTables { open, locks: Arc::new(LockBook::new(leases)), lock_leases }
    }
}
