//! A sparse file with segments of the real size cools, meets a faulty tier, and is removed while that is down.
//! Two more files are written at the edges of a cooling: during its copy, and just before a cold segment. A coded one is repaired
//! and removed while a clerk is down.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, FileHandle, OpenFlags};
use ministry_roles_node::cold::Item;
use ministry_roles_node::government::Order;
use ministry_storage::Disk;
use ministry_storage::fragments::fragment_path;
use ministry_types::cold::{Fragment, Stage};
use ministry_types::government::NodeCondition;
use ministry_types::limits::{BLOCK_BYTES, CHUNK_BYTES};
use ministry_types::tiers::{
    Check, Code, Place, Rhythm, SEGMENT_BYTES, Tier, TierChange, TierId, TierPolicy,
};
use ministry_types::volumes::VolumeId;
use ministry_types::{FsError, InodeId, MinistryId};

use super::programs::{
    RECOVERS, ask_operator, call, minister, president, start_with, until_working,
};
use crate::clients::me;
use crate::fragments::Disks;
use crate::run::Run;
use crate::world::node_count;
use crate::{tier, trace};

const MIB: u64 = 1 << 20;
const BLOCK: u64 = BLOCK_BYTES as u64;
/// The bytes with data, and a hole in the first segment. The last ones are too few to cool.
const ISLANDS: [(u64, u64); 6] = [
    (MIB, 2 * MIB + BLOCK),
    (3 * MIB, 4 * MIB + 5 * BLOCK),
    (SEGMENT_BYTES, SEGMENT_BYTES + MIB),
    (CHUNK_BYTES + 2 * MIB, CHUNK_BYTES + 3 * MIB),
    (5000 * CHUNK_BYTES, 5000 * CHUNK_BYTES + MIB),
    (9000 * CHUNK_BYTES, 9000 * CHUNK_BYTES + BLOCK),
];
const COLD_SEGMENTS: usize = 4;
const QUIET: u64 = 6_000;

fn content(offset: u64, end: u64) -> Bytes {
    let has_data = |at| ISLANDS.iter().any(|(start, end)| (*start..*end).contains(&at));
    (offset..end).map(|at| if has_data(at) { (at % 251) as u8 + 1 } else { 0 }).collect()
}

fn require(holds: bool, otherwise: &str) -> Option<()> {
    if !holds {
        trace::breach(format_args!("{otherwise}"));
    }
    holds.then_some(())
}

/// Runs a program with the open file.
fn with<T: Send + 'static, F: Future<Output = Result<T, FsError>> + Send>(
    run: &mut Run,
    inode: InodeId,
    flags: OpenFlags,
    program: impl FnOnce(Client, FileHandle) -> F + Send + 'static,
) -> Option<T> {
    call(run, move |client| async move {
        let file = client.open(&me(), inode, flags).await?;
        program(client, file).await
    })
}

/// Returns the size of a file's blocks, and the ranges in which it has data.
fn survey(run: &mut Run, inode: InodeId) -> Option<(u64, Vec<(u64, u64)>)> {
    with(run, inode, OpenFlags::READ, move |client, file| async move {
        let (mut found, mut at) = (Vec::new(), 0);
        while let Some(start) = client.seek(&file, at, false).await? {
            at = client.seek(&file, start, true).await?.expect("the end is a hole");
            found.push((start, at));
        }
        Ok((client.getattr(&me(), inode).await?.allocated_bytes, found))
    })
}

/// Reads around an island, and returns whether the bytes are right.
fn read(run: &mut Run, inode: InodeId, island: usize) -> Option<Result<bool, FsError>> {
    let (start, end) = (ISLANDS[island].0 - 777, ISLANDS[island].1.min(ISLANDS[5].1 - 777) + 777);
    with(run, inode, OpenFlags::READ, move |client, file| async move {
        let found = client.read(&file, start, (end - start) as usize).await;
        Ok(found.map(|found| found == content(start, end)))
    })
}

/// Writes the bytes that are there, unless they are zeros.
fn write(run: &mut Run, inode: InodeId, offset: u64) -> Option<()> {
    let byte = Bytes::from(vec![content(offset, offset + 1)[0].max(1)]);
    with(run, inode, OpenFlags::READ_WRITE, move |client, file| async move {
        client.write(&file, offset, byte).await?;
        client.fsync(&file, false).await
    })
}

pub fn play(run: &mut Run) -> Option<()> {
    run.come_up().then_some(())?;
    let rhythm = Rhythm { interval: Duration::from_millis(500), beats: 4 };
    let tier = Tier { rhythm, ..Tier::new("cloud", tier::bucket()) };
    let policy = TierPolicy::Cool {
        tier: TierId(1),
        after: Duration::from_millis(QUIET),
        is_early_when_full: false,
    };
    for change in [TierChange::Create(tier), TierChange::SetPolicy(VolumeId::ROOT, Some(policy))] {
        run.world.order(&Order::Tier(change));
        run.steps(200).then_some(())?;
    }
    let inode = call(run, |client| async move {
        let flags = OpenFlags::READ_WRITE;
        let (made, file) =
            client.create_and_open(&me(), InodeId::ROOT, b"f", 0o644, flags, true).await?;
        for (start, end) in ISLANDS {
            client.write(&file, start, content(start, end)).await?;
        }
        client.fsync(&file, false).await.map(|()| made.inode)
    })?;
    run.steps(QUIET - 1_000).then_some(())?;
    require(tier::all_records(run).is_empty(), "a file cools before it is quiet")?;
    mislead_master(run, inode)?;
    cool_without_clerk(run, inode)?;
    cool(run, inode)?;
    meet_faulty_pieces(run, inode)?;
    for island in 0..ISLANDS.len() {
        require(read(run, inode, island)? == Ok(true), "a cold file has wrong bytes")?;
    }
    thaw(run, inode)?;
    write_without_tier(run, inode)?;
    remove_without_tier(run, inode)?;
    write_while_copying(run)?;
    write_up_to_cold_segment(run)?;
    delete_without_clerk(run, rhythm)
}

/// The master of a segment gets a wrong block with a right checksum.
fn mislead_master(run: &Run, inode: InodeId) -> Option<()> {
    let (map, offset) = (run.map(), ISLANDS[4].0);
    let object = map.object_of(inode, offset / CHUNK_BYTES)?;
    let master = run.world.number(map.pgs.get(map.pools.group_of(object))?.master)?;
    run.world.chunks(master).write_as_is(object, offset, &[7; BLOCK_BYTES], None).ok().map(drop)
}

/// Returns a member of the ministry that leads nothing.
fn clerk(run: &Run) -> Option<usize> {
    let leaders = [minister(run, MinistryId::ROOT), president(run)?];
    let members = run.map().ministries[&MinistryId::ROOT].members.iter();
    members.filter_map(|node| run.world.number(*node)).find(|node| !leaders.contains(node))
}

/// A revival could choose a clerk that lacks the record, so the replicas keep their data.
fn cool_without_clerk(run: &mut Run, inode: InodeId) -> Option<()> {
    let clerk = clerk(run)?;
    run.world.slow_disk(clerk, Some(5_000));
    let has = |run: &Run, is_released| {
        tier::records(run, inode).iter().any(|of| of.stage == Stage::Cold { is_released })
    };
    run.until("a segment is in the tier", RECOVERS, |run| has(run, false)).then_some(())?;
    run.steps(1_500).then_some(())?;
    run.world.slow_disk(clerk, None);
    require(!has(run, true), "a segment is released before all members have its record")
}

fn cool(run: &mut Run, inode: InodeId) -> Option<()> {
    let is_cold = |run: &Run| {
        let stages = tier::records(run, inode).into_iter().map(|of| of.stage);
        stages.eq([Stage::Cold { is_released: true }; COLD_SEGMENTS])
    };
    run.until("the file is cold", RECOVERS, is_cold).then_some(())?;
    let stored = (0..node_count()).map(|node| run.world.disk(node)).map(|disk| {
        let usage = disk.usage().expect("a disk in memory knows its usage");
        usage.total - usage.available
    });
    require(stored.sum::<u64>() < 2 * MIB, "the replicas have not freed the cold data")?;
    let bytes = ISLANDS.iter().map(|(start, end)| end - start).sum();
    require(
        survey(run, inode)? == (bytes, ISLANDS.to_vec()),
        "a cold file has other holes or blocks",
    )
}

/// No read has put these pieces into a cache yet.
fn meet_faulty_pieces(run: &mut Run, inode: InodeId) -> Option<()> {
    let (records, pieces) = (tier::records(run, inode), run.world.tier.items.pieces());
    let (id, mut flipped) = (records[2].id, pieces[&records[2].id].to_vec());
    flipped[100_000] ^= 1;
    for piece in [
        None,
        Some(flipped.into()),
        Some(pieces[&records[3].id].clone()),
        Some(pieces[&id].slice(..1000)),
    ] {
        run.world.tier.items.set(Item::Piece(id), piece);
        require(read(run, inode, 3)? == Err(FsError::Damaged), "a faulty piece gives no error")?;
        // The master remembers the error for a moment.
        run.steps(2_100).then_some(())?;
    }
    run.world.tier.items.set(Item::Piece(id), Some(pieces[&id].clone()));
    Some(())
}

/// The reply to a write replaces the allocation of a whole chunk.
fn thaw(run: &mut Run, inode: InodeId) -> Option<()> {
    let before = survey(run, inode)?.0;
    write(run, inode, 2 * SEGMENT_BYTES)?;
    require(
        survey(run, inode)?.0 == before + BLOCK,
        "a write beside cold segments changes their blocks",
    )?;
    write(run, inode, MIB + 5)?;
    let is_cold = tier::records(run, inode).into_iter().map(|of| (of.bytes.start, of.is_in_tier()));
    require(
        is_cold.filter(|of| of.1).map(|of| of.0).min() == Some(SEGMENT_BYTES),
        "a write thaws other than its segment",
    )?;
    require(survey(run, inode)?.0 == before + BLOCK, "a thaw changes the blocks")?;
    require([read(run, inode, 0)?, read(run, inode, 1)?] == [Ok(true); 2], "a thaw changes bytes")
}

/// A mount with a cache keeps no write that would wait for the tier.
fn write_without_tier(run: &mut Run, inode: InodeId) -> Option<()> {
    run.world.tier.is_down.store(true, Relaxed);
    let (has_returned, offset) = (Arc::<AtomicBool>::default(), ISLANDS[3].0);
    let flag = Arc::clone(&has_returned);
    start_with(run, "writer", Caching::Full, move |client| async move {
        let file = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
        // The first write gets the right, with which the next one could be kept.
        client.write(&file, ISLANDS[5].0, content(ISLANDS[5].0, ISLANDS[5].1)).await?;
        client.write(&file, offset, content(offset, offset + BLOCK)).await?;
        flag.store(true, Relaxed);
        client.fsync(&file, false).await.map(|()| client)
    });
    run.steps(3_000).then_some(())?;
    require(!has_returned.load(Relaxed), "a write to cold bytes returns while their tier is down")?;
    run.world.tier.is_down.store(false, Relaxed);
    until_working(run, 0).then_some(())?;
    require(read(run, inode, 3)? == Ok(true), "a thaw after an outage changes bytes")
}

fn remove_without_tier(run: &mut Run, inode: InodeId) -> Option<()> {
    // Its calls hang.
    run.world.tier.delay.store(3_000, Relaxed);
    let began = trace::tick();
    write(run, inode, ISLANDS[5].0)?;
    require(read(run, inode, 5)? == Ok(true), "hot bytes of a cold file are wrong")?;
    call(run, |client| async move { client.unlink(&me(), InodeId::ROOT, b"f").await })?;
    require(trace::tick() - began < 3_000, "hot data has waited for the tier")?;
    run.world.tier.delay.store(0, Relaxed);
    let is_empty =
        |run: &Run| run.world.tier.items.pieces().is_empty() && tier::garbage(run).is_empty();
    run.until("the tier is empty", RECOVERS, is_empty).then_some(())
}

/// Sets these bytes of a file to one value.
fn fill(run: &mut Run, inode: InodeId, bytes: Range<u64>, value: u8) -> Option<()> {
    let data = Bytes::from(vec![value; (bytes.end - bytes.start) as usize]);
    with(run, inode, OpenFlags::READ_WRITE, move |client, file| async move {
        client.write(&file, bytes.start, data).await?;
        client.fsync(&file, false).await
    })
}

fn create(run: &mut Run, name: &'static [u8]) -> Option<InodeId> {
    call(run, move |client| async move {
        let flags = OpenFlags::READ_WRITE;
        Ok(client.create_and_open(&me(), InodeId::ROOT, name, 0o644, flags, true).await?.0.inode)
    })
}

fn until_stage(run: &mut Run, inode: InodeId, segments: usize, stage: Stage) -> Option<()> {
    let has =
        |run: &Run| tier::records(run, inode).iter().map(|of| of.stage).eq(vec![stage; segments]);
    run.until("the segments reach a stage", RECOVERS, has).then_some(())
}

/// A write comes when the master has read the segment. The piece of the next attempt outlives its record.
fn write_while_copying(run: &mut Run) -> Option<()> {
    let inode = create(run, b"copied")?;
    fill(run, inode, 0..MIB, 1)?;
    run.world.tier.delay.store(1_000, Relaxed);
    until_stage(run, inode, 1, Stage::Copying)?;
    run.steps(500).then_some(())?;
    fill(run, inode, 0..1, 2)?;
    run.world.tier.delay.store(0, Relaxed);
    until_stage(run, inode, 1, Stage::Cold { is_released: true })?;
    let first =
        with(
            run,
            inode,
            OpenFlags::READ,
            |client, file| async move { client.read(&file, 0, 2).await },
        )?;
    require(first[..] == [2, 1], "a cooling has lost a write")?;

    let piece = tier::records(run, inode).first()?.id;
    call(run, |client| async move { client.unlink(&me(), InodeId::ROOT, b"copied").await })?;
    run.until("a record is dropped", RECOVERS, |run| tier::records(run, inode).is_empty())
        .then_some(())?;
    run.steps(1_900).then_some(())?;
    require(run.world.tier.items.pieces().contains_key(&piece), "a piece is deleted early")
}

/// The reader has the truncate marks from before the file was marked. The file has 2 MiB of ones, from `start`.
fn cool_under_open_snapshot(run: &mut Run, inode: InodeId, start: u64) -> Option<()> {
    let taken =
        ask_operator(run, |operator| async move { operator.take_snapshot(InodeId::ROOT).await })?;
    let (has_cooled, cooled) = tokio::sync::oneshot::channel();
    start_with(run, "reader", Caching::Full, move |client| async move {
        let view = client.snapshot(InodeId::ROOT, &taken.name).await?;
        let file = view.open(&me(), inode, OpenFlags::READ).await?;
        cooled.await.expect("the scenario sends it");
        let found = file.read(start, 2 * MIB as usize).await?;
        require(found == vec![1; 2 * MIB as usize], "an open snapshot shows the holes of cooling");
        Ok(client)
    });
    until_stage(run, inode, 2, Stage::Cold { is_released: true })?;
    // The replicas free the data after the release.
    run.steps(1_000).then_some(())?;
    has_cooled.send(()).ok()?;
    until_working(run, 0).then_some(())
}

/// Under a snapshot, sequential writes save ahead. The hole of the next segment is not its data.
fn write_up_to_cold_segment(run: &mut Run) -> Option<()> {
    let (inode, start, part) = (create(run, b"saved")?, SEGMENT_BYTES - MIB, MIB / 4);
    fill(run, inode, start..SEGMENT_BYTES + MIB, 1)?;
    cool_under_open_snapshot(run, inode, start)?;
    let taken =
        ask_operator(run, |operator| async move { operator.take_snapshot(InodeId::ROOT).await })?;
    // The second write would save as much again as the first, which is beyond the segment.
    fill(run, inode, start..start + 3 * part, 2)?;
    fill(run, inode, start + 3 * part..SEGMENT_BYTES, 2)?;
    // The record answers for its segment until a thaw.
    fill(run, inode, SEGMENT_BYTES..SEGMENT_BYTES + 1, 2)?;
    let found = call(run, move |client| async move {
        let view = client.snapshot(InodeId::ROOT, &taken.name).await?;
        view.open(&me(), inode, OpenFlags::READ).await?.read(start, 2 * MIB as usize).await
    })?;
    require(found == vec![1; 2 * MIB as usize], "a snapshot shows the hole of a cold segment")
}

/// Such a clerk would also read a fragment that is replaced, and a piece whose record is dropped.
fn delete_without_clerk(run: &mut Run, rhythm: Rhythm) -> Option<()> {
    let tier = Tier { rhythm, ..Tier::new("archive", Place::Code(Code { data: 2, parity: 2 })) };
    let (id, after) = (TierId(2), Duration::from_secs(1));
    let policy = TierPolicy::Cool { tier: id, after, is_early_when_full: false };
    for change in [TierChange::Create(tier), TierChange::SetPolicy(VolumeId::ROOT, Some(policy))] {
        run.world.order(&Order::Tier(change));
        run.steps(200).then_some(())?;
    }
    let inode = create(run, b"coded")?;
    fill(run, inode, 0..MIB, 1)?;
    until_stage(run, inode, 1, Stage::Cold { is_released: true })?;
    let (clerk, record) = (clerk(run)?, tier::records(run, inode).pop()?);
    let damaged = *record.stripe.fragments.iter().find(|of| of.holder != run.world.id(clerk))?;
    let (disks, path) = (Disks::of(&run.world), fragment_path(record.id, damaged.serial));
    require(disks.disk(damaged.holder)?.damage(&path, 7, 1), "a fragment is missing")?;
    run.world.crash_node(clerk, true);
    run.until("the clerk is down", RECOVERS, |run| {
        run.map().nodes[&run.world.id(clerk)].condition == NodeCondition::Down
    })
    .then_some(())?;
    run.world.order(&Order::Tier(TierChange::Check(Check { tier: id, reads: true })));
    let is_replaced = |run: &Run| {
        tier::records(run, inode).iter().all(|of| !of.stripe.fragments.contains(&damaged))
    };
    run.until("a fragment is replaced", RECOVERS, is_replaced).then_some(())?;
    run.steps(1_500).then_some(())?;
    call(run, |client| async move { client.unlink(&me(), InodeId::ROOT, b"coded").await })?;
    run.until("a record is dropped", RECOVERS, |run| tier::records(run, inode).is_empty())
        .then_some(())?;
    run.steps(4_000).then_some(())?;
    let is_stored = |of: &Fragment| {
        disks.disk(of.holder).is_some_and(|disk| {
            disk.exists(&fragment_path(record.id, of.serial)).is_ok_and(|is| is)
        })
    };
    require(record.stripe.fragments.iter().all(is_stored), "a clerk names a deleted fragment")?;
    run.world.start_node(clerk);
    run.until("the fragments are deleted", RECOVERS, |_| {
        !record.stripe.fragments.iter().any(is_stored)
    })
    .then_some(())
}
