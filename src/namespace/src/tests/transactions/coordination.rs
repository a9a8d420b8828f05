//! Conditional changes and ephemeral files, within a ministry and across several.

use std::collections::BTreeSet;

use ministry_types::FileKind::{Directory, Regular};
use ministry_types::coordination::{Coordination, SEQUENCE_XATTR, Version};
use ministry_types::operations::{Answer, Operation, Outcome, Query, RenameMode, WriteAt};
use ministry_types::{
    Caller, ChangeStamp, ClientId, Epoch, FsError, InodeId, SessionId, Timestamp,
};
use proptest::prelude::*;

use super::cluster::{Cluster, MINISTRIES, rename_as};
use crate::tests::world::{ROOT, SESSION, World, create, user};
use crate::{Command, UnloggedResult, WriteCommand};

fn version(cluster: &Cluster, inode: InodeId) -> Version {
    Version::of(&cluster.of(inode).stat(inode))
}

fn write_if(expected: Version, text: &str) -> Operation {
    Operation::Coordination(Coordination::WriteIf { expected, data: text.to_owned().into() })
}

fn switch(directory: InodeId, is_on: bool) -> Operation {
    Operation::Coordination(Coordination::SetEphemeral { directory, is_on })
}

fn make_locks(cluster: &mut Cluster) -> InodeId {
    let locks = cluster.make(ROOT, "locks", Directory);
    cluster.run(switch(locks, true)).unwrap();
    locks
}

fn place(cluster: &mut Cluster, inode: InodeId, ministry: usize) {
    if cluster.owner(inode) != MINISTRIES[ministry] {
        cluster.migrate(inode, MINISTRIES[ministry]);
    }
}

fn expired(cluster: &Cluster) -> Vec<InodeId> {
    let of = |world: &World| world.rules.expired_files(&world.kv, &[], 9).unwrap().files;
    cluster.worlds.values().flat_map(of).map(|(.., inode)| inode).collect()
}

#[test]
fn only_the_present_version_of_a_named_file_matches() {
    for ministry in [0, 1] {
        let mut cluster = Cluster::new();
        let [old, new] = ["old", "new"].map(|name| cluster.make(ROOT, name, Regular));
        let replace = |expected| {
            let (from, to) = ((ROOT, "new".into()), (ROOT, "old".into()));
            Operation::Coordination(Coordination::RenameIf { from, to, expected })
        };
        let first = version(&cluster, old);
        place(&mut cluster, old, ministry);
        assert_eq!(cluster.run(write_if(first, &"x".repeat(4097))), Err(FsError::FileTooLarge));
        cluster.run(write_if(first, "long")).unwrap();
        cluster.run(write_if(version(&cluster, old), "a")).unwrap();
        for stale in [write_if(first, "b"), replace(first), replace(version(&cluster, new))] {
            assert_eq!(cluster.run(stale), Ok(Outcome::Mismatch));
        }
        assert_eq!(cluster.of(old).content(old), Some("a".into()));
        let valid = replace(version(&cluster, old));
        assert_eq!(cluster.run_as(&user(7, 7, &[]), valid.clone()), Err(FsError::PermissionDenied));
        assert_eq!(cluster.run(valid), Ok(Outcome::Renamed { displaced: Some(old), orphan: true }));
        assert_eq!(cluster.find(ROOT, "old"), Some(new));
        assert_eq!(cluster.run(write_if(version(&cluster, old), "c")), Ok(Outcome::Mismatch));
    }
}

#[test]
fn a_write_changes_the_version_even_if_a_rename_hides_its_ctime() {
    let mut world = World::new();
    let inode = world.file(ROOT, "a");
    let operation = &Operation::WriteInline { inode, at: WriteAt::End, data: "x".into() };
    let (caller, stamp) = (&Caller::root(), ChangeStamp { time: Timestamp(0), epoch: world.epoch });
    let write =
        WriteCommand { caller, stamp, now: stamp.time, session: SESSION, number: None, operation };
    let written = world.rules.write_unlogged(&world.kv, &write, None);
    let Ok(UnloggedResult::Written { unlogged, .. }) = written else { panic!("{written:?}") };
    world.root(rename_as((ROOT, "a"), (ROOT, "b"), RenameMode::Replace)).unwrap();
    let before = world.stat(inode);
    world.must(&Command::Settle { epoch: world.epoch, unlogged: vec![unlogged], then: None });
    assert_eq!(world.stat(inode).ctime, before.ctime);
    assert_eq!(world.root(write_if(Version::of(&before), "y")), Ok(Outcome::Mismatch));
    let valid = write_if(Version::of(&world.stat(inode)), "y");
    assert_eq!(world.change(&user(7, 7, &[]), valid), Err(FsError::PermissionDenied));
}

#[test]
fn an_ephemeral_file_keeps_its_name_until_its_client_has_no_session() {
    for (of_directory, of_file) in [(0, 0), (1, 1), (1, 0), (0, 2)] {
        let mut cluster = Cluster::new();
        let locks = make_locks(&mut cluster);
        let (file, other) = (cluster.make(locks, "a", Regular), cluster.make(ROOT, "b", Regular));
        let aborted = cluster.freeze(&[locks], MINISTRIES[2]).unwrap();
        cluster.import(&aborted);
        cluster.decide(aborted, false);
        place(&mut cluster, locks, of_directory);
        place(&mut cluster, file, of_file);
        for refused in [
            create(locks, "c", Directory, 0o755),
            rename_as((locks, "a"), (ROOT, "c"), RenameMode::Replace),
            rename_as((ROOT, "b"), (locks, "a"), RenameMode::Replace),
            Operation::Link { inode: file, parent: ROOT, name: "c".into() },
            Operation::Link { inode: other, parent: locks, name: "c".into() },
        ] {
            assert_eq!(cluster.run(refused), Err(FsError::NotPermitted));
        }
        assert_eq!(cluster.run(switch(locks, false)), Err(FsError::NotEmpty));
        assert_eq!(
            cluster.run_as(&user(7, 7, &[]), switch(locks, false)),
            Err(FsError::NotPermitted)
        );
        let owning = |cluster: &Cluster| {
            Vec::from_iter(
                cluster.worlds.values().map(|of| of.rules.has_ephemerals(&of.kv, SESSION).unwrap()),
            )
        };
        assert_eq!(owning(&cluster), [0, 1, 2].map(|ministry| ministry == of_directory));
        let expire =
            Operation::Coordination(Coordination::Expire { parent: locks, name: "a".into() });
        assert_eq!(
            (cluster.run(expire.clone()), expired(&cluster)),
            (Ok(Outcome::Mismatch), vec![])
        );

        // Neither another run of the client nor another client with a similar session keeps it.
        let (world, epoch, mut similar) = (cluster.at(MINISTRIES[of_directory]), Epoch(1), SESSION);
        similar.0[12] += 1;
        world.open_session(SessionId([2; 16]));
        world.must(&Command::OpenSession { epoch, session: similar, client: ClientId([6; 16]) });
        world.must(&Command::EndSession { epoch, session: SESSION });
        assert_eq!(expired(&cluster), [file]);
        assert_eq!(cluster.run(expire), Ok(Outcome::Unlinked { inode: file, orphan: true }));
        cluster.at(MINISTRIES[of_directory]).open_session(SESSION);
        assert_eq!(owning(&cluster), [false; 3]);
        assert!(cluster.is_idle());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// The clock of these tests stays far below the first token.
    #[test]
    fn a_token_never_repeats(steps in prop::collection::vec(0..5usize, 1..24)) {
        let mut cluster = Cluster::new();
        let mut locks = make_locks(&mut cluster);
        let (mut tokens, mut last) = (BTreeSet::new(), 0);
        for step in steps {
            match step {
                3 => {
                    cluster.run(switch(locks, false)).unwrap();
                    cluster.run(switch(locks, true)).unwrap();
                }
                4 => {
                    // Only clocks order the tokens of different directories in different ministries.
                    last = if cluster.owner(locks) == cluster.owner(ROOT) { last } else { 0 };
                    cluster.run(Operation::RemoveDirectory { parent: ROOT, name: "locks".into() }).unwrap();
                    locks = make_locks(&mut cluster);
                }
                ministry => place(&mut cluster, locks, ministry),
            }
            let inode = cluster.make(locks, "leader", Regular);
            let query = Query::GetXattr { inode, name: SEQUENCE_XATTR.into() };
            let answer = cluster.of(inode).query(&user(7, 7, &[]), &query);
            let Ok(Answer::Value(text)) = answer else { panic!("{answer:?}") };
            let token: u64 = str::from_utf8(&text).unwrap().parse().unwrap();
            prop_assert!(tokens.insert(token) && token > last, "{token} after {last} in {tokens:?}");
            last = token;
            cluster.run(Operation::Unlink { parent: locks, name: "leader".into() }).unwrap();
        }
    }
}
