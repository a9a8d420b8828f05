//! Orders about ministries and tokens, and the records that they write.

use ministry_types::balance::{BalanceOrder, Mode};
use ministry_types::government::{ClusterMap, NodeProfile};
use ministry_types::inode_set::InodeSet;
use ministry_types::limits::JOIN_TOKENS_MAX;
use ministry_types::migration::{BatchNumber, MigrationKind};
use ministry_types::pools::{PoolId, Replication};
use ministry_types::{Incarnation, InodeId};
use ministry_wire::hello::{Role, Subject};

use super::*;
use crate::{NewMigration, NewPool};

pub(super) fn profile() -> NodeProfile {
    NodeProfile {
        address: "127.0.0.1:1".parse().unwrap(),
        metrics_address: None,
        failure_domain: String::new(),
        offers_metadata: true,
        storage_weight: 1.0,
        version: String::new(),
        feature_level: 1,
        stores: None,
    }
}

fn give(government: &mut Government, order: Order) -> OrderReply {
    let index = LogIndex(government.map_version.0 + 1);
    let proposal = Proposal {
        president: NodeId::default(),
        time: Timestamp(5),
        reason: "test".to_owned(),
        order,
    };
    let read_back = Proposal::decode(&proposal.encode()).unwrap();
    government.apply(index, &read_back).0
}

fn with_root_ministry() -> Government {
    let mut government = Government::default();
    for i in 0..3 {
        give(&mut government, Order::Register { node: NodeId([i; 32]), profile: profile() });
    }
    let order = Order::CreateMinistry {
        ministry: MinistryId::ROOT,
        members: (0..3).map(|i| NodeId([i; 32])).collect(),
        root: InodeId::ROOT,
        path: "/".to_owned(),
    };
    assert_eq!(give(&mut government, order), OrderReply::Done);
    government
}

#[test]
fn an_appointment_that_was_overtaken_is_refused() {
    let mut government = with_root_ministry();
    let appoint = |minister, succeeds| Order::Appoint {
        ministry: MinistryId::ROOT,
        minister: NodeId([minister; 32]),
        succeeds: Epoch(succeeds),
    };
    assert_eq!(give(&mut government, appoint(0, 0)), OrderReply::Epoch(Epoch(1)));
    assert!(matches!(give(&mut government, appoint(1, 0)), OrderReply::Refused(_)));
    assert_eq!(government.ministries()[&MinistryId::ROOT].minister, Some(NodeId([0; 32])));
    assert!(matches!(give(&mut government, appoint(9, 1)), OrderReply::Refused(_)));
}

#[test]
fn a_token_is_used_once_and_a_repeated_try_of_the_same_key_is_answered() {
    let mut government = Government::default();
    let invite = Order::Invite {
        id: "t".to_owned(),
        secret_hash: vec![1],
        role: Role::Node,
        expires: Timestamp(10),
    };
    give(&mut government, invite);
    let node = |i| Subject::Node(NodeId([i; 32]));
    let mut enrol =
        |i| give(&mut government, Order::Enrol { id: "t".to_owned(), subject: node(i) });
    assert_eq!(enrol(1), OrderReply::Enrolment(Enrolment::Accepted));
    assert_eq!(enrol(1), OrderReply::Enrolment(Enrolment::Accepted));
    assert_eq!(enrol(2), OrderReply::Enrolment(Enrolment::Used(node(1))));
}

#[test]
fn open_tokens_are_bounded_and_expired_ones_do_not_count() {
    let mut government = Government::default();
    let mut invite = |number: usize, time, expires| {
        let order = Order::Invite {
            id: number.to_string(),
            secret_hash: vec![1],
            role: Role::Client,
            expires: Timestamp(expires),
        };
        government.carry_out(&order, Timestamp(time))
    };
    for number in 0..JOIN_TOKENS_MAX {
        assert_eq!(invite(number, 1, if number == 0 { 5 } else { 9 }), OrderReply::Done);
    }
    let refused = invite(JOIN_TOKENS_MAX, 4, 9);
    assert!(matches!(&refused, OrderReply::Refused(why) if why.contains("too many")));
    assert_eq!(invite(JOIN_TOKENS_MAX, 5, 9), OrderReply::Done, "one has expired");
    assert!(matches!(invite(JOIN_TOKENS_MAX + 1, 5, 9), OrderReply::Refused(_)));
}

#[test]
fn a_handed_over_directory_is_cut_out_of_its_old_owner_with_a_larger_generation() {
    let mut government = with_root_ministry();
    assert_eq!(government.ownership().owner(InodeId::ROOT), Some(MinistryId::ROOT));
    let order = Order::CreateMinistry {
        ministry: MinistryId(2),
        members: (0..3).map(|i| NodeId([i; 32])).collect(),
        root: InodeId(77),
        path: "/b".to_owned(),
    };
    assert_eq!(give(&mut government, order), OrderReply::Done);
    assert_eq!(government.ownership().owner(InodeId(77)), Some(MinistryId::ROOT));
    let complete = Order::CompleteHandover { ministry: MinistryId(2) };
    assert_eq!(give(&mut government, complete), OrderReply::Done);
    let owner = |inode| government.ownership().owner(InodeId(inode));
    assert_eq!(owner(77), Some(MinistryId(2)));
    assert_eq!((owner(76), owner(78)), (Some(MinistryId(1)), Some(MinistryId(1))));
    let ranges = &government.ministries()[&MinistryId(2)].ranges;
    assert!(ranges.iter().all(|(first, _)| owner(first.0) == Some(MinistryId(2))));
}

#[test]
fn maps_ranges_and_records_stay_right_from_level_1_on() {
    let mut state = with_root_ministry();
    let (members, path) = (state.ministries[&MinistryId::ROOT].members.clone(), "/a".to_owned());
    let [one, two, three, four] = [1, 2, 3, 4].map(MinistryId);
    let create = |ministry: MinistryId| Order::CreateMinistry {
        ministry,
        members: members.clone(),
        root: InodeId(10 * ministry.0),
        path: path.clone(),
    };
    let split = NewMigration {
        kind: MigrationKind::Split,
        source: one,
        target: four,
        members: members.clone(),
        roots: vec![InodeId(50)],
        path: path.clone(),
        options: Default::default(),
    };
    let early = give(&mut state, Order::BeginMigration(split.clone()));
    assert_eq!(early, refused("the order needs feature level 2"));
    let (numbers, spare) = (InodeSet::of([InodeId(50)]), NodeId([7; 32]));
    let (mut store, mut earlier) = (BTreeMap::new(), vec![ClusterMap::default(), state.map()]);
    // Each order with the tags of the records that it writes, and the intervals that a client gets.
    for (order, tags, intervals) in [
        (create(two), "s", 4),
        (Order::CompleteHandover { ministry: two }, "s", 6),
        (create(three), "s", 8),
        (Order::SetLevel { level: FeatureLevel(2) }, "lrmhcvunbos", 5),
        (Order::CompleteHandover { ministry: three }, "os", 1),
        (Order::GrantRange { ministry: three }, "ros", 1),
        (Order::BeginMigration(split), "rmos", 1),
        (Order::AbortBatch { batch: BatchNumber(11) }, "ms", 0),
        (Order::CommitBatch { batch: BatchNumber(12), numbers, inodes: 1, left: 0 }, "mos", 1),
        (Order::EndMigration { migration: MapVersion(11), remainder: None }, "mhs", 0),
        (Order::Register { node: spare, profile: profile() }, "s", 0),
        (Order::RegisterNamed { node: spare, profile: profile(), name: "a:1".into() }, "ns", 0),
        (Order::Register { node: spare, profile: profile() }, "ns", 0),
        (Order::SetLearners { ministry: one, learners: [spare].into() }, "cs", 0),
        (Order::Balance(BalanceOrder::SetMode(Mode::Off)), "bs", 0),
    ] {
        let (before, word) = (state.clone(), order.word());
        give(&mut state, order);
        let written = state.changed_records(&before);
        assert_eq!(
            String::from_iter(written.iter().map(|((tag, _), _)| *tag as char)),
            tags,
            "{word}"
        );
        store.extend(written);
        assert_eq!(
            Government::from_records(FeatureLevel::SUPPORTED, |tag, number| Ok(store
                .get(&(tag, number))
                .cloned()))
            .unwrap(),
            state
        );
        let changes = |known| state.ownership.changes_since(state.base_of_update(known).unwrap());
        assert_eq!(changes(before.map_version).intervals().len(), intervals, "{word}");
        for old in &earlier {
            assert_eq!(old.ownership.with_changes(&changes(old.version)), state.ownership);
        }
        earlier.push(state.map());
    }
    let ranges = Vec::from_iter(state.routing().ranges.into_values().flatten());
    assert!(ranges.windows(2).all(|pair| pair[0].1 <= pair[1].0), "{ranges:?}");
    assert_eq!(ranges.last().map(|(first, end)| end.0 - first.0), Some(1 << 34));
}

#[test]
fn a_state_of_format_3_is_read() {
    use crate::order::{decode, encode};
    let state = Government { revoked: ["ab".to_owned()].into(), ..Government::default() };
    let mut bytes = encode(&state);
    bytes[0] = 3;
    bytes.truncate(bytes.len() - 6);
    assert!(bytes.ends_with(b"ab"), "the revoked certificates were its last field");
    assert_eq!(decode::<Government>(&bytes).unwrap(), state);
}

fn members_of_a_pool() -> Vec<Vec<(NodeId, Incarnation)>> {
    vec![(0..3).map(|i| (NodeId([i; 32]), Incarnation(1))).collect(); 64]
}

fn split_first_group(government: &mut Government) -> bool {
    // The second entry is outdated by the first.
    let groups = vec![(PgId(0), government.pgs.groups[0].epoch); 2];
    matches!(give(government, Order::SplitGroups { groups }), OrderReply::Epoch(_))
}

#[test]
fn only_a_whole_group_splits_and_its_halves_inherit_from_it() {
    let mut government = with_root_ministry();
    give(&mut government, Order::SetPlacement { groups: members_of_a_pool() });
    assert!(!split_first_group(&mut government), "level 1 has no splits");
    give(&mut government, Order::SetLevel { level: FeatureLevel(2) });
    government.losses.insert(PgId(0), Epoch(1));
    let before = government.pgs.groups[0].clone();
    assert!(split_first_group(&mut government));
    let map = government.map();
    let [lower, .., upper] = &map.pgs.groups[..] else { panic!("there are groups") };
    assert!(lower == upper && upper.in_sync == before.in_sync && !upper.accepts(before.epoch));
    assert_eq!((map.pgs.groups.len(), map.verifier(PgId(64))), (65, Epoch(1)));
    government.pgs.groups[0].in_sync.pop_last();
    assert!(!split_first_group(&mut government), "a member is not in sync");
}

#[test]
fn a_pool_that_follows_a_split_has_groups_of_its_own() {
    let mut government = with_root_ministry();
    give(&mut government, Order::SetPlacement { groups: members_of_a_pool() });
    give(&mut government, Order::SetLevel { level: FeatureLevel(2) });
    assert!(split_first_group(&mut government));
    let (id, replication) = (PoolId(1), Replication { min: 3, max: 5 });
    let inode = id.inode_range(0).start;
    assert_eq!(government.map().group_of(inode, 0), None);
    let pool = NewPool { id, replication, groups: members_of_a_pool() };
    assert_eq!(government.with_new_pool(&pool, |_| OrderReply::Done), OrderReply::Done);
    let sent = postcard::to_vec(&government.map()).unwrap();
    let map: ClusterMap = postcard::from_bytes(&sent).unwrap();
    let used: BTreeSet<_> = (0..2000).map(|chunk| map.group_of(inode, chunk).unwrap().0).collect();
    assert_eq!(used, (65..129).collect());
    assert_eq!([64, 65, 128].map(|pg| map.pools.of_group(PgId(pg)).max), [3, 5, 5]);
    assert_eq!(Vec::from_iter(map.pools.ids(&map.pgs)), [PoolId::ROOT, id]);
}

#[test]
fn a_chore_gives_way_to_a_new_ministry() {
    let mut state = with_root_ministry();
    let (members, path) = (state.ministries[&MinistryId::ROOT].members.clone(), "/a".to_owned());
    let [one, two, three] = [1, 2, 3].map(MinistryId);
    let create = |ministry: MinistryId| Order::CreateMinistry {
        ministry,
        members: members.clone(),
        root: InodeId(10 * ministry.0),
        path: path.clone(),
    };
    let chore = NewMigration {
        kind: MigrationKind::Move,
        source: one,
        target: two,
        members: Vec::new(),
        roots: vec![InodeId(50)],
        path: path.clone(),
        options: Default::default(),
    };
    for &node in &members {
        give(
            &mut state,
            Order::Register { node, profile: NodeProfile { feature_level: 3, ..profile() } },
        );
    }
    for order in [
        Order::SetLevel { level: FeatureLevel::ADAPTIVE_BALANCING },
        create(two),
        Order::CompleteHandover { ministry: two },
        Order::BeginChore(chore),
        create(three),
    ] {
        assert_eq!(give(&mut state, order), OrderReply::Done);
    }
    assert!(state.migrations().is_empty());
}
