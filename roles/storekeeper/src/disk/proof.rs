//! Why the copy of an object may be destroyed.
//!
//! Each function that discards, resets, purges or merges a copy, or lowers its truncate sequence, takes a [`Proof`]. The disk
//! of one node makes none against the copy of another, because either of the two can be the bad one.

use std::collections::BTreeSet;

use ministry_types::cold::Segment;
use ministry_types::government::ClusterMap;
use ministry_types::stores::Replica;
use ministry_types::{NodeId, ObjectId, TruncateMark};
use ministry_wire::data::DataRequest;

/// What a ministry has logged about a file or a shadow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Registered {
    /// It has none with this number.
    Removed,
    /// It has one with these truncate marks: the newest, and all that storage has not confirmed.
    Exists(Vec<TruncateMark>),
    /// The file is staged or inline. A client stores such content first, and the log learns its mark afterwards.
    Pending,
}

impl Registered {
    /// Returns the highest truncate sequence that a right copy can have. `None`: there is no right copy.
    fn sequence(&self) -> Option<u64> {
        match self {
            Registered::Removed => None,
            Registered::Exists(marks) => Some(marks.last().map_or(0, |mark| mark.sequence)),
            Registered::Pending => Some(u64::MAX),
        }
    }

    pub(crate) fn into_marks(self) -> Vec<TruncateMark> {
        if let Registered::Exists(marks) = self { marks } else { Vec::new() }
    }
}

/// See the module. It holds for one object, while the caller has its lock.
#[derive(Debug, Clone, Copy)]
pub struct Proof {
    object: ObjectId,
    ground: &'static str,
}

impl Proof {
    fn given(holds: bool, object: ObjectId, ground: &'static str) -> Option<Proof> {
        holds.then_some(Proof { object, ground })
    }

    /// The ministry has removed the file, or the shadow with this sequence.
    pub fn of_removal(object: ObjectId, sequence: u64, logged: &Registered) -> Option<Proof> {
        // The slot of a shadow is used again.
        let is_replaced = |newest| object.inode.is_shadow() && newest != sequence;
        Proof::given(
            logged.sequence().is_none_or(is_replaced),
            object,
            "its ministry has removed it",
        )
    }

    /// The ministry has logged no truncation with this sequence, so it has accepted no write under it.
    pub fn of_unlogged(object: ObjectId, sequence: u64, logged: &Registered) -> Option<Proof> {
        let is_later = logged.sequence() < Some(sequence);
        Proof::of_removal(object, sequence, logged).or(Proof::given(
            is_later,
            object,
            "its ministry lacks the truncation",
        ))
    }

    /// These members agree. The caller names none that may have its copy from another of them.
    pub fn of_members(object: ObjectId, nodes: impl IntoIterator<Item = NodeId>) -> Option<Proof> {
        Proof::given(BTreeSet::from_iter(nodes).len() >= 2, object, "two members agree")
    }

    /// An operator has chosen the copy of the node that has won.
    pub fn of_choice(object: ObjectId, chosen: Option<NodeId>, winner: NodeId) -> Option<Proof> {
        Proof::given(chosen == Some(winner), object, "an operator has chosen another copy")
    }

    /// The copy has nothing that can be read.
    pub fn of_empty(object: ObjectId, copy: Replica) -> Option<Proof> {
        let has_data = matches!(copy, Replica::Usable { has_data: true, .. });
        Proof::given(!has_data, object, "the copy has no usable data")
    }

    /// The recovery has given the copy a new header, with the sequence 0. A request would make its first truncation again.
    pub fn of_lost_header(object: ObjectId, copy: Replica, other: Replica) -> Option<Proof> {
        let is_lost = copy.sequence() == Some(0) && other.sequence() > Some(0);
        Proof::given(is_lost, object, "the copy has lost its header")
    }

    /// Nothing shows that the store is the one that was in sync: it is new, foreign, or has gone back in time.
    pub fn of_unknown_store(object: ObjectId) -> Proof {
        Proof { object, ground: "the store is not the one that was in sync" }
    }

    /// The president has moved the object's group away from this node, after all its new members were in sync.
    pub fn of_departure(object: ObjectId, map: &ClusterMap, node: NodeId) -> Option<Proof> {
        let group = map.pgs.get(map.pools.group_of(object))?;
        Proof::given(!group.members.contains(&node), object, "the node has left its group")
    }

    /// The group has a single member, so there is no other copy to lose.
    pub fn of_sole_member(object: ObjectId, map: &ClusterMap) -> Option<Proof> {
        let group = map.pgs.get(map.pools.group_of(object))?;
        Proof::given(group.members.len() == 1, object, "the group has one member")
    }

    /// The ministry has logged that a tier has a segment. The proof covers only the bytes of that one, and no repair uses it.
    pub fn of_cold(object: ObjectId, segment: &Segment) -> Option<Proof> {
        Proof::given(segment.is_in_tier(), object, "a tier has the segment")
    }

    /// The request is the order of a minister, or of a master that has a proof. Clients cannot send these.
    pub fn of_order(request: &DataRequest) -> Proof {
        Proof { object: request.object(), ground: "its minister or master has ordered it" }
    }

    pub fn object(self) -> ObjectId {
        self.object
    }

    /// Returns the reason, for the log.
    pub fn ground(self) -> &'static str {
        self.ground
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::{InodeId, ShardId};

    use super::*;

    #[test]
    fn a_ministry_disowns_only_what_it_has_not_logged() {
        let file = ObjectId { inode: InodeId(7), shard: ShardId(0) };
        let at = |sequence| Registered::Exists(vec![TruncateMark { sequence, size: 0 }]);
        for (object, logged, is_removed, is_unlogged) in [
            (file, Registered::Removed, true, true),
            (file, Registered::Exists(Vec::new()), false, true),
            (file, Registered::Pending, false, false),
            (file, at(4), false, true),
            (file, at(5), false, false),
            (file, at(6), false, false),
            (file.shadow(0), Registered::Removed, true, true),
            (file.shadow(0), at(5), false, false),
            (file.shadow(0), at(6), true, true),
        ] {
            let proofs = [Proof::of_removal, Proof::of_unlogged].map(|of| of(object, 5, &logged));
            assert_eq!(proofs.map(|of| of.is_some()), [is_removed, is_unlogged], "{logged:?}");
        }
    }

    #[test]
    fn one_member_proves_nothing_however_often_it_is_named() {
        let (object, node) = (ObjectId::default(), |number| NodeId([number; 32]));
        assert!(Proof::of_members(object, [node(1), node(1)]).is_none());
        assert!(Proof::of_members(object, [node(1), node(2)]).is_some());
    }
}
