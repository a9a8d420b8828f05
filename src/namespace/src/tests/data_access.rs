//! Capabilities for files that do not exist yet.

use ministry_types::capabilities::DataAccess;
use ministry_types::grants::Grant;
use ministry_types::operations::{Operation, Outcome};
use ministry_types::{ClientId, FsError, InodeId};

use super::world::{ROOT, SESSION, World};
use crate::{Command, announcement};

#[test]
fn only_the_client_that_has_announced_a_staged_file_may_write_it() {
    let mut world = World::new();
    let reserved = world.root(Operation::ReserveNumbers { inode: ROOT });
    let Ok(Outcome::Numbers { first, .. }) = reserved else { panic!("{reserved:?}") };
    let (epoch, steps) = (world.epoch, vec![announcement(first, world.time)]);
    world.apply(&Command::Journal { epoch, session: SESSION, slot: 1, sequence: 1, steps });
    let access = |client, read_only, inode| {
        let (caller, grant) =
            ((ClientId([client; 16]), Some(SESSION)), Grant { read_only, ..Grant::default() });
        world.rules.data_access(&world.kv, caller, &grant, inode, None).unwrap()
    };
    assert_eq!(access(5, false, first), Ok(DataAccess::Write));
    assert_eq!(access(6, false, first), Err(FsError::Stale), "the session of another client");
    assert_eq!(access(5, true, first), Err(FsError::Stale), "the grant has changed");
    assert_eq!(access(5, false, InodeId(first.0 + 1)), Err(FsError::Stale), "only reserved");
    assert_eq!(access(5, false, ROOT), Err(FsError::PermissionDenied), "a directory");
}
