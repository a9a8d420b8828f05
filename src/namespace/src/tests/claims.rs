//! The claims of sessions.

use ministry_types::SessionId;
use ministry_types::format::FeatureLevel;

use super::world::{ROOT, SESSION, World};
use crate::{Claim, Command, CommandReply};

#[test]
fn claims_begin_with_their_level_and_end_with_their_session() {
    let (mut world, later) = (World::new(), SessionId([2; 16]));
    let (claims, epoch) = (|world: &World| world.rules.claims(&world.kv).unwrap(), world.epoch);
    world.directory(ROOT, "old");
    assert_eq!(claims(&world), []);

    world.must(&Command::SetLevel { epoch, level: FeatureLevel(2) });
    world.open_session(later);
    let directory = world.directory(ROOT, "new");
    let files = Claim::file(world.file(directory, "file"));
    world.mode(ROOT, 0o700);
    let expected = [Claim::Directory(directory), files, Claim::All];
    assert_eq!(claims(&world), expected.map(|claim| (SESSION, claim)));

    let update = |session, add, remove| Command::Claims { epoch, session, add, remove };
    world.must(&update(later, vec![files.span()], vec![]));
    world.must(&update(later, vec![files], vec![files.span()]));
    world.must(&Command::EndSession { epoch, session: SESSION });
    assert_eq!(world.apply(&update(SESSION, vec![files], vec![])), CommandReply::UnknownSession);
    assert_eq!(claims(&world), [(later, files)]);
}
