//! The queue of orphans, also beside links and migrations.

use ministry_types::FileKind::Regular;
use ministry_types::operations::{Operation, Outcome};
use ministry_types::{Epoch, InodeId, MinistryId, SessionId};

use super::cluster::{Cluster, MINISTRIES};
use crate::Command;
use crate::tests::world::{ROOT, SESSION};

const SOURCE: MinistryId = MINISTRIES[0];
const TARGET: MinistryId = MINISTRIES[1];
const OTHER: SessionId = SessionId([2; 16]);

fn with_sessions(count: u8) -> Cluster {
    let mut cluster = Cluster::new();
    for world in cluster.worlds.values_mut() {
        (2..=count).for_each(|number| world.open_session(SessionId([number; 16])));
    }
    cluster
}

fn unlink(cluster: &mut Cluster) {
    cluster.run(Operation::Unlink { parent: ROOT, name: "file".into() }).unwrap();
}

fn orphan(cluster: &mut Cluster) -> InodeId {
    let inode = cluster.make(ROOT, "file", Regular);
    unlink(cluster);
    inode
}

/// Counts without the replies to requests.
fn records(cluster: &mut Cluster) -> usize {
    let world = cluster.at(SOURCE);
    let (from, to) = world.rules.keys.slots(SESSION);
    world.dump().iter().filter(|(key, _)| !(&from..&to).contains(&key)).count()
}

#[test]
fn an_orphan_has_the_same_records_beside_2_and_200_sessions_and_leaves_none() {
    let [few, many] = [2, 200].map(|sessions| {
        let mut cluster = with_sessions(sessions);
        let first = orphan(&mut cluster);
        cluster.close(first);
        let before = records(&mut cluster);
        let second = orphan(&mut cluster);
        let added = records(&mut cluster) - before;
        cluster.close(second);
        (added, records(&mut cluster) - before)
    });
    assert_eq!((few, many), ((3, 0), (3, 0)));
}

#[test]
fn a_released_orphan_waits_only_for_living_sessions_that_have_it_open() {
    let mut cluster = with_sessions(3);
    let inodes = [(); 4].map(|()| orphan(&mut cluster));
    cluster.at(SOURCE).must(&Command::EndSession { epoch: Epoch(1), session: OTHER });
    cluster.at(SOURCE).release_orphans(3, &[(0, SESSION), (2, OTHER)]);
    // A late command has no effect.
    cluster.at(SOURCE).release_orphans(2, &[]);
    assert_eq!(inodes.map(|inode| cluster.exists(inode)), [true, false, false, true]);
    cluster.close(inodes[0]);
    assert_eq!(cluster.objects(), 1);
}

#[test]
fn a_place_is_void_after_its_orphan_has_got_a_name_or_has_migrated() {
    let mut cluster = with_sessions(2);
    let made = cluster.run(Operation::CreateUnnamed { parent: ROOT, permissions: 0o600, umask: 0 });
    let Ok(Outcome::Attributes(made)) = made else { panic!("{made:?}") };
    let inode = made.inode;
    [TARGET, SOURCE, TARGET].into_iter().for_each(|owner| cluster.migrate(inode, owner));
    cluster.run(Operation::LinkUnnamed { inode, parent: ROOT, name: "file".into() }).unwrap();
    cluster.at(SOURCE).release_orphans(1, &[]);
    cluster.at(TARGET).release_orphans(1, &[]);
    unlink(&mut cluster);
    for (end, exists) in [(2, true), (3, false)] {
        cluster.at(TARGET).release_orphans(end, &[]);
        assert_eq!(cluster.exists(inode), exists);
    }
}

#[test]
fn a_frozen_orphan_is_freed_only_by_its_owner_after_the_decision() {
    for (sessions, commits) in [(1, false), (1, true), (2, false), (2, true)] {
        let mut cluster = with_sessions(sessions);
        let inode = orphan(&mut cluster);
        let batch = cluster.freeze(&[inode], TARGET).unwrap();
        cluster.import(&batch);
        cluster.close(inode);
        assert!(cluster.exists(inode));
        cluster.decide(batch, commits);
        cluster.close(inode);
        cluster.at(SOURCE).release_orphans(u64::MAX, &[]);
        assert_eq!(cluster.objects(), 1);
    }
}
