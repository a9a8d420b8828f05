//! What an order makes a node store, and send to each client.

use std::ops::ControlFlow;
use std::sync::Arc;

use ministry_raft::{Body, Committed, StateMachine};
use ministry_roles_government::GovernmentMachine;
use ministry_types::government::ClusterMap;
use ministry_types::kv::{KvRead, MemoryKv};
use ministry_types::placement::GroupChange;
use ministry_types::{HostNames, MapVersion};
use ministry_wire::map_update::MapUpdate;

use super::*;

fn apply(machine: &GovernmentMachine, orders: &[Order]) {
    let entries = (machine.applied_index().0 + 1..).zip(orders).map(|(index, order)| {
        let proposal = Proposal {
            president: node(0),
            time: Timestamp(1),
            reason: String::new(),
            order: order.clone(),
        };
        let position = LogPosition { term: Term(1), leader: node(0), index: LogIndex(index) };
        Committed { position, body: Body::Commands(vec![proposal.encode().into()]) }
    });
    machine.apply(entries.collect()).unwrap();
}

fn records(kv: &MemoryKv) -> BTreeSet<Vec<u8>> {
    let mut all = BTreeSet::new();
    let mut add = |key: &[u8], value: &[u8]| {
        all.insert([key, value].concat());
        ControlFlow::Continue(())
    };
    kv.scan(&[0], &[1], &mut add).unwrap();
    all
}

#[test]
fn an_order_stores_and_sends_only_what_it_changes() {
    let profile = World::new(1).government.profile(node(0)).unwrap().clone();
    let register = |i| Order::Register { node: node(i), profile: profile.clone() };
    let members = [0, 1, 2].map(|i| (node(i), Incarnation(1)));
    let mut first = Vec::from_iter((0..5).map(register));
    first.push(Order::SetPlacement { groups: vec![members.to_vec(); 64] });
    let change = GroupChange {
        pg: PgId(7),
        from: Epoch(1),
        members: [0, 1, 2].map(node).into(),
        master: node(1),
        in_sync: [members[1]].into(),
    };
    let drain = |draining| Order::SetNodeDraining { node: node(3), draining };
    let all = usize::MAX;
    // Each order with the most bytes that it may store and send. The groups alone have 15,000.
    let orders = [
        (Order::SetLevel { level: FeatureLevel(2) }, all, 40),
        (Order::RemoveNode { node: node(4) }, 1000, all),
        (Order::ChangeGroups { changes: vec![change], losses: [PgId(7)].into() }, 1500, 400),
        (Order::SplitGroups { groups: vec![(PgId(3), Epoch(1))] }, 2500, 1200),
        (
            Order::RegisterNamed { node: node(9), profile: profile.clone(), name: "a:1".into() },
            1200,
            200,
        ),
        (register(9), 1200, 200),
        (drain(true), 1000, 200),
        (drain(false), 1000, 200),
    ];
    let kv = Arc::new(MemoryKv::default());
    let open = |kv: Arc<MemoryKv>| GovernmentMachine::open(kv).unwrap();
    let (machine, in_one_batch) = (open(Arc::clone(&kv)), open(Arc::default()));
    apply(&machine, &first);
    first.extend(orders.iter().map(|(order, ..)| order.clone()));
    apply(&in_one_batch, &first);
    let sent = |from: &GovernmentMachine, known: MapVersion| {
        postcard::to_vec(&from.map_since(known).unwrap()).unwrap()
    };
    let mut clients = vec![(ClusterMap::default(), HostNames::new())];
    for (order, most_stored, most_sent) in orders {
        let (before, old, word) = (records(&kv), machine.government(), order.word());
        clients.push((old.map(), old.host_names()));
        apply(&machine, &[order]);
        let stored: usize = records(&kv).difference(&before).map(Vec::len).sum();
        let [delta, whole] =
            [old.map().version, MapVersion(0)].map(|known| sent(&machine, known).len());
        println!("{word}: stores {stored} bytes, sends {delta} of {whole}");
        assert!(stored <= most_stored && delta <= most_sent);
        let restarted = open(Arc::clone(&kv));
        assert_eq!(restarted.government(), machine.government());
        for from in [&machine, &restarted, &in_one_batch] {
            let expected = (from.government().map(), from.government().host_names());
            for (at, (asked, _)) in clients.iter().enumerate() {
                let update: MapUpdate = postcard::from_bytes(&sent(from, asked.version)).unwrap();
                // The other poller may have been faster.
                for (mut map, mut names) in clients[at..].iter().cloned() {
                    update.clone().apply(&mut map, &mut names);
                    assert_eq!((map, names), expected);
                }
            }
        }
    }
}
