//! Creates and removes volumes, changes their settings, and compares their usage.

use std::sync::Arc;
use std::time::Duration;

use ministry_client::{Quota, Usage};
use ministry_types::InodeId;
use ministry_types::trash::TrashPolicy;
use ministry_types::volumes::{VolumeId, VolumeSetting, Volumes};
use ministry_wire::volumes::VolumeRequest;

use super::{data, names};
use crate::generator::model::{Object, READ, SEARCH, Volume};
use crate::generator::stage::{Actor, Stage};
use crate::trace;

/// No name expires within a run, whatever the clocks do.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// Waits until all ministries and mounts have the result.
fn order(stage: &mut Stage<'_>, request: VolumeRequest) -> Option<Arc<Volumes>> {
    // The rest of a tree would be removed under the new settings.
    names::await_removals(stage)?;
    trace::note(format_args!("{}: {request:?}", stage.action));
    let table = stage.operate(|operator| async move { operator.change_volumes(request).await })?;
    let maps = Vec::from_iter(stage.mounts.iter().flat_map(|of| &of.client).map(|of| of.map()));
    let is_known = |_: &_| maps.iter().all(|map| map.borrow().version >= table.version);
    stage.until("the mounts know the volumes", is_known)?;
    Some(table)
}

fn draw_volume(stage: &mut Stage<'_>) -> Option<InodeId> {
    stage.choose(stage.model.volumes.keys().copied().collect())
}

pub fn create(stage: &mut Stage<'_>) -> Option<()> {
    let root = stage.object(Actor::OPERATOR, Object::is_directory)?;
    (!stage.model.volumes.contains_key(&root)).then(|| create_at(stage, root))?
}

pub fn create_at(stage: &mut Stage<'_>, root: InodeId) -> Option<()> {
    // Only one mount would count a removed file that is open.
    let named = stage.model.tree(stage.model.top);
    data::close(stage, |file| !named.contains(&file.inode))?;
    let table = order(stage, VolumeRequest::Create(root, format!("/{root}")))?;
    let (tree, outer) = (stage.model.tree(root), stage.model[root].volume);
    let mut places = tree[1..].iter().flat_map(|inode| stage.model.places(*inode));
    let is_closed = places.all(|place| tree.contains(&place.0));
    stage.same("whether it is a volume", table.is_ready(VolumeId(root)), is_closed)?;
    is_closed.then_some(())?;
    stage.model.volumes.insert(root, Volume::default());
    for inode in tree {
        if stage.model[inode].volume == outer {
            stage.model[inode].volume = root;
        }
    }
    Some(())
}

pub fn remove(stage: &mut Stage<'_>) -> Option<()> {
    let mut roots = Vec::from_iter(stage.model.volumes.keys().copied());
    roots.retain(|root| stage.mounts.iter().all(|mount| mount.grant.root() != *root));
    roots.retain(|root| stage.snapshots.iter().all(|of| of.root() != *root));
    let root = stage.choose(roots)?;
    let outer = stage.model.enclosing(root)?;
    for setting in [VolumeSetting::Quota(None), VolumeSetting::Trash(None)] {
        order(stage, VolumeRequest::Set(VolumeId(root), setting))?;
    }
    let table = order(stage, VolumeRequest::Remove(VolumeId(root)))?;
    stage.model.volumes.remove(&root);
    stage
        .model
        .objects
        .values_mut()
        .filter(|of| of.volume == root)
        .for_each(|of| of.volume = outer);
    stage.require(table.get(VolumeId(root)).is_none(), "the volume stays")
}

pub fn set_quota(stage: &mut Stage<'_>) -> Option<()> {
    let root = draw_volume(stage)?;
    set_quota_of(stage, root)
}

/// The limits are near the usage, and may be below it.
pub fn set_quota_of(stage: &mut Stage<'_>, root: InodeId) -> Option<()> {
    let used = stage.model.usage(root);
    let bytes = used.bytes * 7 / 8 + stage.below(600_000) as u64;
    let files = used.files * 7 / 8 + 2 + stage.below(30) as u64;
    let limit = (!stage.one_in(5)).then_some(Usage::new(bytes, files));
    let quota = limit.map(|_| Quota::new(Some(bytes), Some(files)));
    order(stage, VolumeRequest::Set(VolumeId(root), VolumeSetting::Quota(quota)))?;
    stage.model.volumes.get_mut(&root)?.quota = limit;
    Some(())
}

pub fn set_trash(stage: &mut Stage<'_>) -> Option<()> {
    let root = draw_volume(stage)?;
    set_trash_of(stage, root)
}

pub fn set_trash_of(stage: &mut Stage<'_>, root: InodeId) -> Option<()> {
    let has_trash = if stage.one_in(3) { stage.one_of([None, Some(false)]) } else { Some(true) };
    let policy = has_trash.map(|is_on| TrashPolicy { keep: RETENTION * u32::from(is_on) });
    order(stage, VolumeRequest::Set(VolumeId(root), VolumeSetting::Trash(policy)))?;
    stage.model.volumes.get_mut(&root)?.has_trash = has_trash;
    Some(())
}

pub fn usage(stage: &mut Stage<'_>) -> Option<()> {
    compare_all_usage(stage).filter(|()| stage.model.volumes.values().any(|of| of.quota.is_some()))
}

/// Removed files count until all sessions have confirmed that they are closed.
pub fn compare_all_usage(stage: &mut Stage<'_>) -> Option<()> {
    for root in stage.model.volumes.clone().into_keys() {
        let expected = stage.model.has_quota(root).then(|| stage.model.usage(root));
        stage.eventually(|stage| {
            stage.must(Actor::OPERATOR, |client, _| async move {
                let used = client.quota(root).await?.map(|status| status.used);
                Ok((used != expected).then(|| format!("{root} uses {used:?}, not {expected:?}")))
            })
        })?;
    }
    Some(())
}

pub fn totals(stage: &mut Stage<'_>) -> Option<()> {
    let who = stage.actor();
    let top = match stage.one_in(2) {
        true => stage.object(who, Object::is_directory)?,
        false => stage.visible(who)[0],
    };
    stage.sync(|mount| mount != who.mount)?;
    let verdict = stage.model.access(who.user, top, READ | SEARCH);
    let found =
        stage.ask(who, verdict, |client, me| async move { client.totals(&me, top).await })?;
    let (model, below) = (&stage.model, stage.model.below(top));
    let bytes = below.iter().map(|of| model.weight(of.1).bytes).sum();
    let directories = below.iter().filter(|of| model[of.1].is_directory()).count() as u64;
    let expected = (bytes, below.len() as u64 - directories, directories);
    stage.same(
        &format!("the total of {top}"),
        (found.bytes, found.files, found.directories),
        expected,
    )
}
