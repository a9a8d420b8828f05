//! Lists, restores, purges and evicts removed names.

use std::collections::BTreeSet;

use ministry_client::{TrashEntry, TrashEvent, TrashFilter};
use ministry_types::retention::RetentionChange;
use ministry_types::volumes::VolumeId;
use ministry_types::{FsError, InodeId};

use super::{data, names};
use crate::generator::model::{Object, Removed, SEARCH, Verdict};
use crate::generator::stage::{Actor, Stage};
use crate::trace;

#[derive(Debug, Clone, Copy)]
enum Call {
    List,
    Restore,
    Purge,
}

#[derive(Debug, Default)]
struct Report {
    done: Vec<TrashEntry>,
    failed: Vec<(Vec<u8>, FsError)>,
}

fn call(stage: &mut Stage<'_>, who: Actor, call: Call, path: &str, of: InodeId) -> Option<Report> {
    let mut filter = TrashFilter::new(path);
    filter.inode = Some(of);
    let report =
        stage.change(who, (call, path, of), Verdict::default(), |client, me| async move {
            let mut report = Report::default();
            let note = &mut |event| match event {
                TrashEvent::Done(entry) => report.done.push(entry),
                TrashEvent::Failed(path, error) => report.failed.push((path, error)),
                _ => {}
            };
            match call {
                Call::List => client.list_trash(&me, &filter, note).await?,
                Call::Restore => client.restore_trash(&me, &filter, None, note).await?,
                Call::Purge => client.purge_trash(&me, &filter, note).await?,
            }
            Ok(report)
        })?;
    for entry in &report.done {
        trace::note(format_args!(
            "{call:?}: inode {} at {}",
            entry.inode,
            entry.path.escape_ascii()
        ));
    }
    Some(report)
}

/// Makes a call that must report each removed name below a directory once. Returns these.
fn sweep(stage: &mut Stage<'_>, who: Actor, what: Call, top: InodeId) -> Option<Vec<Removed>> {
    let path = stage.model.path(stage.root(who), top);
    let Report { mut done, failed } = call(stage, who, what, &path, top)?;
    let names = stage.model.trash_below(top, &path);
    for (path, name) in &names {
        let expected = (path.as_bytes(), name.inode, name.uid);
        // A purge lets the directories expire that were kept only for their paths.
        let is_needed = match what {
            Call::Purge => !name.is_due,
            _ => stage.model.is_kept(name),
        };
        match done.iter().position(|of| (&of.path[..], of.inode, of.uid) == expected) {
            Some(at) => drop(done.swap_remove(at)),
            None => {
                stage.require(!is_needed, format_args!("the trash lacks '{path}': {name:?}"))?
            }
        }
    }
    stage.same("the rest of the report", (done, failed), Default::default())?;
    Some(names.into_iter().map(|of| of.1).collect())
}

pub fn list(stage: &mut Stage<'_>) -> Option<()> {
    let who = stage.superuser();
    let names = sweep(stage, who, Call::List, stage.visible(who)[0])?;
    names.iter().any(|name| !name.is_due).then_some(())
}

pub fn purge(stage: &mut Stage<'_>) -> Option<()> {
    let directory = stage.object(Actor::OPERATOR, Object::is_directory)?;
    purge_below(stage, directory)?.iter().any(|name| !name.is_due).then_some(())
}

pub fn purge_below(stage: &mut Stage<'_>, top: InodeId) -> Option<Vec<Removed>> {
    let purged = sweep(stage, Actor::OPERATOR, Call::Purge, top)?;
    stage.model.trash.retain(|name| !purged.contains(name));
    Some(purged)
}

/// Under a bound of no bytes, a trash loses its files that have no other name. All else stays.
pub fn evict(stage: &mut Stage<'_>) -> Option<()> {
    let any = stage.choose(stage.model.trash.clone())?;
    let root = stage.model.trash_of(any.inode)?;
    data::close(stage, |_| true)?;
    names::await_removals(stage)?;
    stage.sync(|_| true)?;
    let (model, who) = (&stage.model, Actor::OPERATOR);
    let is_evictable = |inode: &InodeId| {
        !model[*inode].is_directory()
            && model.links(*inode) == 0
            && model.trash_of(*inode) == Some(root)
    };
    let doomed = BTreeSet::from_iter(model.trash.iter().map(|of| of.inode).filter(is_evictable));
    let (top, path) = (model.top, model.path(stage.root(who), model.top));
    let bound = |stage: &mut Stage<'_>, bytes| {
        let change = RetentionChange::BoundTrash(VolumeId(root), bytes);
        trace::note(format_args!("{}: {change:?}", stage.action));
        stage.operate(|operator| async move { drop(operator.retention(Some(change)).await) })
    };
    bound(stage, Some(0))?;
    stage.eventually(|stage| {
        let mut listed = call(stage, who, Call::List, &path, top)?.done.into_iter();
        Some(
            listed.find(|of| doomed.contains(&of.inode)).map(|of| format!("{of:?} is not evicted")),
        )
    })?;
    bound(stage, None)?;
    stage.model.trash.retain(|name| !doomed.contains(&name.inode));
    sweep(stage, who, Call::List, top)?;
    (!doomed.is_empty()).then_some(())
}

/// Returns the removed names of the existing directories in a tree, the oldest first.
fn restorable(stage: &Stage<'_>, top: InodeId) -> Vec<Removed> {
    let tree = stage.model.tree(top);
    stage.model.trash.iter().filter(|name| tree.contains(&name.place.0)).copied().collect()
}

/// Any user restores one version of a name.
pub fn restore_name(stage: &mut Stage<'_>) -> Option<()> {
    let who = stage.actor();
    let (root, top) = (stage.root(who), stage.visible(who)[0]);
    let mut names = restorable(stage, top);
    names.retain(|name| !stage.model[name.inode].is_directory());
    let name = stage.choose(names).filter(|_| !stage.mounts[who.mount].grant.read_only)?;
    stage.walk(who, name.place.0)?;
    let model = &stage.model;
    let path = model.path_of(root, name.place);
    // The call searches removed directories with that path too, and may find the same file there.
    let is_plain = model.trash_below(top, &model.path(root, top)).iter().all(|(other, of)| {
        let is_above = path.starts_with(&format!("{other}/"));
        (!is_above || model.access(who.user, of.inode, SEARCH).admits(None))
            && (*of == name || (other, of.inode) != (&path, name.inode))
    });
    (is_plain && model.access(who.user, name.place.0, SEARCH).admits(None)).then_some(())?;
    stage.charge(who, name.place.0, stage.model.weight(name.inode))?;
    let Report { done, failed } = call(stage, who, Call::Restore, &path, name.inode)?;
    stage.same("the number of reported names", done.len() + failed.len(), 1)?;
    stage.judge(who, &stage.model.restoring(who.user, &name), failed.first().map(|of| of.1))?;
    failed.is_empty().then(|| stage.model.restore(&name))
}

/// Names come back concurrently and compete for room, so the model follows the report, and checks each step of it.
pub fn restore_tree(stage: &mut Stage<'_>) -> Option<()> {
    let who = stage.superuser();
    let top = stage.choose(restorable(stage, stage.visible(who)[0]))?.place.0;
    if stage.model.tree(top).iter().any(|inode| stage.model.has_quota(*inode)) {
        // An open file in the trash needs its room twice, but only for a moment.
        data::close(stage, |_| true)?;
        names::await_removals(stage)?;
        stage.become_only_writer(who)?;
    }
    let (root, before) = (stage.root(who), stage.model.trash.clone());
    let report = call(stage, who, Call::Restore, &stage.model.path(root, top), top)?;
    // The newest version of a path, and the older ones that its expiry would uncover.
    let versions = |stage: &Stage<'_>, path: &[u8]| {
        let mut names = restorable(stage, top);
        names.retain(|name| stage.model.path_of(root, name.place).as_bytes() == path);
        names.split_off(names.iter().rposition(|name| stage.model.is_kept(name)).unwrap_or(0))
    };
    let (mut restored, mut refused) = (Vec::new(), Vec::new());
    for entry in &report.done {
        let name = versions(stage, &entry.path).into_iter().find(|of| of.inode == entry.inode);
        stage.require(name.is_some(), format_args!("{entry:?} is not the newest version"))?;
        stage.judge(who, &stage.model.restoring(who.user, &name?), None)?;
        stage.model.restore(&name?);
        stage.detached.retain(|inode| *inode != entry.inode);
        restored.push(name?);
    }
    for (path, error) in &report.failed {
        trace::note(format_args!("not restored: {}", path.escape_ascii()));
        let names = versions(stage, path);
        let verdicts = names.iter().map(|name| stage.model.restoring(who.user, name));
        let verdict = verdicts.fold(Verdict::default(), |all, one| all | one);
        stage.judge(who, &verdict, Some(*error))?;
        refused.extend(names);
    }
    for name in restorable(stage, top).iter().filter(|name| stage.model.is_kept(name)) {
        let is_reported = restored.iter().chain(&refused).any(|of| of.place == name.place);
        stage.require(is_reported, format_args!("{name:?} is passed over"))?;
    }
    let mut dated = BTreeSet::from_iter(refused.iter().map(|name| name.place.0));
    for name in before.iter().filter(|name| restored.contains(name)) {
        if dated.insert(name.place.0) {
            stage.model[name.place.0].mtime = name.mtime;
        }
    }
    stage.walk(who, top).filter(|()| !restored.is_empty())
}
