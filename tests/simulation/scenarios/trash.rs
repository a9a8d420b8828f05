//! A tree is removed and restored again and again, through failovers, a split and a merge.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{
    Caching, Client, OpenFlags, SetAttributes, SetTime, TrashEvent, TrashFilter,
};
use ministry_types::trash::TrashPolicy;
use ministry_types::volumes::VolumeSetting;
use ministry_types::{FileKind, FsError, InodeId, Timestamp};
use tokio::time::{sleep, timeout};

use super::programs::{self, Signal, call, mkdir, start_with, until_working};
use super::upheaval;
use crate::clients::me;
use crate::run::Run;
use crate::trace;

/// Content that is staged, and then at storage.
const LARGE: Bytes = Bytes::from_static(&[7; 8_192]);
/// Versions of one name: more than a page of the trash.
const VERSIONS: usize = 260;

/// What a restore must bring back.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Object {
    parent: InodeId,
    inode: InodeId,
    links: u32,
    mtime: Timestamp,
    /// `None` for a directory.
    content: Option<Bytes>,
}

/// Objects by the names of their paths, so parents come first.
type Tree = BTreeMap<Vec<Vec<u8>>, Object>;

pub fn play(run: &mut Run) -> bool {
    run.come_up() && try_play(run).is_some()
}

fn try_play(run: &mut Run) -> Option<()> {
    let top = call(run, |client| async move { mkdir(&client, InodeId::ROOT, "team").await })?;
    let volume = programs::create_volume(run, top)?;
    let keep = |run: &mut Run, seconds| {
        let policy = TrashPolicy { keep: Duration::from_secs(seconds) };
        programs::set_volume(run, volume, VolumeSetting::Trash(Some(policy))).then_some(())
    };
    // The clocks of ministers differ by up to two hours.
    keep(run, 24 * 3600)?;
    let (busy, idle, before) = call(run, move |client| async move {
        let (busy, idle) = (fill(&client, top, "busy").await?, fill(&client, top, "idle").await?);
        let before = read(&client, top).await?;
        remove(&client, &read(&client, idle).await?).await?;
        // So that undoing the removals one by one does not bring the time back.
        client
            .setattr(
                &me(),
                idle,
                SetAttributes { mtime: Some(SetTime::Now), ..SetAttributes::default() },
            )
            .await?;
        Ok((busy, idle, before))
    })?;
    let ends = Signal::default();
    let has_ended = ends.clone();
    start_with(run, "remover", Caching::Full, move |client| async move {
        churn(&client, top, busy, has_ended).await.map(|()| client)
    });
    upheaval::pass(run, top).then(|| ends.set())?;
    until_working(run, 0).then_some(())?;
    call(run, move |client| async move {
        // Nothing was removed after the last change of this directory.
        let mut later = TrashFilter::new("/team/idle");
        later.since = Some(Timestamp(client.getattr(&me(), idle).await?.ctime.0 + 1));
        client.restore_trash(&me(), &later, None, &mut drop).await?;
        expect("the tree from before the filter's time", read(&client, idle).await?, Tree::new());
        restore(&client, "/team").await?;
        expect("the whole tree", read(&client, top).await?, before);
        Ok(())
    })?;
    keep(run, 20)?;
    restore_from_journal(run, idle)?;
    keep(run, 1)?;
    call(run, |client| async move { client.remove_tree(&me(), InodeId::ROOT, b"team").await })?;
    call(run, |client| async move {
        // The older versions of `notes` have time left, so their directories stay.
        sleep(Duration::from_secs(8)).await;
        let (mut versions, notes) = (0, TrashFilter::new("/team/idle/own/notes"));
        let count = &mut |event| versions += usize::from(matches!(event, TrashEvent::Done(_)));
        client.list_trash(&me(), &notes, count).await?;
        expect("the versions below expired directories", versions, VERSIONS);
        Ok(())
    })?;
    let is_gone = |run: &Run| run.routing().volumes.get(volume).is_none();
    run.until("the volume expires", 2 * programs::RECOVERS, is_gone).then_some(())?;
    call(run, move |client| async move {
        expect("an expired tree", restore(&client, "/team").await, Err(FsError::NotFound));
        Ok(())
    })?;
    programs::recover(run).then_some(())
}

/// A mount removes one of two names of its new file, and dies. That name is restored without it.
pub fn without_creator(run: &mut Run) -> Option<()> {
    run.come_up().then_some(())?;
    let top = call(run, |client| async move { mkdir(&client, InodeId::ROOT, "team").await })?;
    let (volume, policy) =
        (programs::create_volume(run, top)?, TrashPolicy { keep: Duration::from_hours(24) });
    programs::set_volume(run, volume, VolumeSetting::Trash(Some(policy))).then_some(())?;
    let creator = start_with(run, "creator", Caching::Full, move |client| async move {
        let own = mkdir(&client, top, "own").await?;
        let file = client.put(&me(), own, b"one", 0o644, Bytes::from_static(b"data")).await?;
        client.link(&me(), file.inode, own, b"two").await?;
        client.unlink(&me(), own, b"one").await?;
        std::future::pending().await
    });
    run.steps(3_000).then_some(())?;
    programs::stop(run, creator);
    run.steps(10_000).then_some(())?;
    call(run, move |client| async move {
        restore(&client, "/team").await?;
        expect("the number of restored objects", read(&client, top).await?.len(), 3);
        Ok(())
    })
}

fn expect<T: PartialEq + std::fmt::Debug>(what: &str, found: T, expected: T) {
    if found != expected {
        trace::breach(format_args!("{what} is {found:?} instead of {expected:?}"));
    }
}

async fn fill(client: &Client, parent: InodeId, name: &str) -> Result<InodeId, FsError> {
    let top = mkdir(client, parent, name).await?;
    let mut at = top;
    for level in ["one", "two", "three"] {
        let small = client.put(&me(), at, b"small", 0o644, Bytes::from(level)).await?.inode;
        at = mkdir(client, at, level).await?;
        client.link(&me(), small, at, b"link").await?;
    }
    let large = client.put(&me(), at, b"large", 0o644, LARGE).await?.inode;
    client.fsync(&client.open(&me(), large, OpenFlags::READ_WRITE).await?, false).await?;
    Ok(top)
}

async fn read(client: &Client, top: InodeId) -> Result<Tree, FsError> {
    let (mut tree, mut stack) = (Tree::new(), vec![(top, Vec::new())]);
    while let Some((parent, above)) = stack.pop() {
        for entry in client.list(&me(), parent, 0, 100, false).await?.entries {
            let (inode, path) = (entry.inode, [above.clone(), vec![entry.name]].concat());
            let handle = client.open(&me(), inode, OpenFlags::READ).await?;
            let (of, mut content) = (client.getattr(&me(), inode).await?, None);
            match of.kind {
                FileKind::Directory => stack.push((inode, path.clone())),
                _ => content = Some(client.read(&handle, 0, 10_000).await?),
            }
            tree.insert(path, Object { parent, inode, links: of.links, mtime: of.mtime, content });
        }
    }
    Ok(tree)
}

async fn remove(client: &Client, tree: &Tree) -> Result<(), FsError> {
    for (path, object) in tree.iter().rev() {
        let name = path.last().expect("a path has a name");
        match object.content {
            Some(_) => client.unlink(&me(), object.parent, name).await?,
            None => client.rmdir(&me(), object.parent, name).await?,
        }
    }
    Ok(())
}

async fn restore(client: &Client, path: &str) -> Result<(), FsError> {
    let report = &mut |event| {
        if matches!(event, TrashEvent::Failed(..)) {
            trace::breach(format_args!("the restore of {path} reports {event:?}"));
        }
    };
    client.restore_trash(&me(), &TrashFilter::new(path), None, report).await
}

async fn churn(client: &Client, top: InodeId, busy: InodeId, ends: Signal) -> Result<(), FsError> {
    let (before, mut round) = (read(client, busy).await?, 0);
    while !ends.is_set() {
        round += 1;
        match round % 3 {
            0 => client.remove_tree(&me(), top, b"busy").await?,
            _ => remove(client, &before).await?,
        }
        // Some files are retained by then, and others still wait for their sessions.
        sleep(Duration::from_millis(trace::tick() % 7 * 60)).await;
        if round % 2 == 0 {
            let cut = Duration::from_millis(trace::tick() % 60);
            timeout(cut, restore(client, "/team/busy")).await.unwrap_or(Ok(()))?;
            // The abandoned requests may still restore names that this call has listed.
            client.restore_trash(&me(), &TrashFilter::new("/team/busy"), None, &mut drop).await?;
        }
        restore(client, "/team/busy").await?;
        expect("the restored tree", &read(client, busy).await?, &before);
    }
    Ok(())
}

/// Another client restores files that their creator has only in its journal. One of them is open.
fn restore_from_journal(run: &mut Run, parent: InodeId) -> Option<()> {
    let signals = [Signal::default(), Signal::default()];
    let [removed, restored] = signals.clone();
    start_with(run, "creator", Caching::Full, move |client| async move {
        let (me, own) = (me(), mkdir(&client, parent, "own").await?);
        for version in 0..=VERSIONS {
            client.put(&me, own, b"notes", 0o644, version.to_string().into()).await?;
            client.unlink(&me, own, b"notes").await?;
        }
        let inode = client.put(&me, own, b"open", 0o644, Bytes::new()).await?.inode;
        let handle = client.open(&me, inode, OpenFlags::READ_WRITE).await?;
        client.write(&handle, 0, LARGE).await?;
        client.unlink(&me, own, b"open").await?;
        removed.set();
        restored.wait().await;
        expect("the link count", client.getattr(&me, inode).await?.links, 1);
        expect("the version", client.get(&me, own, b"notes").await?.1, VERSIONS.to_string().into());
        expect("the staged file", client.get(&me, own, b"open").await?.1, LARGE);
        Ok(client)
    });
    let [removed, restored] = signals;
    programs::start(run, "restorer", |client| async move {
        removed.wait().await;
        restore(&client, "/team/idle/own").await?;
        restored.set();
        Ok(client)
    });
    until_working(run, 0).then_some(())
}
