//! The methods that bdb654a has added to the promised API. The compiler checks their signatures, and the
//! other suites what they do.
#![expect(dead_code, reason = "it must only compile")]

use std::ops::Range;
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{
    Address, Attributes, Caller, Client, ClientConfig, ConditionalError, ConnectError, Coverage,
    Cursor, DataCacheUsage, EphemeralFile, FileHandle, FsError, InodeId, LockConflict, LockRequest,
    OpenFlags, OuterCache, QuotaStatus, Totals, TrashEvent, TrashFilter, Version, Watch,
    WatchError, WatchEvent, WatchOptions,
};

const ROOT: InodeId = InodeId::ROOT;

async fn connections(seeds: &[Address], config: ClientConfig) -> Result<(), ConnectError> {
    let client: Client = Client::connect_to(seeds, config).await?;
    () = client.set_seeds(seeds);
    let _: (bool, bool) = (client.is_read_only(), client.maps_ids());
    Ok(())
}

async fn files(client: &Client, me: &Caller, lock: &LockRequest) -> Result<(), FsError> {
    let (_, file): (Attributes, FileHandle) =
        client.create_unnamed(me, ROOT, 0o644, OpenFlags::READ_WRITE).await?;
    let _: Vec<Bytes> = client.read_vectored(&file, 0_u64, 1_usize).await?;
    () = client.write_changes(&file, 0_u64, Bytes::new(), Vec::<Range<usize>>::new()).await?;
    () = client.sync_all().await?;
    () = client.flush_all().await?;
    let _: Option<LockConflict> = client.lock_conflict(me, lock).await?;
    () = client.announce_close(ROOT).await?;
    client.remove_tree(me, ROOT, b"tree").await
}

fn caches(client: &Client, outer: Weak<dyn OuterCache>) {
    () = client.set_outer_cache(outer);
    let _: Option<(Attributes, Duration)> = client.leased(ROOT);
    let _: (Duration, bool) = (client.lease_left(ROOT), client.lacks_acl(ROOT));
    let _: (Coverage, DataCacheUsage) = (client.coverage(ROOT), client.data_cache_usage());
    client.limit_data_cache(2_usize, 1_usize)
}

async fn volumes(client: &Client, me: &Caller) -> Result<(), FsError> {
    let _: Option<QuotaStatus> = client.quota(ROOT).await?;
    let _: Totals = client.totals(me, ROOT).await?;
    let _: Totals = client.totals_with_progress(me, ROOT, &|_: Totals| {}).await?;
    let (filter, mut report) = (TrashFilter::new("/path"), |_: TrashEvent| {});
    () = client.list_trash(me, &filter, &mut report).await?;
    () = client.restore_trash(me, &filter, None::<&[u8]>, &mut report).await?;
    client.purge_trash(me, &filter, &mut report).await
}

async fn conditions(client: &Client, me: &Caller, old: Version) -> Result<(), ConditionalError> {
    let new: Version = client.write_if(me, old, Bytes::new()).await?;
    () = client.replace_if(me, (ROOT, b"new"), (ROOT, b"old"), new).await?;
    client.unlink_if(me, ROOT, b"old", new).await
}

async fn ephemerals(client: &Client, me: &Caller) -> Result<(), FsError> {
    () = client.set_ephemeral(me, ROOT, true).await?;
    let file: EphemeralFile = client.create_ephemeral(me, ROOT, b"a", 0o644, Bytes::new()).await?;
    let _: Version = client.version(me, file.inode()).await?;
    let _: [u64; 2] = [client.sequence(me, file.inode()).await?, file.sequence()];
    let _: Duration = file.lease().await?;
    file.remove().await
}

async fn watches(client: &Client, me: &Caller, cursor: Cursor) -> Result<(), WatchError> {
    let _: [WatchOptions; 2] = [WatchOptions::entries(), WatchOptions::name(b"a")];
    let mut watch: Watch = client.watch(me, ROOT, WatchOptions::tree().after(cursor)).await?;
    let event: WatchEvent = watch.next().await?;
    let _: (&[u8], Option<WatchEvent>, Cursor) = (event.name(), watch.try_next(), watch.cursor());
    Ok(())
}
