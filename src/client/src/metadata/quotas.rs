//! Enforces quotas before a call changes anything, so that no journal or kept data is ever refused.
//! See `docs/design/quotas.md`.
//!
//! A charge can wait for all kept data, journals and orphans. So its caller must hold no pause, write
//! lock, tenure or creation.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ministry_types::limits::OPERATION_TIMEOUT;
use ministry_types::operations::{Answer, Query};
use ministry_types::quota::{ALLOWANCE_LIFETIME, QuotaStatus, Usage};
use ministry_types::{Caller, FsError, InodeId, mutant};
use ministry_wire::usage::{QuotaReply, QuotaRequest};
use tokio::time::{Instant, sleep, timeout};

use super::{Metadata, unexpected};
use crate::cluster::retry::{Attempt, Backoff, Refused};
use crate::pending::allowances::{Account, Allowance, Charge};

/// How long a sum waits for this client's earlier changes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a call waits for the room of removed files. All clients confirm those with two keep-alives.
const ORPHANS_TIMEOUT: Duration = Duration::from_secs(4);
const ORPHANS_POLL: Duration = Duration::from_millis(50);

impl Metadata {
    fn quotas_version(&self) -> u64 {
        self.sessions.ministries.maps.quotas()
    }

    /// Allows to add to the volume of an inode, or fails with [`FsError::Quota`].
    pub async fn charge(&self, inode: InodeId, amount: Usage) -> Result<Charge, FsError> {
        self.try_charge(inode, amount).await?.ok_or_else(exceeded)
    }

    /// Allows a new object. Other errors of its name come first.
    pub async fn charge_name(
        &self,
        caller: &Caller,
        (parent, name): (InodeId, &[u8]),
        bytes: u64,
    ) -> Result<Charge, FsError> {
        let amount = Usage::new(bytes, 1);
        if let Some(charge) = self.try_charge(parent, amount).await? {
            return Ok(charge);
        }
        // This also brings the removals that another client has made there.
        match Box::pin(self.query(caller, Query::Lookup { parent, name: name.to_vec() })).await {
            Ok(_) => Err(FsError::Exists),
            Err(FsError::NotFound) => self.charge(parent, amount).await,
            Err(error) => Err(error),
        }
    }

    /// Allows a file to have this size.
    pub async fn charge_size(&self, inode: InodeId, size: u64) -> Result<Charge, FsError> {
        if self.quotas_version() == 0 {
            return Ok(Charge::default());
        }
        let cached = {
            let known = || Some(self.sessions.files.open.find(inode)?.known()?.size);
            self.sessions.pending.behind.size(inode).or_else(known)
        };
        let beyond = |present: u64| Usage::new(size.saturating_sub(present), 0);
        if let Some(charge) = self.try_charge(inode, beyond(cached.unwrap_or(0))).await? {
            return Ok(charge);
        }
        // Another client may have extended it.
        let root = Caller::root();
        let present = Box::pin(timeout(OPERATION_TIMEOUT, self.attributes(&root, inode))).await;
        self.charge(inode, beyond(present.map_err(|_| FsError::TimedOut)??.size)).await
    }

    /// `None`: it does not fit.
    async fn try_charge(&self, inode: InodeId, amount: Usage) -> Result<Option<Charge>, FsError> {
        let version = self.quotas_version();
        if version == 0 || amount == Usage::default() {
            return Ok(Some(Charge::default()));
        }
        let account = self.sessions.pending.allowances.find(version, inode);
        if let Some(charge) = account.and_then(|account| account.spend(amount)) {
            return Ok(Some(charge));
        }
        // Boxed, because the future of each write contains this one.
        match Box::pin(timeout(OPERATION_TIMEOUT, self.renew(inode, amount))).await {
            // The change itself has the right error.
            Ok(Err(FsError::Stale | FsError::NotFound)) => Ok(Some(Charge::default())),
            renewed => renewed.unwrap_or(Err(FsError::TimedOut)),
        }
    }

    async fn renew(&self, inode: InodeId, amount: Usage) -> Result<Option<Charge>, FsError> {
        let account = self.account(inode).await?;
        let mut awaited_in_vain = account.renewal.lock().await;
        if let Some(charge) = account.spend(amount) {
            return Ok(Some(charge));
        }
        let (mut is_exact, mut waits_until) = (!account.has_expired(), None);
        loop {
            if is_exact && !mutant!("quota-ignores-write-behind") {
                let _in_time = timeout(FLUSH_TIMEOUT, account.drain()).await.is_ok();
                self.send_pending().await;
            }
            let end = Instant::now() + ALLOWANCE_LIFETIME;
            let Some(reply) = self.ask_room(inode, &account, is_exact).await? else {
                account.set(Allowance::Unlimited);
                return Ok(Some(account.charge()));
            };
            let QuotaReply { status, allowance, in_orphans } = reply;
            if amount.fits(if is_exact { status.room } else { allowance }) {
                // After a larger amount, only an exact answer certainly includes it.
                let left =
                    amount.fits(allowance).then(|| Allowance::Until(end, allowance - amount));
                account.set(left.unwrap_or_default());
                *awaited_in_vain = Usage::default();
                return Ok(Some(account.charge()));
            }
            if !std::mem::replace(&mut is_exact, true) {
                continue;
            }
            account.set(Allowance::Until(end, allowance));
            if !amount.fits(status.room + in_orphans) || in_orphans == *awaited_in_vain {
                return Ok(None);
            }
            if Instant::now() >= *waits_until.get_or_insert(Instant::now() + ORPHANS_TIMEOUT) {
                *awaited_in_vain = in_orphans;
                return Ok(None);
            }
            sleep(ORPHANS_POLL).await;
        }
    }

    /// Returns the state of an inode's volume, with this client's changes. `None`: no quota applies.
    pub async fn quota(&self, inode: InodeId) -> Result<Option<QuotaStatus>, FsError> {
        if self.quotas_version() == 0 {
            return Ok(None);
        }
        let account = self.account(inode).await?;
        if account.is_unlimited() {
            return Ok(None);
        }
        self.send_pending().await;
        let reply = self.ask_room(inode, &account, true).await?;
        if reply.is_none() {
            account.set(Allowance::Unlimited);
        }
        Ok(reply.map(|reply| reply.status))
    }

    async fn account(&self, inode: InodeId) -> Result<Arc<Account>, FsError> {
        let (version, allowances) = (self.quotas_version(), &self.sessions.pending.allowances);
        if let Some(account) = allowances.find(version, inode) {
            return Ok(account);
        }
        match self.query(&Caller::root(), Query::Volume { inode }).await? {
            Answer::Volume(volume) => Ok(allowances.insert(version, inode, volume)),
            other => Err(unexpected("volume", &other)),
        }
    }

    /// Asks the minister of the inode, so that the call needs no other ministry.
    async fn ask_room(
        &self,
        inode: InodeId,
        &Account { volume, version, .. }: &Account,
        is_exact: bool,
    ) -> Result<Option<QuotaReply>, FsError> {
        let mut backoff = Backoff::new();
        loop {
            let session = self.sessions.session_of(inode, &mut backoff).await?;
            let ministry = session.ministry;
            let request = QuotaRequest { ministry, session: session.id, volume, version, is_exact };
            let attempt =
                self.sessions.ministries.attempt(ministry, |client, context| async move {
                    client.quota(context, request).await
                });
            let attempt = attempt.await;
            if let Attempt::NotDone(Refused::Denied(error)) = attempt {
                return Err(error);
            }
            if let Some(reply) = self.answer_or_wait(&session, attempt, &mut backoff).await {
                return Ok(reply);
            }
        }
    }

    /// Sends kept data and journals, as far as the cluster takes them in time. Leaves losses unreported.
    pub(super) async fn send_pending(&self) {
        let send = async {
            self.sessions.pending.behind.settle_all().await;
            let flushes = self.sessions.all().into_iter().map(|session| async move {
                tokio::select! {
                    biased;
                    _ = session.journal.flush() => {}
                    () = self.sessions.ministries.until_down(session.ministry) => {}
                }
            });
            join_all(flushes).await;
        };
        let _in_time = timeout(FLUSH_TIMEOUT, send).await.is_ok();
    }
}

fn exceeded() -> FsError {
    metrics::counter!("ministry_client_quota_refusals_total").increment(1);
    FsError::Quota
}
