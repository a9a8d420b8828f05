//! The methods that 9cb064b has added to the promised API. The compiler checks their signatures, and the
//! other suites what they do.
#![expect(dead_code, reason = "it must only compile")]

use std::ops::Range;

use bytes::Bytes;
use ministry_client::{
    Attributes, Author, Caller, Client, ClientId, EditSession, FileHandle, FsError, InodeFlags,
    InodeId, Listing, OpenFlags, Published, RegionLock, RegionMode, Snapshot, SnapshotChange,
    SnapshotDiff, SnapshotFile, SnapshotId, SnapshotView, Timestamp, TrashFilter, VolumeId,
    WatchEvent,
};

const ROOT: InodeId = InodeId::ROOT;

async fn attributes(client: &Client, me: &Caller) -> Result<(), FsError> {
    let _: Option<Attributes> = client.with_kept_size(ROOT);
    let mut flags: InodeFlags = client.inode_flags(me, ROOT).await?;
    (flags.is_append_only, flags.is_immutable) = (true, InodeFlags::default().is_immutable);
    client.set_inode_flags(me, ROOT, flags).await
}

async fn regions(client: &Client, file: &FileHandle) -> Result<(), FsError> {
    let lock: RegionLock = client.lock_region(file, 0_u64..1, RegionMode::Write).await?;
    let _: (&Range<u64>, [RegionMode; 2]) = (lock.bytes(), [lock.mode(), RegionMode::Read]);
    let data: Bytes = lock.read(0_u64, 1_usize).await?;
    let _: u64 = lock.write(0_u64, data).await?;
    lock.unlock().await
}

async fn private_copies(client: &Client, me: &Caller) -> Result<(), FsError> {
    let session: EditSession = client.open_session(me, ROOT, b"a").await?;
    let _: &FileHandle = session.file();
    let _: [Published; 3] =
        [session.publish().await?, Published::Replaced, Published::Conflict(Vec::<u8>::new())];
    Ok(())
}

async fn snapshots(client: &Client, me: &Caller) -> Result<[SnapshotView; 2], FsError> {
    let _: Vec<(Snapshot, Vec<u8>)> = client.snapshots_around(me, b"/path").await?;
    let mut all: Vec<Snapshot> = client.snapshots(ROOT).await?;
    let Snapshot { id: SnapshotId(id), volume, ref name, time, slot, .. } = all[0];
    let _: (u64, VolumeId, &String, Timestamp, u16) = (id, volume, name, time, slot);
    let _: [bool; 3] = [all[0].is_scheduled, all[0].is_pinned, all[0].is_doubtful];
    Ok([client.snapshot(ROOT, "name").await?, client.view_of(all.remove(0))])
}

async fn views(view: &SnapshotView, me: &Caller) -> Result<(), FsError> {
    let (_, top): (&Snapshot, InodeId) = (view.snapshot(), view.root());
    let _: Attributes = view.getattr(me, top).await?;
    let _: Attributes = view.lookup(me, top, b"a").await?;
    let _: Attributes = view.resolve(me, b"a/b").await?;
    () = view.access(me, top, 4_u32).await?;
    let _: Listing = view.list(me, top, 0_u64, 1_u32).await?;
    let _: Vec<u8> = view.readlink(me, top).await?;
    let _: Bytes = view.getxattr(me, top, b"user.a").await?;
    let _: Vec<Vec<u8>> = view.listxattr(me, top).await?;
    let file: SnapshotFile = view.open(me, top, OpenFlags::READ_WRITE).await?;
    let _: (u64, Bytes) = (file.size(), file.read(0_u64, 1_usize).await?);
    Ok(())
}

async fn differences(view: &SnapshotView, me: &Caller) -> Result<(), FsError> {
    let mut diff: SnapshotDiff = view.diff(None::<SnapshotId>);
    let _: Option<u64> = diff.next_bytes().await?;
    let changes: Option<Vec<SnapshotChange>> = diff.next_changes(me).await?;
    for SnapshotChange { before, after, removed, added, kept, hidden, .. } in
        changes.unwrap_or_default()
    {
        let _: ([Option<Attributes>; 2], u64) = ([before, after], hidden);
        let _: [Vec<Vec<u8>>; 3] = [removed, added, kept];
    }
    Ok(())
}

fn fields(event: &WatchEvent, filter: &mut TrashFilter) -> Option<(Option<ClientId>, u32)> {
    (filter.before, filter.skips_leftovers) = (None::<Timestamp>, true);
    event.author.map(|Author { client, uid, .. }| (client, uid))
}
