//! Spreads the files and directories of the cases over ministries, so that changes of their names
//! are transactions.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicUsize, Ordering};

use ministry_tests::Cluster;
use ministry_tests::sizes::is_long;

/// Beginnings of the ids of the cases about names. They do not depend on what a new object
/// inherits from its directory.
const CASES: [&str; 6] = ["rename-", "link-", "unlink-", "rmdir-", "orphan-", "handle-"];
pub const HOMES: [&str; 3] = ["one", "two", "three"];

/// Returns whether a case runs with spread objects. `link-8` has more transactions than all others together.
pub fn has_case(id: &str) -> bool {
    CASES.iter().any(|prefix| id.starts_with(prefix)) && (id != "link-8" || is_long())
}

/// Directories in which objects are created before they get their names. A moved inode stays with
/// its ministry.
#[derive(Debug)]
pub struct Spread {
    top: String,
    made: AtomicUsize,
}

impl Spread {
    /// Creates the ministries.
    pub fn over(cluster: &Cluster) -> Spread {
        cluster.add_ministries(&HOMES);
        for home in HOMES {
            fs::set_permissions(cluster.mount(0).join(home), Permissions::from_mode(0o777))
                .unwrap();
        }
        Spread { top: cluster.mount(0).display().to_string(), made: AtomicUsize::new(0) }
    }

    /// Returns an unused path in the next ministry.
    pub fn next_path(&self) -> String {
        let number = self.made.fetch_add(1, Ordering::Relaxed);
        format!("{}/{}/{number}", self.top, HOMES[number % HOMES.len()])
    }

    /// Returns the number of objects so far.
    pub fn made(&self) -> u64 {
        self.made.load(Ordering::Relaxed) as u64
    }
}
