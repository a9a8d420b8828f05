//! Writes that a minister has acknowledged and not logged yet.
//!
//! A minister acknowledges a write before it is in the log, and marks the reply accordingly. The
//! client keeps the write ([`UnloggedWrites::keep`]) until the minister reports that it is logged.
//! If the minister fails before that, the client sends the write to the next one
//! ([`UnloggedWrites::begin_reclaim`]). So an acknowledged write is lost only if the minister and
//! the client fail at the same time. Writes that `fsync` or `close` has acknowledged survive even that.
//!
//! # Invariants
//!
//! After the client has begun a reclaim with the next minister, acknowledgements of the previous
//! one do not count, because the next minister does not know of those writes. A reclaim is complete
//! only when the client has the reply. Until then, acknowledgements of the new minister do not
//! count either, and the reclaim is repeated.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::limits::UNLOGGED_BYTES_PER_SESSION_MAX;
use ministry_types::operations::{Operation, WriteAt};
use ministry_types::{Epoch, InodeId, MinistryId, SessionId, mutant};
use ministry_wire::minister::{RECLAIMED_WRITES, ReignId, UnloggedMark, UnloggedWrite};
use parking_lot::Mutex;

/// The unlogged writes of one client.
#[derive(Debug, Default)]
pub(crate) struct UnloggedWrites {
    ministries: Mutex<BTreeMap<MinistryId, Kept>>,
}

#[derive(Debug, Default)]
struct Kept {
    /// The reign that has all writes, and the session that sent them. `None`: there is none, or a
    /// reclaim is in progress.
    told: Option<(SessionId, ReignId)>,
    /// The last value of `told` other than `None`.
    last_told: Option<(SessionId, ReignId)>,
    /// The newest reign that may have received a part of a reclaim. Older reigns receive none after
    /// it: their acknowledgements would count again, and the newer reign would not ask again.
    newest: Epoch,
    /// Number of reclaims that were begun.
    tellings: u64,
    writes: BTreeMap<Place, UnloggedWrite>,
    bytes: usize,
    /// Writes that are not answered yet.
    under_way: BTreeMap<(SessionId, u32), UnloggedWrite>,
    /// Those of them that a reclaim has contained.
    reported: BTreeSet<(SessionId, u32)>,
}

/// Number of a write in its reign, and its order among those of earlier reigns, which share a
/// number.
type Place = (u64, usize);

/// The content of one reclaim.
#[derive(Debug)]
pub(crate) struct Telling {
    /// The writes, in order.
    pub writes: Vec<UnloggedWrite>,
    number: u64,
}

/// Positions in a [`Telling`] of the writes that the minister has not taken over.
#[derive(Debug, Default)]
pub(crate) struct Skipped {
    pub lost: BTreeSet<usize>,
    /// Their files are migrating, or have migrated.
    pub migrated: BTreeSet<usize>,
}

/// Marks a write as not answered, until this is dropped.
#[derive(Debug)]
pub(crate) struct UnderWay<'a> {
    writes: &'a UnloggedWrites,
    ministry: MinistryId,
    place: (SessionId, u32),
}

impl UnderWay<'_> {
    /// Returns whether a reclaim has contained the write. Then it may be applied, although each request was refused.
    pub fn was_reported(&self) -> bool {
        let ministries = self.writes.ministries.lock();
        ministries.get(&self.ministry).is_some_and(|kept| kept.reported.contains(&self.place))
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        if let Some(kept) = self.writes.ministries.lock().get_mut(&self.ministry) {
            kept.under_way.remove(&self.place);
            kept.reported.remove(&self.place);
        }
    }
}

impl Kept {
    fn is_of(&self, reign: ReignId) -> bool {
        self.told.is_some_and(|(_, told)| told == reign)
    }
}

pub(crate) fn bytes(write: &UnloggedWrite) -> usize {
    let data = match &write.operation {
        Operation::WriteInline { data, .. } => data.len(),
        Operation::ReportWrite { allocated, .. } => allocated.len() * 16,
        _ => 0,
    };
    data + write.caller.groups.len() * 4 + 128
}

impl UnloggedWrites {
    /// Registers a write before it is sent. The minister shows the write to other calls of this
    /// client as soon as it has it. If it fails, its successor must have the write before it
    /// answers such calls.
    pub fn begin(
        &self,
        ministry: MinistryId,
        session: SessionId,
        write: UnloggedWrite,
    ) -> UnderWay<'_> {
        let place = (session, write.slot);
        let mut ministries = self.ministries.lock();
        ministries.entry(ministry).or_default().under_way.insert(place, write);
        UnderWay { writes: self, ministry, place }
    }

    /// Keeps an acknowledged write of a session, which is no longer under way. Returns `false` if the
    /// acknowledgement came too late: the write must be sent again.
    pub fn keep(
        &self,
        ministry: MinistryId,
        session: SessionId,
        mark: UnloggedMark,
        write: UnloggedWrite,
    ) -> bool {
        let mut ministries = self.ministries.lock();
        let kept = ministries.entry(ministry).or_default();
        if !kept.is_of(mark.reign) {
            return false;
        }
        // In the same step, so that no reclaim has it twice.
        kept.under_way.remove(&(session, write.slot));
        kept.bytes += bytes(&write);
        if let Some(before) = kept.writes.insert((mark.number, 0), write) {
            kept.bytes -= bytes(&before);
        }
        true
    }

    /// Removes the writes with numbers up to `until`, which the minister has logged.
    pub fn logged(&self, ministry: MinistryId, reign: ReignId, until: u64) {
        let mut ministries = self.ministries.lock();
        let Some(kept) = ministries.get_mut(&ministry) else { return };
        // The numbers are valid within one reign.
        if !kept.is_of(reign) {
            return;
        }
        while let Some(first) = kept.writes.first_entry()
            && first.key().0 <= until
        {
            kept.bytes -= bytes(&first.remove());
        }
    }

    /// Returns the reign that has acknowledged the kept writes to a ministry, and the number of the newest one.
    pub fn newest(&self, ministry: MinistryId) -> Option<(ReignId, u64)> {
        let ministries = self.ministries.lock();
        let kept = ministries.get(&ministry)?;
        Some((kept.told?.1, kept.writes.last_key_value()?.0.0))
    }

    /// Removes the writes to one file up to a result of [`UnloggedWrites::newest`], because the file was settled after that.
    pub fn settled(&self, ministry: MinistryId, inode: InodeId, (reign, newest): (ReignId, u64)) {
        let mut ministries = self.ministries.lock();
        let Some(kept) = ministries.get_mut(&ministry).filter(|kept| kept.is_of(reign)) else {
            return;
        };
        let is_logged = |&(number, _): &Place, write: &mut UnloggedWrite| {
            number > RECLAIMED_WRITES && write.operation.routing_inode() == inode
        };
        for (_, write) in kept.writes.extract_if(..=(newest, 0), is_logged) {
            kept.bytes -= bytes(&write);
        }
    }

    /// Returns whether further writes to a ministry must wait. The limit is per ministry, so that
    /// one that is down does not block the others.
    pub fn is_full(&self, ministry: MinistryId) -> bool {
        let ministries = self.ministries.lock();
        let kept = ministries.get(&ministry).map_or(0, |kept| kept.bytes);
        kept >= UNLOGGED_BYTES_PER_SESSION_MAX
    }

    /// Returns the ministries that have not logged all writes.
    pub fn ministries(&self) -> Vec<MinistryId> {
        let ministries = self.ministries.lock();
        let waiting = ministries.iter().filter(|(_, kept)| !kept.writes.is_empty());
        waiting.map(|(ministry, _)| *ministry).collect()
    }

    /// Returns the files that have unlogged writes.
    pub fn files(&self) -> Vec<InodeId> {
        let ministries = self.ministries.lock();
        let writes = ministries.values().flat_map(|kept| kept.writes.values());
        let files: BTreeSet<_> = writes.map(|write| write.operation.routing_inode()).collect();
        files.into_iter().collect()
    }

    /// Returns whether a file has unlogged writes.
    pub fn has(&self, inode: InodeId) -> bool {
        let ministries = self.ministries.lock();
        let mut writes = ministries.values().flat_map(|kept| kept.writes.values().rev());
        writes.any(|write| write.operation.routing_inode() == inode)
    }

    /// Returns the ministries for which writes to a file are kept, except for the one of this session.
    pub fn keeping(&self, inode: InodeId, except: SessionId) -> Vec<MinistryId> {
        let ministries = self.ministries.lock();
        let keeping = ministries.iter().filter(|(_, kept)| {
            kept.last_told.is_none_or(|(session, _)| session != except)
                && kept.writes.values().any(|write| write.operation.routing_inode() == inode)
        });
        keeping.map(|(ministry, _)| *ministry).collect()
    }

    /// Removes the writes for a ministry. Passes them to `report`, before another call can miss them.
    pub fn discard(&self, ministry: MinistryId, report: impl FnOnce(Vec<UnloggedWrite>)) {
        let mut ministries = self.ministries.lock();
        let Some(kept) = ministries.get_mut(&ministry) else { return };
        kept.bytes = 0;
        report(std::mem::take(&mut kept.writes).into_values().collect());
    }

    /// Returns all ministries that have had a session.
    pub fn known(&self) -> Vec<MinistryId> {
        self.ministries.lock().keys().copied().collect()
    }

    /// Forgets a removed ministry, unless it still has writes.
    pub fn forget(&self, ministry: MinistryId) {
        let has_writes = |kept: &Kept| !kept.under_way.is_empty() || !kept.writes.is_empty();
        self.ministries.lock().retain(|of, kept| *of != ministry || has_writes(kept));
    }

    /// Returns whether a ministry has logged all writes.
    pub fn is_empty(&self, ministry: MinistryId) -> bool {
        self.ministries.lock().get(&ministry).is_none_or(|kept| kept.writes.is_empty())
    }

    /// Records a new session in a reign. Returns `false` if the reign needs a reclaim first.
    pub fn begin_session(&self, ministry: MinistryId, session: SessionId, reign: ReignId) -> bool {
        let mut ministries = self.ministries.lock();
        let kept = ministries.entry(ministry).or_default();
        let nothing_to_tell = kept.writes.is_empty() && reign.epoch >= kept.newest;
        if nothing_to_tell {
            kept.tellings += 1;
            kept.told = Some((session, reign));
            kept.last_told = kept.told;
        }
        nothing_to_tell
    }

    /// Returns whether a session has completed a reclaim with a reign.
    pub fn was_told(&self, ministry: MinistryId, session: SessionId, reign: ReignId) -> bool {
        let ministries = self.ministries.lock();
        ministries.get(&ministry).is_some_and(|kept| kept.told == Some((session, reign)))
    }

    /// Returns whether a reclaim has begun and has no reply yet.
    pub fn is_reclaiming(&self, ministry: MinistryId) -> bool {
        self.ministries.lock().get(&ministry).is_some_and(|kept| kept.told.is_none())
    }

    /// Leaves the unanswered writes to these files out of further reclaims.
    pub fn withdraw(&self, ministry: MinistryId, files: &BTreeSet<InodeId>) {
        if let Some(kept) = self.ministries.lock().get_mut(&ministry) {
            kept.under_way.retain(|_, write| !files.contains(&write.operation.routing_inode()));
        }
    }

    /// Begins a reclaim. Returns the writes to send, in order, acknowledged ones first. From now
    /// on, acknowledgements of older reigns do not count. Returns `None` if `reign` itself is an
    /// older one.
    pub fn begin_reclaim(
        &self,
        ministry: MinistryId,
        session: SessionId,
        reign: ReignId,
    ) -> Option<Telling> {
        let mut ministries = self.ministries.lock();
        let kept = ministries.entry(ministry).or_default();
        if reign.epoch < kept.newest {
            return None;
        }
        kept.newest = reign.epoch;
        kept.told = None;
        kept.tellings += 1;
        // Without those of ended sessions, because no caller waits for their replies.
        let of = (session, 0)..=(session, u32::MAX);
        kept.reported.extend(kept.under_way.range(of.clone()).map(|(place, _)| *place));
        let under_way = kept.under_way.range(of).map(|(_, write)| write);
        let writes = kept.writes.values().chain(under_way).cloned().collect();
        Some(Telling { writes, number: kept.tellings })
    }

    /// Completes a reclaim that the minister has answered. Removes the skipped writes, and returns
    /// those that are lost.
    pub fn reclaimed(
        &self,
        ministry: MinistryId,
        session: SessionId,
        reign: ReignId,
        telling: &Telling,
        skipped: &Skipped,
    ) -> Vec<UnloggedWrite> {
        let mut ministries = self.ministries.lock();
        let kept = ministries.entry(ministry).or_default();
        if kept.tellings != telling.number {
            // Another reclaim has begun since.
            return Vec::new();
        }
        kept.told = Some((session, reign));
        // A minister logs the writes that it has before their file moves. Only the end of their session lets it
        // go on without those of an earlier reign.
        let before = kept.last_told.replace((session, reign));
        let had_all = before.is_some_and(|before| before.0 == session || before.1 == reign);
        let mut lost = Vec::new();
        for (order, (_, mut write)) in std::mem::take(&mut kept.writes).into_iter().enumerate() {
            let is_lost = skipped.lost.contains(&order);
            if is_lost || skipped.migrated.contains(&order) {
                kept.bytes -= bytes(&write);
                lost.extend((is_lost || !had_all).then_some(write));
                continue;
            }
            write.reported_to = reign.epoch;
            kept.writes.insert((RECLAIMED_WRITES, order), write);
        }
        lost
    }
}

/// Returns the write with its final offset, as it is sent in a reclaim.
pub(crate) fn placed(operation: &Operation, offset: u64) -> Operation {
    match operation {
        Operation::WriteInline { at: WriteAt::Within(_), .. } => operation.clone(),
        Operation::WriteInline { at: WriteAt::Young(_), .. }
            if !mutant!("young-write-is-reclaimed-as-an-ordinary-one") =>
        {
            operation.clone()
        }
        Operation::WriteInline { inode, data, .. } => Operation::WriteInline {
            inode: *inode,
            at: WriteAt::Offset(offset),
            data: data.clone(),
        },
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use ministry_types::{Caller, ChangeStamp, Timestamp};

    const MINISTRY: MinistryId = MinistryId(1);
    const SESSION: SessionId = SessionId([1; 16]);

    fn reign(epoch: u64) -> ReignId {
        ReignId { epoch: Epoch(epoch), incarnation: 7 }
    }

    /// In these tests, the number of a write is also its time.
    fn mark(epoch: u64, number: u64) -> UnloggedMark {
        UnloggedMark { reign: reign(epoch), time: Timestamp(number as i64), number }
    }

    fn reclaimed(writes: &UnloggedWrites, epoch: u64, telling: &Telling) {
        let lost = writes.reclaimed(MINISTRY, SESSION, reign(epoch), telling, &Skipped::default());
        assert_eq!(lost, []);
    }

    fn writes() -> UnloggedWrites {
        let writes = UnloggedWrites::default();
        assert!(writes.begin_session(MINISTRY, SESSION, reign(1)));
        writes
    }

    fn write(number: u64, length: usize) -> UnloggedWrite {
        let data = Bytes::from(vec![1; length]);
        let operation = Operation::WriteInline { inode: InodeId(5), at: WriteAt::End, data };
        UnloggedWrite {
            slot: 0,
            sequence: number,
            caller: Caller::root(),
            stamp: Some(ChangeStamp { time: Timestamp(number as i64), epoch: Epoch(1) }),
            reported_to: Epoch(0),
            operation: placed(&operation, 7),
        }
    }

    /// Returns the numbers of the writes.
    fn sequences(told: &Telling) -> Vec<u64> {
        told.writes.iter().map(|write| write.sequence).collect()
    }

    #[test]
    fn what_is_logged_is_forgotten_and_the_rest_is_told_in_order() {
        let writes = writes();
        for number in [4, 2, 3, 5] {
            assert!(writes.keep(MINISTRY, SESSION, mark(1, number), write(number, 10)));
        }
        writes.logged(MINISTRY, reign(2), 9);
        writes.logged(MINISTRY, reign(1), 3);
        let told = writes.begin_reclaim(MINISTRY, SESSION, reign(2)).unwrap();
        assert_eq!(sequences(&told), [4, 5]);
        assert!(!writes.was_told(MINISTRY, SESSION, reign(2)));
        reclaimed(&writes, 2, &told);
        assert!(writes.was_told(MINISTRY, SESSION, reign(2)));
        assert!(
            writes.keep(MINISTRY, SESSION, mark(2, 2), write(6, 10)),
            "the first one of the reign"
        );
        writes.logged(MINISTRY, reign(2), RECLAIMED_WRITES);
        let told = writes.begin_reclaim(MINISTRY, SESSION, reign(3)).unwrap();
        assert_eq!(sequences(&told), [6]);
        reclaimed(&writes, 3, &told);
        writes.logged(MINISTRY, reign(3), RECLAIMED_WRITES);
        assert!(writes.begin_session(MINISTRY, SESSION, reign(4)), "nothing is left");
    }

    #[test]
    fn what_a_new_minister_cannot_take_over_is_named_once_and_forgotten() {
        let writes = writes();
        for number in [2, 3] {
            assert!(writes.keep(MINISTRY, SESSION, mark(1, number), write(number, 10)));
        }
        let told = writes.begin_reclaim(MINISTRY, SESSION, reign(2)).unwrap();
        let lost = writes.reclaimed(
            MINISTRY,
            SESSION,
            reign(2),
            &told,
            &Skipped { lost: [0].into(), ..Skipped::default() },
        );
        assert_eq!(lost, told.writes[..1]);
        let told = writes.begin_reclaim(MINISTRY, SESSION, reign(3)).unwrap();
        assert_eq!(sequences(&told), [3]);
        let write = told.writes.first().unwrap();
        assert_eq!(write.last_known().unwrap().epoch, Epoch(2), "the last minister that had it");
        assert_eq!(write.stamp.unwrap().epoch, Epoch(1), "the minister that acknowledged it");
    }

    #[test]
    fn an_acknowledgement_of_a_minister_that_was_replaced_is_none() {
        let writes = writes();
        assert!(writes.keep(MINISTRY, SESSION, mark(1, 2), write(2, 10)));
        let told = writes.begin_reclaim(MINISTRY, SESSION, reign(2)).unwrap();
        assert!(!writes.keep(MINISTRY, SESSION, mark(1, 3), write(3, 10)));
        // The previous minister, which does not know yet that it was replaced.
        assert!(writes.begin_reclaim(MINISTRY, SESSION, reign(1)).is_none());
        assert!(!writes.keep(MINISTRY, SESSION, mark(1, 3), write(3, 10)));
        assert!(!writes.begin_session(MINISTRY, SESSION, reign(2)));
        reclaimed(&writes, 2, &told);
        assert!(!writes.keep(MINISTRY, SESSION, mark(1, 3), write(3, 10)));
        assert!(writes.keep(MINISTRY, SESSION, mark(2, 4), write(4, 10)));
    }

    #[test]
    fn an_answer_to_an_earlier_telling_counts_for_nothing() {
        let writes = writes();
        assert!(writes.keep(MINISTRY, SESSION, mark(1, 2), write(2, 10)));
        let first = writes.begin_reclaim(MINISTRY, SESSION, reign(2)).unwrap();
        let second = writes.begin_reclaim(MINISTRY, SESSION, reign(3)).unwrap();
        reclaimed(&writes, 2, &first);
        assert!(!writes.was_told(MINISTRY, SESSION, reign(2)));
        reclaimed(&writes, 3, &second);
        assert!(writes.was_told(MINISTRY, SESSION, reign(3)));
    }

    #[test]
    fn what_nobody_has_answered_is_told_last_by_the_session_that_asked() {
        let writes = writes();
        let unanswered = UnloggedWrite { stamp: None, slot: 3, ..write(9, 10) };
        let under_way = writes.begin(MINISTRY, SESSION, unanswered.clone());
        assert!(writes.keep(MINISTRY, SESSION, mark(1, 5), write(5, 10)));
        let told = |session| writes.begin_reclaim(MINISTRY, session, reign(2)).unwrap().writes;
        assert_eq!(told(SESSION), [write(5, 10), unanswered]);
        assert_eq!(told(SessionId([2; 16])), [write(5, 10)]);
        drop(under_way);
        assert_eq!(told(SESSION), [write(5, 10)]);
    }

    #[test]
    fn a_write_is_reported_once_as_soon_as_it_is_acknowledged() {
        let writes = writes();
        let _under_way =
            writes.begin(MINISTRY, SESSION, UnloggedWrite { stamp: None, ..write(5, 10) });
        assert!(writes.keep(MINISTRY, SESSION, mark(1, 5), write(5, 10)));
        let told = writes.begin_reclaim(MINISTRY, SESSION, reign(2)).unwrap();
        assert_eq!(told.writes, [write(5, 10)]);
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let writes = writes();
        let each = UNLOGGED_BYTES_PER_SESSION_MAX / 2;
        assert!(writes.keep(MINISTRY, SESSION, mark(1, 1), write(1, each)));
        assert!(!writes.is_full(MINISTRY));
        assert!(writes.keep(MINISTRY, SESSION, mark(1, 2), write(2, each)));
        assert!(writes.is_full(MINISTRY));
        assert!(!writes.is_full(MinistryId(2)), "another ministry has room of its own");
        writes.logged(MINISTRY, reign(1), 1);
        assert!(!writes.is_full(MINISTRY));
    }
}
