//! Two stashes and a direct writer, with edits, crashes and lost replies between any two calls.

mod tree;
mod world;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ministry_types::Timestamp;
use parking_lot::Mutex;
use rand::prelude::*;

use super::decide::synced_mode;
use super::names::{conflict_copy, conflict_origin};
use super::{Excludes, Options, Stash};
use crate::tally::Tally;
use tree::MemoryTree;
use world::{CLUSTER, World};

fn stash(world: &Arc<Mutex<World>>, number: usize) -> Stash {
    let options = Options {
        id: number as u64,
        host: "host".into(),
        clock: || Timestamp(0),
        pull_only: false,
        excludes: Excludes::default(),
        checksum: false,
        keep: Duration::MAX,
        keep_bytes: u64::MAX,
        max_delete: Some(u64::MAX),
        has_held_removals: false,
    };
    let [local, cluster] =
        [number, CLUSTER].map(|disk| Arc::new(MemoryTree::new(world, number, disk)));
    Stash {
        unwatched: local.clone(),
        local,
        cluster: Some(cluster),
        options,
        tally: Tally::default(),
    }
}

fn disturb(world: &mut World) {
    world.return_borrowed();
    for _ in 0..world.rng.random_range(0..10) {
        let (disk, path) = (world.rng.random_range(0..3), world.any_path());
        world.edit(disk, &path);
    }
    world.rates =
        [[0.0, 0.01, 0.03], [0.0, 0.002, 0.005]].map(|of| *of.choose(&mut world.rng).unwrap());
    world.denied =
        world.rng.random_bool(0.2).then(|| (world.rng.random_range(0..3), world.any_path()));
    world.is_dead = [false; 2];
    world.trace.push(format!("round, with {:?} denied", world.denied));
}

/// Only removals that the user undoes, and many crashes.
fn undo(world: &mut World) {
    world.return_borrowed();
    for disk in 0..3 {
        let path = world.any_path();
        world.apply("borrow", disk, &path);
    }
    (world.rates, world.is_dead) = ([0.0, 0.01], [false; 2]);
}

async fn history(world: &Arc<Mutex<World>>, disturb: fn(&mut World)) -> Result<(), String> {
    let stashes = [0, 1].map(|number| stash(world, number));
    for path in ["a", "b/a", "b/b", "c/a/a", "c/b"] {
        world.lock().apply("write", CLUSTER, path.as_ref());
    }
    for stash in &stashes {
        stash.sync().await.unwrap();
    }
    // In a long history, users overwrite most versions before a loss shows.
    let rounds = world.lock().rng.random_range(1..6);
    for _ in 0..rounds {
        disturb(&mut world.lock());
        let chosen = [0..1, 1..2, 0..2].choose(&mut world.lock().rng).unwrap().clone();
        let results = futures::future::join_all(stashes[chosen].iter().map(Stash::sync)).await;
        if let Some(error) =
            results.into_iter().filter_map(Result::err).find(|error| !error.is_outage())
        {
            return Err(error.to_string());
        }
    }
    {
        let world = &mut *world.lock();
        (world.rates, world.denied, world.is_dead) = ([0.0; 2], None, [false; 2]);
        world.return_borrowed();
        world.trace.push("quiet".into());
    }
    let mut last = Vec::new();
    for stash in stashes.iter().cycle().take(8) {
        last.push(stash.sync().await.map_err(|error| error.to_string())?);
    }
    if last[6..]
        .iter()
        .any(|of| (of.updated, of.removed, of.renamed, of.failed.count()) != ([0; 2], [0; 2], 0, 0))
    {
        return Err(format!("it does not come to rest: {:?}", &last[6..]));
    }
    judge(&world.lock())
}

fn judge(world: &World) -> Result<(), String> {
    let [one, two, cluster] = world.disks.each_ref().map(|disk| {
        Vec::from_iter(
            disk.visible()
                .into_iter()
                .map(|(path, text)| (synced_mode(&disk.stat(&path).unwrap()), path, text)),
        )
    });
    let found = BTreeSet::from_iter(cluster.iter().filter_map(|of| of.2.clone()));
    let is_whole = |text: &String| text.starts_with('v') && !text.contains('\0');
    if one != cluster || two != cluster {
        Err(format!("the trees differ:\n{one:?}\n{two:?}\n{cluster:?}"))
    } else if world.disks[CLUSTER].names.len() != cluster.len() + 1 {
        Err(format!("temporary names stay: {:?}", world.disks[CLUSTER].names))
    } else if !world.live.is_subset(&found) || !found.iter().all(is_whole) {
        Err(format!("{:?} are lost, or one is damaged: {cluster:?}", &world.live - &found))
    } else {
        Ok(())
    }
}

#[tokio::test]
async fn no_version_is_lost_and_the_trees_end_equal() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    for seed in
        (number("MINISTRY_FIRST_SEED", 0)..).take(number("MINISTRY_STASH_SEEDS", 200) as usize)
    {
        let world = Arc::new(Mutex::new(World::new(seed)));
        if let Err(why) = history(&world, if seed % 4 == 0 { undo } else { disturb }).await {
            println!("{}", world.lock().trace.join("\n"));
            panic!(
                "{why}\nagain: MINISTRY_FIRST_SEED={seed} MINISTRY_STASH_SEEDS=1 tests/run unit no_version_is_lost"
            );
        }
    }
}

#[tokio::test]
async fn one_writer_gets_no_conflict_however_its_syncs_are_interrupted() {
    for seed in 0..20 {
        let world = Arc::new(Mutex::new(World::new(seed)));
        let (stash, writer) = (stash(&world, 0), if seed % 2 == 0 { 0 } else { CLUSTER });
        for faults in [0.01; 8].into_iter().chain([0.0]) {
            {
                let world = &mut *world.lock();
                (world.rates, world.is_dead) = ([0.0, faults], [false; 2]);
                world.apply("save", writer, "a".as_ref());
                world.apply("write", writer, "b/c".as_ref());
            }
            assert!(stash.sync().await.is_ok() || faults > 0.0);
        }
        let [local, _, cluster] = world.lock().disks.each_ref().map(|disk| disk.visible());
        assert!(local == cluster && local.len() == 3, "seed {seed}: {local:?} {cluster:?}");
    }
}

#[test]
fn a_conflict_copy_keeps_its_extension_and_fits_into_a_name() {
    let copy =
        |path: &str, number| conflict_copy(path.as_ref(), "pc.example\n", "2027-01-31", number);
    assert_eq!(copy("a/report.odt", 1), Path::new("a/report.conflict-pc-2027-01-31.odt"));
    assert_eq!(copy(".profile", 2), Path::new(".profile.conflict-pc-2027-01-31-2"));
    let long = copy(&("ä".repeat(125) + ".tex1"), 1);
    assert!(conflict_origin(&long).is_some() && long.to_str().unwrap().len() == 254);
    assert_eq!(conflict_origin("notes.conflict-of-interest.txt".as_ref()), None);
    assert_eq!(conflict_origin(&copy("a/b.tar.gz", 2)), Some("a/b.tar.gz".into()));
}
