//! What this client may still add to each volume without asking.

use std::collections::BTreeMap;
use std::sync::Arc;

use ministry_types::InodeId;
use ministry_types::quota::Usage;
use ministry_types::volumes::VolumeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

/// Inodes whose volume is remembered. At this number all are forgotten.
const INODES_MAX: usize = 1 << 16;

/// The accounts for one version of the quotas. Another version replaces them.
#[derive(Debug, Default)]
pub(crate) struct Allowances(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    version: u64,
    by_volume: BTreeMap<VolumeId, Arc<Account>>,
    by_inode: BTreeMap<InodeId, Arc<Account>>,
}

impl Allowances {
    fn at(&self, version: u64) -> MutexGuard<'_, Inner> {
        let mut inner = self.0.lock();
        if inner.version != version {
            *inner = Inner { version, ..Inner::default() };
        }
        inner
    }

    /// Returns the account of an inode's volume, if that is known.
    pub fn find(&self, version: u64, inode: InodeId) -> Option<Arc<Account>> {
        self.at(version).by_inode.get(&inode).cloned()
    }

    /// Remembers the volume of an inode.
    pub fn insert(&self, version: u64, inode: InodeId, volume: VolumeId) -> Arc<Account> {
        let mut inner = self.at(version);
        let new = || Arc::new(Account { version, volume, ..Account::default() });
        let account = Arc::clone(inner.by_volume.entry(volume).or_insert_with(new));
        if inner.by_inode.len() == INODES_MAX {
            inner.by_inode.clear();
        }
        inner.by_inode.insert(inode, Arc::clone(&account));
        account
    }

    /// Ends the charge for a new inode, which is in the volume of its directory.
    pub fn created(&self, charge: Charge, inode: InodeId) {
        if let Some(account) = &charge.0 {
            self.insert(account.version, inode, account.volume);
        }
    }
}

/// What may be added to a volume.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Allowance {
    #[default]
    Unknown,
    Unlimited,
    Until(Instant, Usage),
}

/// This client's spending in one volume.
#[derive(Debug, Default)]
pub(crate) struct Account {
    pub version: u64,
    pub volume: VolumeId,
    allowance: Mutex<Allowance>,
    /// Number of charges whose calls have not ended.
    running: watch::Sender<usize>,
    /// Held while the minister is asked. Has the room in orphans for which the last call has waited in vain.
    pub renewal: tokio::sync::Mutex<Usage>,
}

impl Account {
    /// Takes an amount from the allowance, if that has it.
    pub fn spend(self: &Arc<Self>, amount: Usage) -> Option<Charge> {
        let mut allowance = self.allowance.lock();
        match &mut *allowance {
            Allowance::Unlimited => {}
            Allowance::Until(end, left) if Instant::now() < *end && amount.fits(*left) => {
                *left = *left - amount;
            }
            _ => return None,
        }
        Some(self.charge())
    }

    /// Begins a call that needs no allowance.
    pub fn charge(self: &Arc<Self>) -> Charge {
        self.running.send_modify(|running| *running += 1);
        Charge(Some(Arc::clone(self)))
    }

    /// Returns whether the allowance has lasted for its whole time.
    pub fn has_expired(&self) -> bool {
        matches!(*self.allowance.lock(), Allowance::Until(end, _) if Instant::now() >= end)
    }

    pub fn is_unlimited(&self) -> bool {
        matches!(*self.allowance.lock(), Allowance::Unlimited)
    }

    pub fn set(&self, allowance: Allowance) {
        *self.allowance.lock() = allowance;
    }

    /// Ends the allowance, and waits for the calls that have spent from it.
    pub async fn drain(&self) {
        self.set(Allowance::Unknown);
        drop(self.running.subscribe().wait_for(|running| *running == 0).await);
    }
}

/// Allows a call to add to a volume. It must be held until the change is made, kept or in the journal.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct Charge(Option<Arc<Account>>);

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some(account) = &self.0 {
            account.running.send_modify(|running| *running -= 1);
        }
    }
}
