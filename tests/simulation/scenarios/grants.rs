//! Limited clients send every kind of request to ministers and clerks, inside and outside their grants. Another one works
//! with mapped ids meanwhile.

mod probe;
mod requests;
mod sweeps;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_client::{Caching, Client, OpenFlags, RenameMode, SetAttributes};
use ministry_namespace::announcement;
use ministry_roles_node::government::{GrantOrder, Order};
use ministry_transport::Subject;
use ministry_types::grants::{Grant, IdMap, IdRange, Squash};
use ministry_types::operations::{JournalStep, Operation};
use ministry_types::volumes::VolumeId;
use ministry_types::{Attributes, ClientId, FsError, InodeId, Timestamp};
use tokio::time::sleep;

use self::probe::Verdict;
use self::requests::{FILE, Place};
use self::sweeps::{Places, Sweeper, expect};
use super::programs::{
    RECOVERS, Signal, call, create_volume, mkdir, recover, start_with, until_working,
};
use super::upheaval;
use crate::clients::{WorldClock, connect_by, me};
use crate::operator::Operator;
use crate::run::Run;

const TEAM: ClientId = ClientId([1; 16]);
const READER: ClientId = ClientId([2; 16]);
const SQUASHED: ClientId = ClientId([3; 16]);
const MAPPED: ClientId = ClientId([4; 16]);
const RANGE: IdRange = IdRange { local: 0, cluster: 100_000, count: 1_000 };
/// Time in which all nodes apply an order, in milliseconds.
const APPLIED: u64 = 500;

pub fn play(run: &mut Run) -> bool {
    run.come_up() && check(run) == Some(true)
}

fn check(run: &mut Run) -> Option<bool> {
    let team = place(run, InodeId::ROOT, Some("team"))?;
    let root = team.volume.root();
    let inside = [team, place(run, root, Some("nested"))?];
    let outside = [place(run, InodeId::ROOT, Some("other"))?, place(run, InodeId::ROOT, None)?];
    let places = Places { inside, outside };
    let work = call(run, move |client| async move {
        let work = mkdir(&client, root, "work").await?;
        client.setattr(&me(), work, owner(RANGE.cluster)).await.map(|_| work)
    })?;
    let grant = Grant { volume: team.volume, ..Grant::default() };
    set_grant(run, TEAM, grant);
    set_grant(run, READER, Grant { read_only: true, ..Grant::default() });
    set_grant(
        run,
        SQUASHED,
        Grant { ids: IdMap { squash: Squash::Root, ..IdMap::default() }, ..grant },
    );
    set_grant(
        run,
        MAPPED,
        Grant {
            ids: IdMap { uids: Some(RANGE), gids: Some(RANGE), squash: Squash::None },
            ..grant
        },
    );
    let before = attributes(run, outside)?;

    let is_sound = run.steps(APPLIED)
        && sweep(run, READER, places, |of| of.read_only().boxed())
        && sweep(run, SQUASHED, places, |of| of.ids().boxed())
        && journal_into_foreign_directory(run, places);
    let (is_over, rounds) = (Signal::default(), Arc::<AtomicUsize>::default());
    start_worker(run, is_over.clone(), Arc::clone(&rounds));
    let is_sound = is_sound
        && upheaval::pass_with(run, root, |run, stage| {
            let (inside, outside) = (inside[stage as usize / 2], outside[stage as usize % 2]);
            sweep(run, TEAM, places, move |of| of.path(inside, outside).boxed())
        });
    is_over.set();
    (is_sound && until_working(run, 0)).then_some(())?;

    expect("the objects outside", attributes(run, outside)?, before);
    call(run, move |client| check_work(client, work, rounds.load(Ordering::Relaxed)))?;
    Some(change_grant(run, places, Grant { read_only: true, ..grant }) && recover(run))
}

/// Creates a place, in a new volume if that has a name.
fn place(run: &mut Run, parent: InodeId, volume: Option<&'static str>) -> Option<Place> {
    let volume = match volume {
        Some(name) => {
            let root = call(run, move |client| async move { mkdir(&client, parent, name).await })?;
            create_volume(run, root)?
        }
        None => VolumeId::ROOT,
    };
    call(run, move |client| async move {
        let directory = mkdir(&client, volume.root(), "place").await?;
        let file = client.put(&me(), directory, FILE, 0o600, Bytes::from("secret")).await?.inode;
        Ok(Place { volume, directory, file })
    })
}

fn owner(id: u32) -> SetAttributes {
    SetAttributes { uid: Some(id), gid: Some(id), ..Default::default() }
}

fn set_grant(run: &Run, client: ClientId, grant: Grant) {
    run.world.order(&Order::Grant(GrantOrder::Set { client, grant }));
}

/// Each change and each access of these places would show in the result.
fn attributes(run: &mut Run, places: [Place; 2]) -> Option<Vec<Attributes>> {
    call(run, move |client| async move {
        let mut found = Vec::new();
        for at in places {
            found.push(client.getattr(&me(), at.directory).await?);
            found.push(client.getattr(&me(), at.file).await?);
        }
        Ok(found)
    })
}

/// Returns the signal of its end.
fn start_sweeper(
    run: &mut Run,
    id: ClientId,
    places: Places,
    program: impl FnOnce(&Sweeper) -> BoxFuture<'_, Verdict> + Send + 'static,
) -> Signal {
    let (routing, has_ended) = (Arc::new(run.routing().clone()), Signal::default());
    let signal = has_ended.clone();
    run.world.start_guest(
        "sweeper",
        |_| Subject::Client(id),
        |link, security, _| async move {
            let sweeper = Sweeper { peers: Operator::new(link, security).peers(), routing, places };
            expect("a sweep", program(&sweeper).await, Ok(()));
            signal.set();
        },
    );
    has_ended
}

fn sweep(
    run: &mut Run,
    id: ClientId,
    places: Places,
    program: impl FnOnce(&Sweeper) -> BoxFuture<'_, Verdict> + Send + 'static,
) -> bool {
    let has_ended = start_sweeper(run, id, places, program);
    run.until("a sweep ends", RECOVERS, |_| has_ended.is_set())
}

/// A limited client journals the removal of an empty directory that another one has for itself.
fn journal_into_foreign_directory(run: &mut Run, places: Places) -> bool {
    let (parent, is_owned) = (places.inside[0].volume.root(), Signal::default());
    let signal = is_owned.clone();
    let is_removed = start_sweeper(run, TEAM, places, move |of| {
        Box::pin(async move {
            signal.wait().await;
            let probe = of.probe(parent).await?;
            let operation = Operation::RemoveDirectory { parent, name: "foreign".into() };
            // Both steps have the same outcome, and so the same digest.
            let step = JournalStep { operation, ..announcement(parent, Timestamp(1)) };
            probe.send_journal(vec![step]).await?;
            probe.close().await
        })
    });
    start_with(run, "owner", Caching::Full, move |client| async move {
        let own = mkdir(&client, parent, "foreign").await?;
        mkdir(&client, own, "first").await?;
        client.rmdir(&me(), own, b"first").await?;
        client.sync_all().await?;
        is_owned.set();
        is_removed.wait().await;
        expect("a removed directory", mkdir(&client, own, "late").await.is_ok(), false);
        client.sync_all().await.map(|()| client)
    });
    until_working(run, 0)
}

/// Checks that a session is not renewed under the next grant.
fn change_grant(run: &mut Run, places: Places, grant: Grant) -> bool {
    let is_open = Signal::default();
    let signal = is_open.clone();
    let has_ended = start_sweeper(run, TEAM, places, move |of| {
        Box::pin(async move {
            let probe = of.probe(grant.root()).await?;
            signal.set();
            sleep(Duration::from_millis(APPLIED)).await;
            expect("an old session", probe.keep_alive().await, Err(FsError::LocksLost));
            probe.close().await
        })
    });
    let is_sound = run.until("a session opens", RECOVERS, |_| is_open.is_set());
    set_grant(run, TEAM, grant);
    is_sound && run.until("the session ends", RECOVERS, |_| has_ended.is_set())
}

/// Inline, staged or in chunks.
fn content(round: usize) -> Bytes {
    vec![round as u8; [100, 9_000, 300_000][round % 3]].into()
}

fn start_worker(run: &mut Run, is_over: Signal, rounds: Arc<AtomicUsize>) {
    let shared = run.shared.clone();
    shared.works(true);
    run.world.start_guest(
        "mapped",
        |_| Subject::Client(MAPPED),
        |link, security, mut rng| async move {
            let client = connect_by(
                link,
                security,
                &mut rng,
                Arc::new(WorldClock::default()),
                Caching::Full,
            )
            .await;
            while !is_over.is_set() {
                expect(
                    "the work",
                    work(&client, rounds.fetch_add(1, Ordering::Relaxed)).await,
                    Ok(()),
                );
                sleep(Duration::from_millis(250)).await;
            }
            expect("the sync", client.sync_all().await, Ok(()));
            client.shutdown().await.ok();
            shared.works(false);
        },
    );
}

async fn work(client: &Client, round: usize) -> Verdict {
    let (top, name) = (client.resolve(&me(), b"/../work").await?.inode, round.to_string());
    let own = mkdir(client, top, "own").await?;
    let (_, file) =
        client.create_and_open(&me(), own, FILE, 0o600, OpenFlags::READ_WRITE, true).await?;
    client.write(&file, 0, content(round)).await?;
    expect("the shown owner", client.setattr(&me(), file.inode(), owner(5)).await?.uid, 5);
    client.rename(&me(), (own, FILE), (top, name.as_bytes()), RenameMode::NoReplace).await?;
    expect("the path", client.path_of(&me(), file.inode()).await?, format!("/work/{name}").into());
    client.rmdir(&me(), top, b"own").await
}

async fn check_work(client: Client, work: InodeId, rounds: usize) -> Verdict {
    expect("some work", rounds >= 3, true);
    for round in 0..rounds {
        let (of, data) = client.get(&me(), work, round.to_string().as_bytes()).await?;
        expect(
            round,
            (of.uid, of.gid, data == content(round)),
            (RANGE.cluster + 5, RANGE.cluster + 5, true),
        );
    }
    Ok(())
}
