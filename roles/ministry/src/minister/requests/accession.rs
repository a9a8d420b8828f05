//! The log entries with which a reign begins.

use std::sync::Arc;

use ministry_namespace::Command;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{Epoch, MinistryId};
use ministry_wire::minister::{Refusal, ReignId};
use tokio::time::Instant;

use super::Minister;
use crate::member::Member;
use crate::minister::coherence::{
    Admission, Appends, Claims, Contention, Orphans, Recalls, Reports, Shadows, WriteRights, Writes,
};
use crate::minister::reign::Reign;
use crate::minister::reign::level::follow_cluster;
use crate::minister::reign::ranges::take_ranges;
use crate::minister::services::{
    Checks, ColdData, Feed, Mending, Migrations, Quotas, Removal, Snapshots, Transactions, Trash,
    Volumes,
};
use crate::minister::state::closing_locks::ClosingLocks;
use crate::minister::state::reclaim::Reclaim;
use crate::minister::state::sessions::Sessions;
use crate::runner::Runner;

/// Creates a type of a layer from the lower ones that it calls. The tables that it owns follow the semicolon.
macro_rules! layer {
    ($name:ident: $($lower:ident),+ $(; $($table:ident),+)?) => {
        Arc::new($name { $($lower: Arc::clone(&$lower),)+ $($($table: Default::default(),)+)? })
    };
}

impl Minister {
    /// Logs the first entries of a reign, and returns its minister. The caller must run
    /// its jobs. `before`: the last one on this node.
    pub(crate) async fn begin(
        member: &Arc<Member>,
        epoch: Epoch,
        before: Option<&Minister>,
    ) -> Result<Minister, Refusal> {
        let Member { group, machine, context, .. } = &**member;
        let me = context.me;
        if before.is_some_and(|before| before.writes.has_unlogged()) {
            // Apply everything first, so that the previous reign is known for certain.
            group.linearize(ATTEMPT_TIMEOUT).await.map_err(|_| member.not_minister())?;
        }
        let last = machine.reign();
        if last != Some((epoch, me)) {
            let time = context.clock.now();
            member.command(&Command::Reign { epoch, node: me, time }).await?;
        }
        if let Some(before) = before.filter(|before| last == Some((before.reign.epoch, me))) {
            // This node was also the previous minister: it logs its soft state, even of lost
            // clients.
            let (_, files) = before.reign.unlogged.to_settle(false);
            before.writes.settle_files_in(epoch, files).await?;
        }
        follow_cluster(member, epoch).await?;
        found(member, epoch).await?;
        take_ranges(member, epoch).await?;
        super::revival::complete(member, epoch).await?;
        let known = machine.namespace().sessions(machine.reader()).map_err(|_| Refusal::Unknown)?;
        let claims = machine.namespace().claims(machine.reader()).map_err(|_| Refusal::Unknown)?;
        let incarnation = match before.filter(|before| before.reign.epoch == epoch) {
            Some(before) => before.reign.id.incarnation.wrapping_add(1),
            None => context.incarnation,
        };
        let id = ReignId { epoch, incarnation };
        let reclaim = Reclaim::new(id, known.iter().copied().collect(), claims);
        let sessions =
            Sessions::new(known, before.map(|before| &before.reign.sessions), Instant::now());
        Ok(Minister::assemble(Arc::new(Reign::new(member, id, sessions, reclaim))))
    }

    /// Creates the layers, from the lowest on.
    fn assemble(reign: Arc<Reign>) -> Minister {
        let member = Arc::clone(&reign.member);
        let claims = layer!(Claims: member, reign; table);
        let orphans = layer!(Orphans: member, reign; checks);
        let admission = layer!(Admission: member, reign; hold, gate);
        let writes = layer!(Writes: member, reign, claims);
        let recalls = layer!(Recalls: member, reign, orphans, admission, writes);
        let contention = layer!(Contention: reign, recalls; tenures);
        let appends = layer!(Appends: reign, admission, recalls, contention);
        let shadows = layer!(Shadows: member, reign, writes, recalls);
        let rights = layer!(WriteRights: member, reign, claims, admission, recalls, shadows);
        let reports = layer!(Reports: member, reign, claims, admission, writes, recalls, rights);
        let checks = layer!(Checks: member, reign);
        let cold = layer!(ColdData: member, reign, admission, shadows; attempt, findings, counted, checked_bytes);
        let mending = layer!(Mending: member, reign, cold);
        let trash = layer!(Trash: member, reign, orphans; shares);
        let volumes = layer!(Volumes: member, reign, recalls, checks, trash; confirmed);
        let removal = layer!(Removal: member, reign, orphans, recalls);
        let quotas = layer!(Quotas: member, reign, recalls; usage, spenders);
        let feed = layer!(Feed: member, reign, volumes; state);
        let snapshots = layer!(Snapshots: member, reign, admission, recalls, shadows);
        let transactions =
            layer!(Transactions: member, reign, admission, recalls, removal, feed; dealer, renamed);
        let migrations = layer!(Migrations: member, reign, admission, recalls, feed; state);
        Minister {
            runner: Runner::new(member.ministry),
            member,
            reign,
            claims,
            orphans,
            admission,
            writes,
            recalls,
            contention,
            appends,
            shadows,
            rights,
            reports,
            checks,
            cold,
            mending,
            trash,
            volumes,
            removal,
            quotas,
            feed,
            snapshots,
            transactions,
            migrations,
            referrals: Default::default(),
            closing_locks: ClosingLocks::new(Instant::now()),
        }
    }
}

/// Creates the root directory, if this is the root ministry and it has none.
async fn found(member: &Member, epoch: Epoch) -> Result<(), Refusal> {
    let is_root = member.ministry == MinistryId::ROOT;
    let founded = member.machine.namespace().is_founded(member.machine.reader());
    if is_root && !founded.map_err(|_| Refusal::Unknown)? {
        let time = member.context.clock.now();
        member.command(&Command::Found { epoch, time }).await?;
    }
    Ok(())
}
