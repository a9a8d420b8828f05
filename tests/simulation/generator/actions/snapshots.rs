//! Takes, reads, compares, restores and deletes snapshots. Each must equal a copy of the model until its end.

use std::collections::BTreeSet;
use std::rc::Rc;

use ministry_client::{OpenFlags, Snapshot};
use ministry_mirror::{ClusterTree, Restore, SnapshotTree, Tally};
use ministry_types::limits::YOUNG_FILE_BYTES_MAX;
use ministry_types::retention::RetentionChange;
use ministry_types::{FsError, InodeId};

use super::{cluster, data, names};
use crate::generator::model::{Model, Verdict};
use crate::generator::stage::{Actor, Stage};
use crate::generator::survey::{self, Survey};
use crate::trace;

const SNAPSHOTS_MAX: usize = 5;

#[derive(Clone)]
pub struct Taken {
    row: Snapshot,
    model: Rc<Model>,
    /// No removed tree was being taken apart.
    is_settled: bool,
}

impl Taken {
    pub fn root(&self) -> InodeId {
        self.row.volume.root()
    }

    fn compare(&self, stage: &Stage<'_>, found: &Survey, with_ephemerals: bool) -> Option<()> {
        let difference =
            survey::difference(found, &survey::expected(&self.model, self.root(), with_ephemerals));
        stage.require(
            difference.is_none(),
            format_args!("in snapshot {}, {difference:?}", self.row.id),
        )
    }
}

fn make_room(stage: &mut Stage<'_>) -> Option<()> {
    if stage.snapshots.len() == SNAPSHOTS_MAX { delete(stage) } else { Some(()) }
}

pub fn take(stage: &mut Stage<'_>) -> Option<()> {
    make_room(stage)?;
    let any = stage.choose(stage.model.volumes.keys().copied().collect())?;
    let root = stage.one_of([stage.model.top, any]);
    take_of(stage, root)
}

pub fn take_of_top(stage: &mut Stage<'_>) -> Option<()> {
    make_room(stage)?;
    take_of(stage, stage.model.top)
}

fn take_of(stage: &mut Stage<'_>, root: InodeId) -> Option<()> {
    let row = stage.operate(|operator| async move { operator.take_snapshot(root).await })?;
    trace::note(format_args!("{}: {row:?}", stage.action));
    stage.snapshots.push(Taken {
        row,
        model: Rc::new(stage.model.clone()),
        is_settled: stage.detached.is_empty(),
    });
    Some(())
}

/// Cuts a file on the storage nodes right after a snapshot, beside a bad node or a loss of power.
pub fn cut(stage: &mut Stage<'_>) -> Option<()> {
    let file = data::draw_file(stage, stage.current, OpenFlags::READ_WRITE)?;
    while stage.model[file.inode].content.len() <= YOUNG_FILE_BYTES_MAX {
        data::write_to(stage, file.clone())?;
    }
    take(stage)?;
    let within = stage.below(stage.model[file.inode].content.len());
    let (size, delay) = (stage.one_of([0, 0, within]), stage.below(60) as u64);
    if stage.one_in(2) {
        let _if_it_finds_a_harm = cluster::bad_node(stage);
    }
    if stage.is_harmed {
        data::resize_to(stage, file, size)?;
    } else {
        cluster::blackout_during(stage, delay, |stage| data::resize_to(stage, file, size))?;
    }
    let taken = stage.snapshots.last()?.clone();
    verify(stage, Actor::OPERATOR, &taken)
}

/// A reader holds a snapshot, and may never release it. That does not keep an operator from deleting it.
pub fn hold(stage: &mut Stage<'_>) -> Option<()> {
    let (row, holder) = (draw(stage)?.row, 1 + stage.below(1 << 30) as u64);
    let holds = |stage: &mut Stage<'_>| {
        let mut retention =
            stage.operate(|operator| async move { operator.retention(None).await })?;
        retention.trash_bounds.clear();
        Some(retention)
    };
    let (id, held) = (row.id, row.clone());
    stage.must(
        Actor::OPERATOR,
        |client, _| async move { client.view_of(held).hold(holder).await },
    )?;
    let during = holds(stage)?;
    let (mut released, tables) = (during.clone(), (&Default::default(), &Default::default()));
    released.apply(RetentionChange::Release(id, holder), tables, row.time).ok()?;
    stage.require(during != released, "a hold is not recorded")?;
    if stage.one_in(2) {
        return Some(());
    }
    stage.must(
        Actor::OPERATOR,
        |client, _| async move { client.view_of(row).release(holder).await },
    )?;
    let after = holds(stage)?;
    stage.same("the holds after a release", after, released)
}

fn draw(stage: &mut Stage<'_>) -> Option<Taken> {
    stage.choose(stage.snapshots.clone())
}

/// A limited mount reads only the snapshots of its volume, and of nested ones.
pub fn read(stage: &mut Stage<'_>) -> Option<()> {
    let (taken, who) = (draw(stage)?, Actor::root_at(stage.any_mount()));
    if !stage.visible(who).contains(&taken.root()) {
        let (row, own) = (taken.row, stage.root(who));
        let verdict = Verdict::when(true, FsError::PermissionDenied);
        return stage.ask(who, verdict, |client, me| async move {
            client.view_of(row).getattr(&me, own).await.map(drop)
        });
    }
    let is_squashed = stage.mounts[who.mount].grant.ids.is_limited();
    verify(stage, if is_squashed { Actor::OPERATOR } else { who }, &taken)
}

pub fn verify_all(stage: &mut Stage<'_>) -> Option<()> {
    stage.snapshots.clone().iter().try_for_each(|taken| verify(stage, Actor::OPERATOR, taken))
}

fn verify(stage: &mut Stage<'_>, who: Actor, taken: &Taken) -> Option<()> {
    let (root, name) = (taken.root(), taken.row.name.clone());
    let found = stage.must(who, |client, _| async move {
        survey::read_snapshot(client.snapshot(root, &name).await?).await
    })?;
    taken.compare(stage, &found, true)
}

/// Returns the paths of the names that only the first model has.
fn only_in(one: &Model, other: &Model, root: InodeId) -> BTreeSet<String> {
    let names =
        one.below(root).into_iter().filter(|(place, inode)| other.at(*place) != Some(*inode));
    names.map(|(place, _)| one.path_of(root, place)).collect()
}

pub fn diff(stage: &mut Stage<'_>) -> Option<()> {
    let old = draw(stage).filter(|of| of.is_settled)?;
    let new =
        draw(stage).filter(|of| of.is_settled && of.root() == old.root() && of.row.id > old.row.id);
    names::await_removals(stage)?;
    let (row, later, root) = (old.row.clone(), new.as_ref().map(|of| of.row.id), old.root());
    let changes = stage.must(Actor::OPERATOR, |client, me| async move {
        let (mut diff, mut all) = (client.view_of(row).diff(later), Vec::new());
        while let Some(page) = diff.next_changes(&me).await? {
            all.extend(page);
        }
        Ok(all)
    })?;
    let (old, new) = (&*old.model, new.as_ref().map_or(&stage.model, |of| &of.model));
    let text = |path: &Vec<u8>| format!("/{}", path.escape_ascii());
    stage.same(
        "what was added",
        changes.iter().flat_map(|of| &of.added).map(text).collect(),
        only_in(new, old, root),
    )?;
    stage.same(
        "what was removed",
        changes.iter().flat_map(|of| &of.removed).map(text).collect(),
        only_in(old, new, root),
    )?;
    let told = BTreeSet::from_iter(changes.iter().flat_map(|of| &of.before).map(|of| of.inode));
    let differs = |inode: InodeId| {
        (&old[inode].content, old[inode].mode) != (&new[inode].content, new[inode].mode)
    };
    stage.same(
        "an untold change",
        old.tree(root).into_iter().find(|inode| differs(*inode) && !told.contains(inode)),
        None,
    )
}

/// Restores a snapshot to `/restored`, over what the last one has left there.
pub fn restore(stage: &mut Stage<'_>) -> Option<()> {
    let taken = draw(stage)?;
    let row = taken.row.clone();
    let found = stage.must(Actor::root_at(0), |client, me| async move {
        let (target, tally) = (
            ClusterTree::new(client.clone(), me.clone(), "", "/".as_ref()).await.unwrap(),
            Tally::default(),
        );
        let source =
            SnapshotTree::new(client.view_of(row), me, "".as_ref(), &target).await.unwrap();
        let failure = Restore::new(&source, &target, &tally)
            .run("".as_ref(), "restored".as_ref())
            .await
            .err();
        failure.iter().chain(&tally.take().problems).for_each(trace::breach);
        survey::read(client, "/restored".to_owned()).await
    })?;
    taken.compare(stage, &found, false)
}

/// A file that is open across the deletion must not show later bytes.
pub fn delete(stage: &mut Stage<'_>) -> Option<()> {
    let taken = draw(stage)?;
    verify(stage, Actor::OPERATOR, &taken)?;
    let large = taken
        .model
        .tree(taken.root())
        .into_iter()
        .find(|inode| taken.model[*inode].content.len() > 100_000);
    let (id, client) = (taken.row.id, stage.mounts[Actor::OPERATOR.mount].client.clone()?);
    let view = client.view_of(taken.row);
    trace::note(format_args!("{}: deletes snapshot {id}", stage.action));
    stage.snapshots.retain(|of| of.row.id != id);
    let after = stage.operate(|operator| async move {
        let file =
            view.open(&crate::clients::me(), large.unwrap_or(view.root()), OpenFlags::READ).await;
        operator.delete_snapshot(id).await;
        match file {
            Ok(file) => file.read(0, 1).await.err(),
            Err(_) => view.getattr(&crate::clients::me(), view.root()).await.err(),
        }
    })?;
    stage.same("the answer of a deleted snapshot", after, Some(FsError::Stale))
}

/// Pauses in between, so that the others are read after the pruning too.
pub fn delete_all(stage: &mut Stage<'_>) -> Option<()> {
    while !stage.snapshots.is_empty() {
        delete(stage)?;
        stage.pass(700)?;
    }
    Some(())
}
