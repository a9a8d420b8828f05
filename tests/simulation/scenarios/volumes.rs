//! A tree becomes a volume and is dissolved again and again, while programs move names in it and
//! across its border, ministers and the president fail, and a part migrates.
//!
//! `ministryctl check` runs after each change, and [`crate::fsck`] compares all labels at the end.

use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, NewObject};
use ministry_types::operations::RenameMode::Replace;
use ministry_types::volumes::{LabelFailure, VolumeId};
use ministry_types::{FsError, InodeId};
use ministry_wire::volumes::VolumeRequest;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::programs::{
    RECOVERS, Signal, call, change_volumes, create_volume, kill_nodes, mkdir, operate, president,
    recover, start_with,
};
use super::upheaval::{self, Stage};
use crate::clients::me;
use crate::run::Run;
use crate::{checker, trace};

const DEPTH: usize = 4;

#[derive(Clone, Copy)]
struct Tree {
    /// Each is in the one before.
    levels: [InodeId; DEPTH],
    /// A volume in the last level.
    nested: InodeId,
    outside: InodeId,
    /// Has names in the first and the last level.
    file: InodeId,
}

pub fn play(run: &mut Run) -> bool {
    let Some(tree) = run.come_up().then(|| call(run, plant)).flatten() else { return false };
    let is_over = Signal::default();
    create_volume(run, tree.nested);
    for cache in [Caching::Full, Caching::None] {
        let (is_over, seed) = (is_over.clone(), run.draw(0..u64::MAX));
        start_with(run, "mover", cache, move |client| move_around(client, tree, seed, is_over));
    }
    alternate(run, tree.levels[0], is_over.clone());
    let has_passed = upheaval::pass_with(run, tree.levels[1], |run, stage| {
        run.until("labelling begins", RECOVERS, |run| run.routing().volumes.is_labelling())
            && (stage != Stage::Merge || kill_president(run))
    });
    is_over.set();
    has_passed
        && run.until("the programs end", RECOVERS, |run| run.shared.working() == 0)
        && recover(run)
        && link_out(run, tree)
}

async fn plant(client: Client) -> Result<Tree, FsError> {
    let (mut levels, mut last) = ([InodeId::ROOT; DEPTH], InodeId::ROOT);
    for level in &mut levels {
        last = mkdir(&client, last, "level").await?;
        *level = last;
    }
    let file = client.put(&me(), last, b"file", 0o644, Bytes::new()).await?.inode;
    client.link(&me(), file, levels[0], b"link").await?;
    let nested = mkdir(&client, last, "nested").await?;
    Ok(Tree { levels, nested, outside: mkdir(&client, InodeId::ROOT, "outside").await?, file })
}

fn kill_president(run: &mut Run) -> bool {
    let pause = run.draw(0..50);
    run.steps(pause) && president(run).is_none_or(|node| kill_nodes(run, node..node + 1))
}

/// Ends with a volume.
fn alternate(run: &mut Run, top: InodeId, is_over: Signal) {
    let shared = run.shared.clone();
    shared.works(true);
    operate(run, move |operator| async move {
        for creates in [true, false].into_iter().cycle() {
            let request = match creates {
                true => VolumeRequest::Create(top, "/level".to_owned()),
                false => VolumeRequest::Remove(VolumeId(top)),
            };
            let table = operator.change_volumes(request).await;
            let damage = checker::check(&operator, &shared).await.damage;
            if table.is_ready(VolumeId(top)) != creates || !damage.is_empty() {
                trace::breach(format_args!("{table:?} with {damage:?}"));
            }
            if creates && is_over.is_set() {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
        shared.works(false);
    });
}

/// Moves a directory between all places, and files from it to a new directory. Neither may be lost.
async fn move_around(
    client: Client,
    tree: Tree,
    seed: u64,
    is_over: Signal,
) -> Result<Client, FsError> {
    let (mut rng, name, caller) = (SmallRng::seed_from_u64(seed), seed.to_string(), me());
    let places = [&tree.levels[..], &[tree.outside; 2]].concat();
    let (mut parent, wanderer) = (places[0], mkdir(&client, places[0], &name).await?);
    let has_moved = |result| match result {
        Err(FsError::CrossMinistry) => Ok(false),
        other => other.map(|()| true),
    };
    while !is_over.is_set() {
        let [next, place] = [(); 2].map(|()| places[rng.random_range(0..places.len())]);
        if has_moved(
            client
                .rename(&caller, (parent, name.as_bytes()), (next, name.as_bytes()), Replace)
                .await,
        )? {
            parent = next;
        }
        let new = format!("{name}-{}", trace::tick());
        let (from, to) =
            (mkdir(&client, wanderer, &new).await?, mkdir(&client, place, &new).await?);
        client.create(&caller, from, b"file", NewObject::file(0o644)).await?;
        let is_there =
            has_moved(client.rename(&caller, (from, b"file"), (to, b"file"), Replace).await)?;
        sleep(Duration::from_millis(rng.random_range(1..80))).await;
        client.fsync_directory(from).await?;
        client.lookup(&caller, if is_there { to } else { from }, b"file").await?;
    }
    Ok(client)
}

/// A name outside undoes the labelling. A volume whose root is removed leaves the table.
fn link_out(run: &mut Run, Tree { levels, file, .. }: Tree) -> bool {
    change_volumes(run, VolumeRequest::Create(levels[1], "/level/level".to_owned()));
    let table = &run.routing().volumes;
    if table.failure.map(|of| of.1) != Some(LabelFailure::HardLink { file, directory: levels[0] }) {
        trace::breach(format_args!("a hard link leaves the tree, but the table is {table:?}"));
    }
    let remove = move |client: Client| async move {
        client.rmdir(&me(), levels[DEPTH - 1], b"nested").await
    };
    recover(run)
        && call(run, remove).is_some()
        && run.until("only the top volume is left", RECOVERS, |run| {
            run.routing().volumes.iter().len() == 2
        })
        && recover(run)
}
