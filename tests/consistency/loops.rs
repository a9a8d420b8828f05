//! Two mounts move two directories into each other at the same moment. Neither kernel sees the loop.

use std::fs;
use std::sync::Barrier;

use ministry_tests::migrator::Migrator;
use ministry_tests::{Cluster, Program};

const MOVES: [(&str, &str); 2] = [("left/a", "right/b/x/y/a"), ("right/b", "left/a/x/y/b")];

#[test]
fn directories_that_migrate_are_never_moved_into_each_other() {
    let mut cluster = Cluster::light(2);
    Program::script("mkdir -p {left/a,right/b}/x/y").dir(cluster.mount(0)).ok();
    let list = Program::script(r"find left right -printf '%p %i %n\n'");
    let before = list.clone().dir(cluster.mount(0)).ok();
    let rename = |mount, from, to| {
        let top = cluster.mount(mount);
        fs::rename(top.join(from), top.join(to)).map_err(|error| error.raw_os_error().unwrap())
    };
    let (start, mut refused) = (Barrier::new(2), 0);
    let race = |mount: usize| {
        start.wait();
        rename(mount, MOVES[mount].0, MOVES[mount].1)
    };
    let migrator = Migrator::start(&cluster, &["left", "right"], 1);
    migrator.repeat(|| {
        let results = std::thread::scope(|scope| {
            let other = scope.spawn(|| race(1));
            [race(0), other.join().unwrap()]
        });
        // A late loser does not find its target any more.
        let winner = match results {
            [Ok(()), Err(libc::EINVAL | libc::ENOENT)] => 0,
            [Err(libc::EINVAL | libc::ENOENT), Ok(())] => 1,
            _ => panic!("exactly one move must succeed: {results:?}"),
        };
        refused += usize::from(results.contains(&Err(libc::EINVAL)));
        rename(winner, MOVES[winner].1, MOVES[winner].0).unwrap();
    });
    migrator.finish();
    println!("{refused} loops were refused; {} transactions", cluster.transactions());
    assert!(refused > 0 && cluster.transactions() > 0);
    assert_eq!(list.dir(cluster.mount(1)).ok(), before);
    cluster.assert_all_run();
}
