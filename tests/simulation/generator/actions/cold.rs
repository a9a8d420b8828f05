//! Uses files while they cool, are cold, or thaw. The tier changes nothing in the model.
//!
//! A run with a tier cools each file as soon as nobody may write to it, so all other actions meet cold data too.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ministry_client::OpenFlags;
use ministry_roles_node::cold::{Item, Verdict};
use ministry_roles_node::government::Order;
use ministry_storage::Disk;
use ministry_storage::fragments::fragment_path;
use ministry_types::cold::{self, Segment};
use ministry_types::limits::{BLOCK_BYTES, INLINE_BYTES_MAX};
use ministry_types::tiers::{
    BeatName, BeatStep, Check, Code, Pause, Place, Rhythm, Tier, TierChange, TierId, TierPolicy,
};
use ministry_types::volumes::VolumeId;
use ministry_types::{Attributes, InodeId, Layout};

use super::{cluster, data, names, snapshots};
use crate::fragments::Disks;
use crate::generator::model::NAMES;
use crate::generator::stage::{Actor, OpenFile, Stage};
use crate::run::Run;
use crate::{tier, trace};

const COOL: TierPolicy =
    TierPolicy::Cool { tier: TierId(1), after: Duration::ZERO, is_early_when_full: false };
/// Time in which a file cools, unless a snapshot, a wrong clock or an absent mount prevents that.
const COOLS: u64 = 5_000;
const RHYTHM: Rhythm = Rhythm { interval: Duration::from_millis(700), beats: 3 };
const RELEASED: cold::Stage = cold::Stage::Cold { is_released: true };

pub fn begin(stage: &mut Stage<'_>, is_coded: bool) -> Option<()> {
    let segment_bytes = stage.one_of([16, 32, 64, 256]) << 10;
    let delay = stage.one_of([0, 2, 20]);
    stage.run.world.tier.delay.store(delay, Relaxed);
    let code = Code { data: stage.one_of([2, 3]), parity: 2 };
    let place = if is_coded { Place::Code(code) } else { tier::bucket() };
    let tier = Tier { segment_bytes, rhythm: RHYTHM, ..Tier::new("cold", place) };
    stage.run.world.order(&Order::Tier(TierChange::Create(tier)));
    stage.until("the tier exists", |run| run.routing().tiers.were_used())?;
    set_policy(stage, COOL)
}

fn set_policy(stage: &mut Stage<'_>, policy: TierPolicy) -> Option<()> {
    let order = Order::Tier(TierChange::SetPolicy(VolumeId::ROOT, Some(policy)));
    stage.eventually(|stage| {
        stage.run.world.order(&order);
        let map = stage.run.routing();
        let is_set = map.tiers.policy(&map.volumes, VolumeId::ROOT) == Some(policy);
        Some((!is_set).then(|| "the policy is not set".to_owned()))
    })
}

fn attributes(stage: &mut Stage<'_>, inode: InodeId) -> Option<Attributes> {
    stage.must(Actor::OPERATOR, |client, me| async move { client.getattr(&me, inode).await })
}

/// Returns a file of some segments, when its records satisfy a condition. Its attributes must not have changed.
fn prepare(stage: &mut Stage<'_>, is_ready: fn(&[Segment]) -> bool) -> Option<OpenFile> {
    claim_if_paused(stage);
    let file = data::draw_file(stage, stage.current, OpenFlags::READ_WRITE)?;
    let (inode, size) = (file.inode, stage.one_of([20_000, 70_000, 200_000]));
    if stage.model[inode].content.len() < size {
        let (offset, length) = (stage.one_of([0, 0, size / 3]), size + stage.below(size / 2));
        data::write_at(stage, file.clone(), offset, length)?;
    }
    if stage.one_in(2) {
        snapshots::delete_all(stage)?;
    }
    await_stage(stage, inode, is_ready).map(|()| file)
}

fn await_stage(
    stage: &mut Stage<'_>,
    inode: InodeId,
    is_ready: fn(&[Segment]) -> bool,
) -> Option<()> {
    stage.sync(|_| true)?;
    let (before, began) = (attributes(stage, inode)?, trace::tick());
    while !is_ready(&tier::records(stage.run, inode)) {
        (trace::tick() - began < COOLS).then_some(())?;
        stage.pass(3)?;
    }
    trace::note(format_args!("{}: inode {inode} has {:?}", stage.action, stages(stage, inode)));
    let seen = |of: Attributes| Attributes { layout: Layout::None, atime: before.atime, ..of };
    let after = attributes(stage, inode)?;
    stage.same("a file after its cooling", seen(after), seen(before.clone()))
}

fn stages(stage: &Stage<'_>, inode: InodeId) -> Vec<(u64, cold::Stage)> {
    tier::records(stage.run, inode).iter().map(|of| (of.bytes.start, of.stage)).collect()
}

fn has_released(records: &[Segment]) -> bool {
    records.iter().any(|of| of.stage == RELEASED)
}

/// Returns a file whose cooling has had the time to end.
fn prepare_cold(stage: &mut Stage<'_>) -> Option<OpenFile> {
    let file = prepare(stage, has_released)?;
    stage.pass(50 + 100 * stage.run.world.tier.delay.load(Relaxed)).map(|()| file)
}

/// Makes any call on a file, and reads it.
fn use_file(stage: &mut Stage<'_>, file: &OpenFile) -> Option<()> {
    let (size, file) = (stage.model[file.inode].content.len(), file.clone());
    match stage.below(7) {
        0 | 1 => data::write_to(stage, file.clone()),
        2 => {
            let (within, beyond) = (stage.below(size + 1), size + stage.below(50_000));
            let size = stage.one_of([0, within, within, within, beyond]);
            data::resize_to(stage, file.clone(), size)
        }
        3 => data::fallocate_in(stage, file.clone()),
        4 => data::copy_between(stage, file.clone(), file.clone()),
        5 => {
            // Under a snapshot, sequential writes save ahead.
            let first = stage.below(size / 2 + 1);
            (0..5).try_for_each(|part| {
                data::write_at(stage, file.clone(), first + part * 20_000, 20_000)
            })
        }
        _ => {
            let target = data::draw_file(stage, file.who.mount, OpenFlags::READ_WRITE)?;
            data::copy_between(stage, file.clone(), target)
        }
    }?;
    if stage.one_in(2) { verify(stage, file.inode) } else { Some(()) }
}

/// Compares the bytes, the holes and the allocation of a file with the model, through a mount without a cache.
fn verify(stage: &mut Stage<'_>, inode: InodeId) -> Option<()> {
    stage.sync(|_| true)?;
    let file = match stage.model.links(inode) {
        // Only the mounts that have it open can use a removed file.
        0 => stage.files.iter().find(|of| of.inode == inode && of.flags.read).cloned()?,
        _ => data::open(stage, Actor::OPERATOR, inode, OpenFlags::READ)?,
    };
    data::read_from(stage, file.clone())?;
    let content = stage.model[inode].content.clone();
    let (handle, size) = (file.handle, content.len() as u64);
    let holes = stage.must(file.who, |client, _| async move {
        let (mut holes, mut at) = (Vec::new(), 0);
        while let Some(start) = client.seek(&handle, at, true).await? {
            // A search can meet a segment in which the zeros have just become holes.
            at = client.seek(&handle, start, false).await?.unwrap_or(size);
            holes.push(start as usize..at as usize);
            at += 1;
        }
        Ok(holes)
    })?;
    let is_wrong =
        |hole: &&std::ops::Range<usize>| content[(*hole).clone()].iter().any(|byte| *byte != 0);
    stage.same("a hole with data", holes.iter().find(is_wrong), None)?;
    let blocks = content.chunks(BLOCK_BYTES).filter(|block| block.iter().any(|byte| *byte != 0));
    let (least, found) = ((blocks.count() * BLOCK_BYTES) as u64, attributes(stage, inode)?);
    // A master counts by its checksums, also where its disk has turned them into holes.
    let is_counted = stage.is_harmed
        || content.len() <= INLINE_BYTES_MAX
        || !found.layout.is_chunked()
        || found.allocated_bytes >= least;
    stage.require(is_counted, format_args!("{least} bytes of data do not count in {found:?}"))?;
    data::close(stage, |file| file.who.mount == Actor::OPERATOR.mount)
}

/// A fault begins, or calls are made, while a segment is at some stage of its cooling.
pub fn cool(stage: &mut Stage<'_>) -> Option<()> {
    let stages: [fn(&[Segment]) -> bool; 3] = [
        |all| all.iter().any(|of| of.stage == cold::Stage::Copying),
        |all| all.iter().any(|of| of.stage == cold::Stage::Cold { is_released: false }),
        has_released,
    ];
    let is_ready = stage.one_of(stages);
    let file = prepare(stage, is_ready)?;
    for _ in 0..=stage.below(3) {
        if stage.one_in(2) {
            let _unless_another_goes_on = cluster::fault(stage);
        }
        let _unless_refused = use_file(stage, &file);
        (!trace::is_broken()).then_some(())?;
    }
    verify(stage, file.inode)
}

/// A cold file is changed between snapshots, of which some are deleted.
pub fn change_under_snapshots(stage: &mut Stage<'_>) -> Option<()> {
    let file = prepare_cold(stage)?;
    snapshots::take_of_top(stage)?;
    for _ in 0..2 + stage.below(4) {
        let _unless_refused = match stage.below(8) {
            0 | 1 => snapshots::take_of_top(stage),
            2 => snapshots::delete(stage),
            3 => cluster::fault(stage),
            _ => use_file(stage, &file),
        };
        (!trace::is_broken()).then_some(())?;
    }
    if stage.one_in(2) {
        // So that records are dropped, and shadows pruned.
        stage.pass(1_500)?;
    }
    snapshots::verify_all(stage)?;
    verify(stage, file.inode)
}

/// Under a snapshot, a cut passes over the hole of a cold block. The next one meets that block after its thaw.
pub fn cut_around_thaw(stage: &mut Stage<'_>) -> Option<()> {
    let segment = stage.run.routing().tiers.get(TierId(1))?.segment_bytes as usize;
    let (file, end) =
        (data::draw_file(stage, stage.current, OpenFlags::READ_WRITE)?, segment - 3_000);
    snapshots::delete_all(stage)?;
    data::resize_to(stage, file.clone(), 0)?;
    data::write_at(stage, file.clone(), 0, end)?;
    await_stage(stage, file.inode, has_released)?;
    data::write_at(stage, file.clone(), segment, 100)?;
    snapshots::take_of_top(stage)?;
    data::resize_to(stage, file.clone(), end + 100)?;
    data::write_at(stage, file.clone(), 0, 100)?;
    stage.sync(|_| true)?;
    data::resize_to(stage, file, end - 100)?;
    stage.pass(500)?;
    snapshots::verify_all(stage)
}

/// A file cools while its creator may still have its new directory for itself, and changes it there.
pub fn cool_in_own_directory(stage: &mut Stage<'_>) -> Option<()> {
    let who = stage.superuser();
    let at = stage.place(who).filter(|at| stage.model.at(*at).is_none())?;
    let directory = names::make_directory(stage, who, at, 0o777)?;
    let file = data::create_at(stage, who, (directory, NAMES[0]), 0o777)?;
    data::write_at(stage, file.clone(), 0, 90_000)?;
    let inode = file.inode;
    drop(file);
    data::close(stage, |file| file.inode == inode)?;
    stage.pass(COOLS)?;
    let is_cold = has_released(&tier::records(stage.run, inode));
    let file = data::open(stage, who, inode, OpenFlags::READ_WRITE)?;
    data::read_from(stage, file.clone())?;
    use_file(stage, &file).filter(|()| is_cold)
}

/// All nodes lose power, or one is harmed, while a file is cold or has just thawed.
pub fn harm(stage: &mut Stage<'_>) -> Option<()> {
    let file = prepare_cold(stage)?;
    let _unless_refused = use_file(stage, &file);
    if stage.is_harmed || stage.one_in(2) {
        cluster::blackout(stage)?;
    } else {
        cluster::bad_node(stage)?;
    }
    let _unless_refused = use_file(stage, &file);
    verify(stage, file.inode)
}

/// While the tier is down, a cold file gets a snapshot, and is replaced as by `cp`.
pub fn outage(stage: &mut Stage<'_>) -> Option<()> {
    let file = prepare_cold(stage)?;
    // The mirror would wait for the tier.
    super::mirror::end(stage)?;
    stage.run.world.tier.is_down.store(true, Relaxed);
    let replace = |stage: &mut Stage<'_>| {
        snapshots::take_of_top(stage)?;
        data::resize_to(stage, file.clone(), 0)?;
        data::write_at(stage, file.clone(), 0, 50_000)?;
        verify(stage, file.inode)
    };
    let replaced = replace(stage);
    stage.run.world.tier.is_down.store(false, Relaxed);
    replaced.and(snapshots::verify_all(stage))
}

/// For a while, the tier damages each new piece. None of them may replace the replicas.
pub fn careless_tier(stage: &mut Stage<'_>) -> Option<()> {
    stage.run.world.tier.is_careless.store(true, Relaxed);
    let file = prepare(stage, |all| all.iter().any(|of| of.stage == cold::Stage::Copying));
    let passed = stage.pass(300);
    stage.run.world.tier.is_careless.store(false, Relaxed);
    passed.and(verify(stage, file?.inode))
}

/// Each piece of a file loses as many fragments as its code allows. They are replaced beside a fault.
pub fn lose_fragments(stage: &mut Stage<'_>) -> Option<()> {
    let tier = stage.run.routing().tiers.get(TierId(1))?.clone();
    let parity = tier.code().filter(|_| !stage.is_harmed)?.parity;
    let inode = prepare_cold(stage)?.inode;
    cluster::await_calm(stage)?;
    let disks = Disks::of(&stage.run.world);
    for segment in tier::records(stage.run, inode).iter().filter(|of| of.stage == RELEASED) {
        let fragments = &segment.stripe.fragments;
        for _ in 0..parity {
            let lost = fragments[stage.below(fragments.len())];
            let (disk, path) = (disks.disk(lost.holder)?, fragment_path(segment.id, lost.serial));
            let _unless_lost =
                stage.one_in(2) && disk.damage(&path, 7, 1) || disk.remove(&path).is_ok();
        }
    }
    let check = Order::Tier(TierChange::Check(Check { tier: TierId(1), reads: true }));
    stage.run.world.order(&check);
    let delay = stage.below(60) as u64;
    stage.pass(delay)?;
    let _unless_another_goes_on = cluster::fault(stage);
    cluster::await_calm(stage)?;
    verify(stage, inode)?;
    stage.until("the fragments are replaced", |run| {
        if !trace::tick().is_multiple_of(500) {
            return false;
        }
        // A new minister does not answer an earlier request.
        run.world.order(&check);
        let pieces = tier::pieces(run);
        let is_whole =
            |of| tier::block_on(pieces.check(&tier, (inode, of), true)) == Ok(Verdict::Readable);
        tier::records(run, inode).iter().filter(|of| of.stage == RELEASED).all(is_whole)
    })
}

/// The policy `hot` brings everything back, beside a fault.
pub fn heat(stage: &mut Stage<'_>) -> Option<()> {
    prepare(stage, has_released)?;
    set_policy(stage, TierPolicy::Hot)?;
    stage.pass(450)?;
    let _unless_another_goes_on = cluster::fault(stage);
    await_records(stage, "all data is hot", Segment::is_retired)?;
    if !stage.is_harmed {
        cluster::await_calm(stage)?;
        cluster::compare_replicas(stage)?;
    }
    set_policy(stage, COOL)
}

fn await_records(stage: &mut Stage<'_>, what: &str, may_stay: fn(&Segment) -> bool) -> Option<()> {
    stage.until(what, |run| {
        trace::tick().is_multiple_of(50)
            && tier::all_records(run).iter().all(|(_, of)| may_stay(of))
    })
}

fn pause(run: &Run) -> Option<Pause> {
    run.routing().tiers.beats(TierId(1))?.pause()
}

/// Long outages leave a gap between the beats.
fn claim_if_paused(stage: &mut Stage<'_>) {
    if pause(stage.run).is_some() {
        stage.run.world.order(&Order::Tier(TierChange::Beat(TierId(1), BeatStep::Claim)));
    }
}

/// The beat of another cluster appears. From then on no piece is deleted, although a cold file is emptied.
pub fn clone_beats(stage: &mut Stage<'_>) -> Option<()> {
    let file = prepare_cold(stage).filter(|_| pause(stage.run).is_none())?;
    let name = BeatName(stage.bytes(16).try_into().ok()?);
    stage.run.world.tier.items.set(Item::Beat(name), Some(Default::default()));
    stage.run.world.tier.delay.store(2, Relaxed);
    cluster::await_calm(stage)?;
    // An earlier claim can have taken the beat for its own.
    stage.pass(3 * RHYTHM.interval.as_millis() as u64)?;
    pause(stage.run)?;
    let before = stage.run.world.tier.items.pieces();
    data::resize_to(stage, file, 0)?;
    stage.pass(2 * RHYTHM.delay().as_millis() as u64)?;
    let after = stage.run.world.tier.items.pieces();
    claim_if_paused(stage);
    stage.same(
        "a piece that a paused cluster has deleted",
        before.keys().find(|id| !after.contains_key(id)),
        None,
    )
}

/// Without snapshots and cold data, no record may be left. After the waiting time, the tier has only held pieces.
pub fn end(stage: &mut Stage<'_>) -> Option<()> {
    set_policy(stage, TierPolicy::Hot)?;
    await_records(stage, "all records are dropped", |_| false)?;
    stage.until("the migrations end", |run| run.routing().migrations.is_empty())?;
    // The clocks of two ministers can differ by a minute.
    for _ in 0..30 {
        claim_if_paused(stage);
        if tier::garbage(stage.run).iter().all(|row| row.is_held) {
            break;
        }
        stage.pass(3_000)?;
    }
    let garbage = tier::garbage(stage.run);
    stage.same("garbage that is not deleted", garbage.iter().find(|row| !row.is_held), None)?;
    let held = BTreeSet::from_iter(garbage.iter().map(|row| row.garbage.segment.id));
    // An older copy of a disk has what was deleted since.
    if !stage.is_harmed {
        let mut left = Disks::of(&stage.run.world).pieces();
        held.iter().for_each(|id| _ = left.remove(&id.to_string()));
        stage.same("the pieces with fragments", left.first(), None)?;
    }
    let is_coded = stage.run.routing().tiers.get(TierId(1))?.code().is_some();
    let held = if is_coded { BTreeSet::new() } else { held };
    stage.same(
        "the pieces in the tier",
        stage.run.world.tier.items.pieces().into_keys().collect(),
        held,
    )
}
