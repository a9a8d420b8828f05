//! Logs and removes the claims of sessions. See `docs/design/failover.md`.
//!
//! # Invariants
//!
//! Each own directory or name, write right and unlogged write of a client lies in a committed claim of its session. An
//! append turn is used only with a write right.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use ministry_namespace::{Claim, Command};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{SessionId, mutant};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Minister;
use super::state::ReignState;
use super::state::claims::{Pin, Unused, Update};
use super::state::leases::busy;

/// Interval between two searches for unused claims.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the state is searched for the claims of requests that were cancelled.
const SCAN_INTERVAL: Duration = Duration::from_secs(60);
/// Own directories and names are recalled when they were not used for this long.
const OWN_IDLE: Duration = Duration::from_secs(60);
/// The same above [`MANY_CLAIMS`], because a new minister reads them all before it serves.
const OWN_IDLE_WITH_MANY: Duration = Duration::from_secs(5);
const MANY_CLAIMS: usize = 1 << 15;
/// Sessions whose claims are removed concurrently, and so in one entry.
const SESSIONS_AT_ONCE: usize = 128;

impl Minister {
    /// Pins a claim, if it is logged already.
    pub(super) fn claimed(
        &self,
        session: SessionId,
        claim: Claim,
    ) -> Result<Option<Pin<'_>>, Refusal> {
        let Some(mut pin) = self.state.claims.pin(session, claim) else { return Ok(None) };
        Ok(self.is_covered(&mut pin)?.then_some(pin))
    }

    fn is_covered(&self, pin: &mut Pin<'_>) -> Result<bool, Refusal> {
        let (namespace, session) = (self.member.machine.namespace(), pin.session);
        let has = |claim| self.read(|state| namespace.has_claim(state, session, claim));
        pin.is_logged = pin.is_logged || has(pin.claim)?;
        Ok(pin.is_logged
            || (pin.may_use_span && has(pin.claim.span())?)
            || mutant!("grant-before-its-claim"))
    }

    /// Pins claims, and logs those that the session lacks. Cancel safe.
    pub(super) async fn claim(
        &self,
        session: SessionId,
        claims: BTreeSet<Claim>,
    ) -> Result<Vec<Pin<'_>>, Refusal> {
        let (table, mut pins, mut add) = (&self.state.claims, Vec::new(), Vec::new());
        for claim in claims {
            let mut pin = loop {
                let removed = table.removed.notified();
                match table.pin(session, claim) {
                    Some(pin) => break pin,
                    None => timeout(ATTEMPT_TIMEOUT / 2, removed).await.map_err(|_| busy())?,
                }
            };
            add.extend((!self.is_covered(&mut pin)?).then_some(claim));
            pins.push(pin);
        }
        if !add.is_empty() {
            let spans: BTreeSet<Claim> = add.iter().map(|claim| claim.span()).collect();
            add.extend(spans.into_iter().filter(|span| table.escalates(session, *span)));
            metrics::counter!("ministry_minister_claim_commits_total").increment(1);
            let command = Command::Claims { epoch: self.epoch, session, add, remove: Vec::new() };
            Box::pin(self.member.command(&command)).await?;
        }
        Ok(pins)
    }

    /// Removes unused claims for the rest of the reign. The reclaim must be complete. Cancel safe.
    pub(in crate::ministry) async fn expire_claims(&self) {
        let (table, mut scan_due) = (&self.state.claims, Instant::now());
        while !self.has_resigned() {
            self.member.group.until_leader().await;
            if Instant::now() >= scan_due
                && let Ok(found) = self.scan(|namespace, state| namespace.claims(state)).await
            {
                found.into_iter().for_each(|(session, claim)| table.found(session, claim));
                scan_due = Instant::now() + SCAN_INTERVAL;
            }
            if table.count() == 0 {
                let _filled_or_due = timeout_at(scan_due, table.filled.notified()).await;
            }
            sleep(SWEEP_INTERVAL).await;
            if self.serves() {
                let updates = futures::stream::iter(table.begin_removal(self.removable()));
                let log = |(session, update)| self.log_update(session, update);
                updates.for_each_concurrent(SESSIONS_AT_ONCE, log).await;
            }
        }
    }

    /// Returns the unused claims under which nothing is held. Recalls what has kept others for long.
    fn removable(&self) -> Vec<Unused> {
        let ReignState { claims, leases, writers, unlogged, reclaim, .. } = &self.state;
        let mut unused = claims.unused();
        if unused.is_empty() {
            return unused;
        }
        let mut written = writers.all();
        for (inode, of) in unlogged.snapshot().iter() {
            written.extend(of.writers.iter().map(|session| (*session, *inode)));
        }
        let written: BTreeSet<_> =
            written.into_iter().map(|(session, inode)| (session, Claim::file(inode))).collect();
        let idle = if claims.count() > MANY_CLAIMS { OWN_IDLE_WITH_MANY } else { OWN_IDLE };
        unused.retain(|of| {
            let Unused { session, claim, since } = *of;
            let is_held = match claim {
                Claim::Span(_) | Claim::All => false,
                Claim::Directory(_) | Claim::Files(_) => {
                    leases.has_own_under(session, claim, since.elapsed() >= idle)
                        || written.contains(&(session, claim))
                }
            };
            // The tables lack what a late or expired session holds, and the next minister would let it go on.
            let is_known = reclaim.was_heard(session) && self.sessions.client(session).is_some();
            (is_known && (!is_held || mutant!("claim-ends-while-it-is-held")))
                || claims.is_removing(of)
                || (!is_known && self.sessions.clients(&[session]).is_empty())
        });
        unused
    }

    async fn log_update(&self, session: SessionId, Update { add, remove }: Update) {
        let command = Command::Claims { epoch: self.epoch, session, add, remove: remove.clone() };
        // The end of a session removes its claims.
        if self.sessions.clients(&[session]).is_empty()
            || self.member.command(&command).await.is_ok()
        {
            self.state.claims.end_removal(session, &remove);
        }
    }
}
