//! A watcher gets each change once, with its path and in its order, while ministers fail and directories migrate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ministry_client::EventKind::{self, Attributes, Created, MovedFrom, MovedTo, Removed};
use ministry_client::{Caching, Client, NewObject, WatchOptions};
use ministry_types::operations::{RenameMode, SetAttributes};
use ministry_types::{FsError, InodeId};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::programs::{RECOVERS, Signal, call, mkdir, start, start_with, until_working};
use super::upheaval;
use crate::clients::me;
use crate::run::Run;
use crate::trace;

/// Pause of a writer after each round.
const PAUSE: Duration = Duration::from_millis(100);
/// The watcher resumes from its cursor after so many events.
const RESUMES_AFTER: usize = 7;

/// The events of each directory's names and of each file's attributes, in order.
#[derive(Clone, Default)]
struct Events(Arc<Mutex<BTreeMap<InodeId, Vec<String>>>>);

impl Events {
    fn add(&self, of: InodeId, kind: EventKind, path: &str) {
        self.0.lock().entry(of).or_default().push(format!("{} {path}", kind.word()));
    }
}

pub fn play(run: &mut Run) -> Option<()> {
    run.come_up().then_some(())?;
    let (top, moving, places, cursor) = call(run, |client| async move {
        let top = mkdir(&client, InodeId::ROOT, "top").await?;
        let (moving, mut places) = (mkdir(&client, top, "moving").await?, Vec::new());
        for name in ["a", "b"] {
            places.push((
                name,
                mkdir(&client, moving, name).await?,
                mkdir(&client, top, name).await?,
            ));
        }
        let watch = client.watch(&me(), top, WatchOptions::tree()).await.unwrap();
        mkdir(&client, InodeId::ROOT, "unwatched").await?;
        Ok((top, moving, places, watch.cursor().to_string()))
    })?;
    let (made, seen) = (Events::default(), Events::default());
    let (is_over, is_read) = (Signal::default(), Signal::default());
    let (events, ends) = (seen.clone(), is_read.clone());
    start(run, "watcher", move |client| follow(client, top, cursor, events, ends));
    for (place, cache) in places.into_iter().zip([Caching::None, Caching::Full]) {
        let (made, is_over) = (made.clone(), is_over.clone());
        start_with(run, "writer", cache, move |client| async move {
            for number in (0..).take_while(|_| !is_over.is_set()) {
                round(&client, place, number, &made).await?;
                sleep(PAUSE).await;
            }
            Ok(client)
        });
    }
    upheaval::pass(run, moving).then_some(())?;
    is_over.set();
    (run.until("the writers end", RECOVERS, |run| run.shared.working() == 1) && run.steps(500))
        .then_some(())?;
    is_read.set();
    until_working(run, 0).then_some(())?;
    let (made, seen) = (made.0.lock(), seen.0.lock());
    if let Some(inode) = made.keys().chain(seen.keys()).find(|of| made.get(of) != seen.get(of)) {
        let (made, seen) = (made.get(inode), seen.get(inode));
        trace::breach(format_args!(
            "inode {inode} had the changes {made:?}, but the events {seen:?}"
        ));
    }
    call(run, change_file_with_many_names)?;
    (!trace::is_broken()).then_some(())
}

/// Their paths are too long for one publication.
async fn change_file_with_many_names(client: Client) -> Result<(), FsError> {
    const NAMES: usize = 300;
    let mut directory = InodeId::ROOT;
    for _ in 0..14 {
        directory = mkdir(&client, directory, &"d".repeat(250)).await?;
    }
    let mut watch = client.watch(&me(), directory, WatchOptions::tree()).await.unwrap();
    let file = client.create(&me(), directory, b"0", NewObject::file(0o644)).await?.inode;
    for number in 1..NAMES {
        client.link(&me(), file, directory, number.to_string().as_bytes()).await?;
    }
    let private = SetAttributes { permissions: Some(0o600), ..Default::default() };
    client.setattr(&me(), file, private).await?;
    let mut paths = BTreeSet::new();
    while paths.len() < NAMES {
        match watch.next().await {
            Ok(event) if event.kind != Attributes || paths.insert(event.path.clone()) => {}
            other => {
                trace::breach(format_args!("after {} names, a watch gives {other:?}", paths.len()));
                break;
            }
        }
    }
    // As `chmod -R` does.
    const CHANGES: u32 = 20;
    let (me, mut events) = (me(), 0);
    let set = |mode| SetAttributes { permissions: Some(mode), ..Default::default() };
    let changes = Vec::from_iter((0..CHANGES).map(|mode| client.setattr(&me, file, set(mode))));
    futures::future::try_join_all(changes).await?;
    mkdir(&client, directory, "end").await?;
    while watch.next().await.is_ok_and(|event| event.kind != Created) {
        events += 1;
    }
    if !(NAMES..NAMES * CHANGES as usize * 3 / 4).contains(&events) {
        trace::breach(format_args!("{CHANGES} changes at once have caused {events} events"));
    }
    Ok(())
}

/// Builds a directory on one side of the border, and takes it apart on the other.
async fn round(
    client: &Client,
    (name, inner, outer): (&str, InodeId, InodeId),
    number: u32,
    made: &Events,
) -> Result<(), FsError> {
    let (directory_name, file_name) = (format!("d{number}"), format!("f{number}"));
    let (d, f) = (directory_name.as_bytes(), file_name.as_bytes());
    let (old, new) = (format!("moving/{name}/d{number}"), format!("{name}/d{number}"));
    let directory = mkdir(client, inner, &directory_name).await?;
    made.add(inner, Created, &old);
    let file = client.create(&me(), directory, f, NewObject::file(0o644)).await?.inode;
    made.add(directory, Created, &format!("{old}/{file_name}"));
    client.rename(&me(), (inner, d), (outer, d), RenameMode::Replace).await?;
    made.add(inner, MovedFrom, &old);
    made.add(outer, MovedTo, &new);
    let private = SetAttributes { permissions: Some(0o600), ..Default::default() };
    client.setattr(&me(), file, private).await?;
    made.add(file, Attributes, &format!("{new}/{file_name}"));
    client.unlink(&me(), directory, f).await?;
    made.add(directory, Removed, &format!("{new}/{file_name}"));
    client.rmdir(&me(), outer, d).await?;
    made.add(outer, Removed, &new);
    Ok(())
}

async fn follow(
    client: Client,
    top: InodeId,
    mut cursor: String,
    seen: Events,
    ends: Signal,
) -> Result<Client, FsError> {
    while !ends.is_set() {
        let options = WatchOptions::tree().after(cursor.parse().unwrap());
        let mut watch = client.watch(&me(), top, options).await.unwrap();
        for _ in 0..RESUMES_AFTER {
            let Ok(event) = timeout(3 * PAUSE, watch.next()).await else { break };
            let event = event.unwrap();
            let of = if event.kind == Attributes { event.inode } else { event.parent };
            seen.add(of, event.kind, &String::from_utf8_lossy(&event.path));
        }
        cursor = watch.cursor().to_string();
    }
    Ok(client)
}
