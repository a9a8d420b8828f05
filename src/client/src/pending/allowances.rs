//! What this client may still add to each volume without asking.

use std::collections::BTreeMap;
use std::sync::Arc;

use ministry_types::quota::Usage;
use ministry_types::volumes::VolumeId;
use ministry_types::{Epoch, InodeId};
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

impl Inner {
    fn account(&mut self, volume: VolumeId) -> Arc<Account> {
        let new = || Arc::new(Account { version: self.version, volume, ..Account::default() });
        Arc::clone(self.by_volume.entry(volume).or_insert_with(new))
    }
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

    /// Returns the account of a volume.
    pub fn of_volume(&self, version: u64, volume: VolumeId) -> Arc<Account> {
        self.at(version).account(volume)
    }

    /// Remembers the volume of an inode.
    pub fn insert(&self, version: u64, inode: InodeId, volume: VolumeId) -> Arc<Account> {
        let mut inner = self.at(version);
        let account = inner.account(volume);
        if inner.by_inode.len() == INODES_MAX {
            inner.by_inode.clear();
        }
        inner.by_inode.insert(inode, Arc::clone(&account));
        account
    }

    /// Ends the charge for a new inode, which is in the volume of its directory.
    pub fn created(&self, charge: Charge, inode: InodeId) {
        if let Some(account) = charge.accounts.first() {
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

/// Changes whenever an inode gets another minister: the count of migrations, and the newest appointment.
pub(crate) type Ministers = (u64, Option<Epoch>);

/// This client's spending in one volume, with its nested ones.
#[derive(Debug, Default)]
pub(crate) struct Account {
    pub version: u64,
    pub volume: VolumeId,
    allowance: Mutex<Allowance>,
    /// The account that pays for the same calls next, as far as a minister has said.
    enclosing: Mutex<Option<Arc<Account>>>,
    /// The sum of the charges whose calls have not ended.
    running: watch::Sender<Usage>,
    /// Held while the minister is asked.
    pub renewal: tokio::sync::Mutex<()>,
    /// The room for which the last call has waited in vain, and when it gave up.
    pub awaited_in_vain: Mutex<Option<((Usage, Ministers), Instant)>>,
}

impl Account {
    /// Takes the amount of a charge from the allowance, if that has it.
    pub fn spend(self: &Arc<Self>, charge: &mut Charge) -> bool {
        let mut allowance = self.allowance.lock();
        match &mut *allowance {
            Allowance::Unlimited => {}
            Allowance::Until(end, left) if Instant::now() < *end && charge.amount.fits(*left) => {
                *left = *left - charge.amount;
            }
            _ => return false,
        }
        self.accept(charge);
        true
    }

    /// Begins a call that needs no allowance.
    pub fn accept(self: &Arc<Self>, charge: &mut Charge) {
        self.running.send_modify(|running| *running = *running + charge.amount);
        charge.accounts.push(Arc::clone(self));
    }

    pub fn running(&self) -> Usage {
        *self.running.borrow()
    }

    pub fn enclosing(&self) -> Option<Arc<Account>> {
        self.enclosing.lock().clone()
    }

    /// A minister can have newer volumes than this client. Their order must not make a circle here.
    pub fn set_enclosing(&self, outer: Option<Arc<Account>>) {
        let outer = outer.filter(|outer| outer.chain().all(|of| of.volume != self.volume));
        *self.enclosing.lock() = outer;
    }

    /// Returns this account and the enclosing ones, innermost first.
    pub fn chain(self: &Arc<Self>) -> impl Iterator<Item = Arc<Account>> {
        std::iter::successors(Some(Arc::clone(self)), |account| account.enclosing())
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
        drop(self.running.subscribe().wait_for(|running| *running == Usage::default()).await);
    }
}

/// Allows a call to add to a volume. It must be held until the change is made, kept or in the journal.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct Charge {
    pub amount: Usage,
    /// Those that have accepted it, innermost first.
    accounts: Vec<Arc<Account>>,
}

impl Charge {
    /// Returns a charge that no account has accepted yet.
    pub fn new(amount: Usage) -> Charge {
        Charge { amount, accounts: Vec::new() }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        for account in &self.accounts {
            account.running.send_modify(|running| *running = *running - self.amount);
        }
    }
}
