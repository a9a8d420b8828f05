//! Answers the readers of snapshots. Nothing there changes, so they get no leases, and nobody is recalled for them.

use ministry_namespace::grants::{Need, Needs, Reach};
use ministry_namespace::{Namespace, QueryRefusal};
use ministry_types::capabilities::{Capability, DataAccess};
use ministry_types::grants::Grant;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::operations::{AccessTimes, Answer, Query};
use ministry_types::retention::RetentionChange;
use ministry_types::routing::Routing;
use ministry_types::snapshots::{NamePlace, Snapshot, SnapshotId};
use ministry_types::volumes::VolumeId;
use ministry_types::{Caller, FsError, InodeId, MapVersion, SessionId, mutant};
use ministry_wire::admin::AdminClient;
use ministry_wire::minister::Refusal;
use ministry_wire::snapshots::{SnapshotAnswer, SnapshotQuery};

use super::Snapshots;
use crate::minister::reign::reads::Served;
use crate::minister::state::leases::busy;

type Answered = Result<SnapshotAnswer, FsError>;
/// Signs a capability for the reader. `None`: it needs none.
type Signer<'a> = &'a (dyn Fn(InodeId, DataAccess) -> Option<Capability> + Sync);

impl Snapshots {
    /// Returns the bytes of the removed files that only snapshots keep. Cancel safe.
    pub async fn removed_bytes(&self) -> Result<u64, Refusal> {
        let (mut sum, mut next) = (0u64, Some(InodeId(0)));
        while let Some(from) = next {
            let step =
                self.reign.scan(move |rules, state| rules.bytes_kept_for_snapshots(state, from));
            let (bytes, rest) = step.await?;
            (sum, next) = (sum.saturating_add(bytes), rest);
        }
        Ok(sum)
    }

    /// Answers a client with this grant. Cancel safe.
    pub async fn read_snapshot(
        &self,
        query: &SnapshotQuery,
        grant: &Grant,
        sign: Signer<'_>,
    ) -> Result<Answered, Refusal> {
        self.reign.linearize().await?;
        let (map, inode) = (self.reign.map_with_snapshots()?, query.routing_inode());
        let id = match query {
            SnapshotQuery::List(root) => return Ok(list(&map, grant, VolumeId(*root))),
            SnapshotQuery::At(id, ..)
            | SnapshotQuery::Slots(id, _)
            | SnapshotQuery::Capability(id, _)
            | SnapshotQuery::Changes(id, ..)
            | SnapshotQuery::Hold { id, .. }
            | SnapshotQuery::Name { id, .. } => *id,
        };
        let Some(row) = map.snapshots.rows.get(&id) else {
            let may_come = map.version < MapVersion(id.0)
                || map.snapshots.taking.as_ref().is_some_and(|of| of.id == id);
            return if may_come { Err(busy()) } else { Ok(Err(FsError::Stale)) };
        };
        if !map.volumes.contains(grant.volume, row.volume)
            && !mutant!("snapshot-is-read-outside-the-grant")
        {
            return Ok(Err(FsError::PermissionDenied));
        }
        if let SnapshotQuery::Changes(_, new, from) = *query {
            return Box::pin(self.changes_since(&map, row, new, from)).await;
        }
        if let SnapshotQuery::Hold { holder, is_held, .. } = *query {
            let change = if is_held { RetentionChange::Hold } else { RetentionChange::Release };
            return Box::pin(self.request_hold(change(id, holder))).await;
        }
        let reader = Reader { namespace: self.member.machine.namespace(), row, grant, sign };
        loop {
            match self.reign.read_served(inode, |state| reader.answer(state, query))? {
                Served::Here(answer) => return Ok(answer),
                Served::Elsewhere => return Err(self.member.not_owner(inode)),
                Served::Frozen => self.reign.await_thaw().await?,
            }
        }
    }

    /// Passes a hold on to the president, whom only nodes and operators may ask.
    async fn request_hold(&self, change: RetentionChange) -> Result<Answered, Refusal> {
        let send = |admin: AdminClient, context| async move {
            admin.retention(context, Some(change)).await
        };
        // If the snapshot was just deleted, the next map shows that.
        self.reign.call_president(send).await.map(|_| Ok(SnapshotAnswer::Held)).ok_or_else(busy)
    }

    async fn changes_since(
        &self,
        map: &Routing,
        old: &Snapshot,
        new: Option<SnapshotId>,
        from: InodeId,
    ) -> Result<Answered, Refusal> {
        match new.map(|id| map.snapshots.rows.get(&id)) {
            None => self.log_returned(old.volume).await?,
            Some(Some(new)) if new.volume == old.volume && new.id >= old.id => {}
            Some(Some(_)) => return Ok(Err(FsError::Invalid)),
            Some(None) => return Ok(Err(FsError::Stale)),
        }
        let span = (old.id, new);
        match self
            .reign
            .scan(move |namespace, state| namespace.changes_since(state, span, from))
            .await?
        {
            // A new ministry has not logged the table yet. If the snapshot is deleted, the next map shows that.
            None => Err(busy()),
            Some((_, end)) if end == from => match self.reign.read_served(from, |_| Ok(()))? {
                Served::Elsewhere => Err(self.member.not_owner(from)),
                _ => Err(busy()),
            },
            Some((page, end)) => {
                let all = map.ownership.intervals();
                let next = all.get(all.partition_point(|of| of.end.inode <= end));
                Ok(Ok(SnapshotAnswer::Changes(page, next.map(|of| of.start.inode.max(end)))))
            }
        }
    }
}

fn list(map: &Routing, grant: &Grant, volume: VolumeId) -> Answered {
    if map.volumes.get(volume).is_none() || !map.volumes.contains(grant.volume, volume) {
        return Err(FsError::NotFound);
    }
    Ok(SnapshotAnswer::List(map.snapshots.of(volume).cloned().collect()))
}

struct Reader<'a> {
    namespace: &'a Namespace,
    row: &'a Snapshot,
    grant: &'a Grant,
    sign: Signer<'a>,
}

impl Reader<'_> {
    /// Returns what a query needs. It cannot leave the snapshot upwards, and cannot ask for what has no versions.
    fn need(&self, query: &SnapshotQuery) -> Result<Need, FsError> {
        match query {
            SnapshotQuery::At(
                _,
                _,
                Query::TestLock { .. } | Query::AnnounceClose { .. } | Query::Trash(_),
            ) => Err(FsError::Invalid),
            SnapshotQuery::At(_, caller, query) => {
                let confined = Grant { volume: self.row.volume, read_only: true, ..*self.grant };
                Ok(Needs::of_query(&confined, caller, query)?.need)
            }
            SnapshotQuery::Capability(..) => Ok(Need::Read),
            _ => Ok(Need::See),
        }
    }

    fn answer(&self, live: &dyn KvRead, query: &SnapshotQuery) -> Result<Answered, KvError> {
        let (namespace, inode) = (self.namespace, query.routing_inode());
        if let SnapshotQuery::Name { is_live: true, caller, place, .. } = query {
            let is_within = namespace.is_within(live, inode, self.row.volume)?;
            return if is_within {
                self.name(live, caller, *place)
            } else {
                Ok(Err(FsError::NotFound))
            };
        }
        match (namespace.at(live, self.row.id, inode)?, query) {
            (None, _) => Ok(Err(FsError::Stale)),
            (Some(then), SnapshotQuery::Name { caller, place, .. }) => {
                self.name(&then, caller, *place)
            }
            (Some(then), _) => self.answer_from(&then, query),
        }
    }

    fn name(
        &self,
        state: &dyn KvRead,
        caller: &Caller,
        (inode, cookie): NamePlace,
    ) -> Result<Answered, KvError> {
        let Some(above) =
            self.namespace.named_inode(state, inode)?.and_then(|mut of| of.places.pop())
        else {
            return Ok(Err(FsError::NotFound));
        };
        let list = Query::List {
            inode,
            after: cookie.saturating_sub(1),
            entries_max: 1,
            attributes: false,
            access: AccessTimes::Never,
        };
        Ok(self
            .answer_from(state, &SnapshotQuery::At(self.row.id, caller.clone(), list))?
            .and_then(|answer| {
                let SnapshotAnswer::At(Answer::Listing { mut entries, .. }) = answer else {
                    return Err(FsError::NotFound);
                };
                let entry = entries.pop_if(|of| of.cookie == cookie).ok_or(FsError::NotFound)?;
                Ok(SnapshotAnswer::Name(entry.name, above))
            }))
    }

    fn answer_from(&self, then: &dyn KvRead, query: &SnapshotQuery) -> Result<Answered, KvError> {
        let (namespace, inode) = (self.namespace, query.routing_inode());
        let need = match self.need(query) {
            Ok(need) => need,
            Err(error) => return Ok(Err(error)),
        };
        if namespace.reach(then, (self.grant, SessionId::default()), inode, need)? != Reach::Granted
        {
            return Ok(Err(FsError::PermissionDenied));
        }
        Ok(match query {
            SnapshotQuery::At(_, caller, query) => match namespace.query(then, caller, query)? {
                Ok(answer) => Ok(SnapshotAnswer::At(answer)),
                Err(QueryRefusal::Fs(error)) => Err(error),
                Err(QueryRefusal::Elsewhere { .. }) => Err(FsError::Stale),
            },
            SnapshotQuery::Capability(..) => {
                // Without marks, it would show what an inline file has got later.
                let layout = namespace
                    .attributes(then, inode)?
                    .map(|of| of.layout)
                    .filter(|of| of.is_chunked());
                let signed = layout.and_then(|of| {
                    (self.sign)(inode, DataAccess::Read { truncates: of.marks().to_vec() })
                });
                signed.map(SnapshotAnswer::Capability).ok_or(FsError::Invalid)
            }
            _ => Ok(SnapshotAnswer::Slots(namespace.shadow_slots(then, inode)?)),
        })
    }
}
