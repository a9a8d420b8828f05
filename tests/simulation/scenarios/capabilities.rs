//! Limited clients use file data in all ways, through failovers, a split and a merge.

use std::sync::Arc;
use std::time::Duration;

use ministry_client::{Caching, Client, FileHandle, OpenFlags};
use ministry_roles_node::government::{GrantOrder, Order};
use ministry_transport::Subject;
use ministry_types::grants::Grant;
use ministry_types::operations::SetAttributes;
use ministry_types::{ClientId, FsError, InodeId, SpaceChange};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::programs::{Signal, call, create_volume, mkdir, recover, until_working};
use super::upheaval;
use crate::clients::{WorldClock, connect_by, me};
use crate::run::Run;
use crate::trace;

const SIZE: usize = 10_000;

/// Files with the content that they have until this is dropped.
type Round = (Vec<(InodeId, Vec<u8>)>, tokio::sync::oneshot::Sender<()>);

pub fn play(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    let create = |client: Client| async move {
        client.put(&me(), InodeId::ROOT, b"outside", 0o644, vec![1; SIZE].into()).await?;
        mkdir(&client, InodeId::ROOT, "team").await
    };
    let Some(volume) = call(run, create).and_then(|team| create_volume(run, team)) else {
        return false;
    };
    let fetched = |run: &Run| run.counters.sum("ministry_client_capabilities_total", "");
    if fetched(run) > 0 {
        trace::breach(format_args!("a full client has fetched capabilities"));
    }
    let (is_over, (sender, receiver)) = (Signal::default(), mpsc::channel(1));
    let (grant, over) = (Grant { volume, ..Grant::default() }, is_over.clone());
    let has_passed =
        start(run, 1, Grant { read_only: true, ..grant }, |client| read(client, receiver))
            && start(run, 2, grant, |client| write(client, sender, over))
            && upheaval::pass(run, volume.root());
    is_over.set();
    let staged = run.counters.sum("ministry_client_staged_files_total", " storage");
    if has_passed && (staged == 0 || fetched(run) == 0) {
        trace::breach(format_args!("{staged} staged files, {} capabilities", fetched(run)));
    }
    has_passed && until_working(run, 0) && recover(run)
}

/// Starts a limited client when all nodes have its grant, because a simulation has no certificates.
fn start<F>(
    run: &mut Run,
    number: u8,
    grant: Grant,
    program: impl FnOnce(Client) -> F + Send + 'static,
) -> bool
where
    F: Future<Output = Result<(), FsError>> + Send,
{
    let (id, shared) = (ClientId([number; 16]), run.shared.clone());
    run.world.order(&Order::Grant(GrantOrder::Set { client: id, grant }));
    let is_sound = run.steps(500);
    shared.works(true);
    run.world.start_guest(
        "limited",
        |_| Subject::Client(id),
        |link, security, mut rng| async move {
            let clock = Arc::new(WorldClock::default());
            let client = connect_by(link, security, &mut rng, clock, Caching::Full).await;
            if let Err(error) = program(client.clone()).await {
                trace::breach(format_args!(
                    "a call of limited client {number} has failed: {error}"
                ));
            }
            client.shutdown().await.ok();
            shared.works(false);
        },
    );
    is_sound
}

async fn create(client: &Client, parent: InodeId, name: &[u8]) -> Result<FileHandle, FsError> {
    Ok(client.create_and_open(&me(), parent, name, 0o644, OpenFlags::READ_WRITE, true).await?.1)
}

async fn resize(client: &Client, file: &FileHandle, size: usize) -> Result<(), FsError> {
    let set = SetAttributes { size: Some(size as u64), ..Default::default() };
    client.setattr_by(&me(), file, set).await.map(drop)
}

async fn write(
    client: Client,
    reader: mpsc::Sender<Round>,
    is_over: Signal,
) -> Result<(), FsError> {
    let lasting = create(&client, client.root(), b"lasting").await?;
    for round in (1..=u8::MAX).take_while(|_| !is_over.is_set()) {
        let own = mkdir(&client, client.root(), &round.to_string()).await?;
        let staged = create(&client, own, b"staged").await?;
        client.write(&staged, 0, vec![round; SIZE].into()).await?;
        // It has chunks before the log knows it.
        let sparse = create(&client, own, b"sparse").await?;
        resize(&client, &sparse, SIZE).await?;
        expect(&client, &sparse, &[0; SIZE]).await?;
        let moved = create(&client, own, b"moved").await?;
        for (offset, length) in [(0, 100), (100, SIZE - 100)] {
            client.write(&moved, offset, vec![round; length].into()).await?;
            client.fsync(&moved, false).await?;
        }
        client.copy_range((&moved, 0), (&lasting, 0), SIZE as u64).await?;
        resize(&client, &lasting, round.into()).await?;
        client.fallocate(&lasting, 0, SIZE as u64, SpaceChange::Allocate, false).await?;
        client.sync_all().await?;

        let mut cut = vec![round; round.into()];
        cut.resize(SIZE, 0);
        let files = vec![
            (lasting.inode(), cut),
            (staged.inode(), vec![round; SIZE]),
            (moved.inode(), vec![round; SIZE]),
        ];
        let (checking, checked) = tokio::sync::oneshot::channel();
        drop(reader.send((files, checking)).await);
        drop(checked.await);
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn read(client: Client, mut rounds: mpsc::Receiver<Round>) -> Result<(), FsError> {
    while let Some((files, _checking)) = rounds.recv().await {
        for (inode, content) in files {
            expect(&client, &client.open(&me(), inode, OpenFlags::READ).await?, &content).await?;
        }
    }
    Ok(())
}

async fn expect(client: &Client, file: &FileHandle, content: &[u8]) -> Result<(), FsError> {
    if client.read(file, 0, 2 * SIZE).await? != content {
        trace::breach(format_args!("inode {} has wrong content", file.inode()));
    }
    client.seek(file, 0, true).await.map(drop)
}
