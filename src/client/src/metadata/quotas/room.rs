//! Asks a minister for the room in a volume, and renews allowances.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use ministry_types::operations::{Answer, Query};
use ministry_types::quota::{ALLOWANCE_LIFETIME, QuotaStatus};
use ministry_types::{Caller, FsError, InodeId};
use ministry_wire::usage::{QuotaReply, QuotaRequest, RoomReply};
use tokio::time::{Instant, timeout};

use super::in_time;
use super::waiting::Shortage;
use crate::cluster::retry::Attempt;
use crate::metadata::{Metadata, unexpected};
use crate::pending::allowances::{Account, Allowance, Charge, Ministers};

/// How long a sum waits for this client's earlier changes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

impl Metadata {
    /// Has an account accept a charge, unless that certainly does not fit.
    pub(super) fn renew<'a>(
        &'a self,
        inode: InodeId,
        account: &'a Arc<Account>,
        charge: &'a mut Charge,
        with_trees: bool,
    ) -> BoxFuture<'a, Result<Option<Shortage>, FsError>> {
        in_time(async move {
            let _turn = account.renewal.lock().await;
            if account.spend(charge) {
                return Ok(None);
            }
            let (amount, mut is_exact) = (charge.amount, !account.has_expired());
            let left = loop {
                if is_exact {
                    let _in_time = timeout(FLUSH_TIMEOUT, account.drain()).await.is_ok();
                }
                // The answer may or may not include these calls.
                let running = account.running();
                if is_exact {
                    self.send_pending().await;
                }
                let end = Instant::now() + ALLOWANCE_LIFETIME;
                let Some(reply) = self.ask_room(inode, account, is_exact, with_trees).await? else {
                    break Allowance::Unlimited;
                };
                let QuotaReply { status, allowance, in_orphans } = reply.quota;
                let allowance = allowance.min(status.room - running);
                if amount.fits(allowance) {
                    break Allowance::Until(end, allowance - amount);
                }
                if is_exact && amount.fits(status.room - running) {
                    // Only an exact answer will certainly include this amount.
                    break Allowance::Unknown;
                }
                if is_exact && !amount.fits(status.room) {
                    account.set(Allowance::Until(end, allowance));
                    return Ok(Some(Shortage {
                        account: Arc::clone(account),
                        room: status.room,
                        in_orphans,
                        open_here: self.open_orphans(account),
                        in_trees: reply.in_trees,
                        ministers: self.ministers(),
                    }));
                }
                is_exact = true;
            };
            *account.awaited_in_vain.lock() = None;
            account.accept(charge);
            account.set(left);
            Ok(None)
        })
    }

    fn ministers(&self) -> Ministers {
        let maps = &self.sessions.ministries.maps;
        (maps.reassignments(), maps.newest().ministries.values().map(|of| of.epoch).max())
    }

    /// Returns the state of an inode's volume, with this client's changes. `None`: no quota applies.
    pub async fn quota(&self, inode: InodeId) -> Result<Option<QuotaStatus>, FsError> {
        if self.quotas_version() == 0 {
            return Ok(None);
        }
        let account = self.payer(inode).await?;
        if account.is_unlimited() {
            return Ok(None);
        }
        self.send_pending().await;
        let reply = self.ask_room(inode, &account, true, false).await?;
        if reply.is_none() {
            account.set(Allowance::Unlimited);
        }
        Ok(reply.map(|reply| reply.quota.status))
    }

    /// Returns the account of the volume whose label an inode has.
    pub(super) async fn account(&self, inode: InodeId) -> Result<Arc<Account>, FsError> {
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
        account: &Account,
        is_exact: bool,
        with_trees: bool,
    ) -> Result<Option<RoomReply>, FsError> {
        let &Account { volume, version, .. } = account;
        let reply = self.until_answered(inode, |session| {
            let (ministry, session) = (session.ministry, session.id);
            self.attempt_room(
                QuotaRequest { ministry, session, volume, version, is_exact },
                with_trees,
            )
        });
        let Some(reply) = reply.await? else { return Ok(None) };
        // All calls of a limited client pass the volume of its grant, whose room is within the outer ones.
        let outer = reply.enclosing.filter(|_| volume.root() != self.grant().root());
        let allowances = &self.sessions.pending.allowances;
        account
            .set_enclosing(outer.map(|outer| allowances.of_volume(self.quotas_version(), outer)));
        Ok(Some(RoomReply { quota: self.with_strays(account, reply.quota).await, ..reply }))
    }

    async fn attempt_room(
        &self,
        request: QuotaRequest,
        with_trees: bool,
    ) -> Attempt<Option<RoomReply>> {
        let attempt =
            self.sessions.ministries.attempt(request.ministry, |client, context| async move {
                client.room(context, request, with_trees).await
            });
        attempt.await
    }

    /// Sends kept data and journals, as far as the cluster takes them in time. Leaves losses unreported.
    pub(in crate::metadata) async fn send_pending(&self) {
        let send = async {
            let _in_time = self.sessions.pending.behind.settle_all().await;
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
