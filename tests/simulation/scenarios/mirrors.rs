//! A mirror follows a busy tree while both sides fail over and migrate. It is stopped once, and another takes over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, NewObject, OpenFlags, RenameMode, XattrMode};
use ministry_mirror::{ClusterTree, Error, Mirror, STATE_FOLDER, Source, Summary};
use ministry_types::{Attributes, FileKind, FsError, InodeId};
use rand::prelude::*;
use tokio::time::sleep;

use super::programs::{RECOVERS, Signal, call, mkdir, start, start_with, stop, until_working};
use super::upheaval::{self, Stage};
use crate::clients::me;
use crate::network::HostId;
use crate::run::Run;
use crate::trace;

/// Pause of the writer after each change.
const PAUSE: Duration = Duration::from_millis(150);
/// Time in which the target must catch up, in milliseconds.
const LAG: u64 = 5_000;

pub fn play(run: &mut Run, seed: u64) -> Option<()> {
    run.come_up().then_some(())?;
    let (top, source, target) = call(run, |client| async move {
        let top = mkdir(&client, InodeId::ROOT, "top").await?;
        let source = mkdir(&client, top, "source").await?;
        client.put(&me(), source, b"last", 0o644, "old".into()).await?;
        Ok((top, source, mkdir(&client, top, "target").await?))
    })?;
    let (is_over, is_compared) = (Signal::default(), Signal::default());
    let (first, ends) = (follow(run, &is_compared)?, is_over.clone());
    start_with(run, "writer", Caching::Full, move |client| async move {
        let (mut rng, mut directories) = (SmallRng::seed_from_u64(seed), vec![source]);
        while !ends.is_set() {
            // Many random changes are impossible.
            if let Err(error @ (FsError::TimedOut | FsError::Damaged)) =
                change(&client, &mut directories, &mut rng).await
            {
                return Err(error);
            }
            sleep(PAUSE).await;
        }
        client.put(&me(), source, b"last", 0o644, "new".into()).await?;
        Ok(client)
    });
    let replace = |run: &mut Run, stage| {
        stage != Stage::Failover || {
            stop(run, first);
            follow(run, &is_compared).is_some()
        }
    };
    upheaval::pass_with(run, top, replace).then_some(())?;
    is_over.set();
    run.until("the writer ends", RECOVERS, |run| run.shared.working() == 1).then_some(())?;
    start(run, "rival", |client| async move {
        match mirror(&client).await.run().await {
            Err(Error::Busy(_)) => {}
            other => trace::breach(format_args!("a second mirror has run: {other:?}")),
        }
        Ok(client)
    });
    run.steps(LAG).then_some(())?;
    start_with(run, "judge", Caching::Read, move |client| async move {
        let (source, target) = (read(&client, source).await?, read(&client, target).await?);
        if let Some(path) =
            source.keys().chain(target.keys()).find(|at| source.get(*at) != target.get(*at))
        {
            trace::breach(format_args!(
                "'{path}' is {:?}, but its copy {:?}",
                source.get(path),
                target.get(path)
            ));
        }
        Ok(client)
    });
    until_working(run, 1).then_some(())?;
    is_compared.set();
    until_working(run, 0).then_some(())
}

async fn mirror(client: &Client) -> Mirror {
    let open = |path: &'static str| ClusterTree::new(client.clone(), me(), "", path.as_ref());
    let (source, target) = (open("/top/source").await.unwrap(), open("/top/target").await.unwrap());
    Mirror::new(Source::tree(Arc::new(source)), Arc::new(target))
}

/// Starts a mirror, and runs until its first pass is over.
fn follow(run: &mut Run, ends: &Signal) -> Option<HostId> {
    let (ends, has_passed) = (ends.clone(), Signal::default());
    let signal = has_passed.clone();
    let host = start_with(run, "mirror", Caching::Full, move |client| async move {
        let mut report = |round: Summary| {
            signal.set();
            if let Some(problem) = round.problems.iter().find(|of| !matches!(of, Error::Changed(_)))
            {
                trace::breach(format_args!("the mirror reports: {problem}"));
            }
        };
        let mirror = mirror(&client).await;
        tokio::select! {
            biased;
            () = async { while !ends.is_set() { sleep(PAUSE).await } } => {}
            Err(error) = mirror.follow(&mut report) => trace::breach(format_args!("the mirror ends: {error}")),
        }
        Ok(client)
    });
    run.until("the first pass ends", RECOVERS, |_| has_passed.is_set()).then_some(host)
}

async fn change(
    client: &Client,
    directories: &mut Vec<InodeId>,
    rng: &mut SmallRng,
) -> Result<(), FsError> {
    let [(parent, name), (to, new)] =
        [(); 2].map(|()| (*directories.choose(rng).unwrap(), [rng.random_range(b'a'..b'e')]));
    let (me, data) = (&me(), Bytes::from(rng.random::<[u8; 8]>().repeat(rng.random_range(1..700))));
    let inode = client.lookup(me, parent, &name).await.map(|found| found.inode);
    match rng.random_range(0..10) {
        0 if directories.len() < 5 => {
            directories
                .push(client.create(me, parent, &name, NewObject::directory(0o750)).await?.inode);
        }
        0..3 => drop(client.put(me, parent, &name, 0o640, data).await?),
        3 => {
            let file = client.open(me, inode?, OpenFlags::READ_WRITE).await?;
            client.write(&file, rng.random_range(0..20_000), data).await?;
            client.flush(&file).await?;
        }
        4 => client.setxattr(me, inode?, b"user.x", data.slice(..8), XattrMode::Either).await?,
        5 => drop(client.link(me, inode?, to, &new).await?),
        6 => client.rename(me, (parent, &name), (to, &new), RenameMode::Exchange).await?,
        7 | 8 => client.rename(me, (parent, &name), (to, &new), RenameMode::Replace).await?,
        _ => client.unlink(me, parent, &name).await?,
    }
    Ok(())
}

/// Describes each path, without the code under test.
async fn read(client: &Client, top: InodeId) -> Result<BTreeMap<String, String>, FsError> {
    let (me, mut all) = (&me(), BTreeMap::new());
    let mut open = vec![(String::new(), top, b".".to_vec())];
    while let Some((path, parent, name)) = open.pop() {
        let Attributes { inode, kind, permissions, links, mtime, .. } =
            client.lookup(me, parent, &name).await?;
        let mut content = None;
        if kind == FileKind::Directory {
            let entries = client.list(me, inode, 0, 1000, false).await?.entries.into_iter();
            let names =
                entries.map(|entry| entry.name).filter(|name| name != STATE_FOLDER.as_bytes());
            open.extend(names.map(|name| (format!("{path}/{}", name.escape_ascii()), inode, name)));
        } else {
            content =
                Some((links, ministry_tests::tree::sum(&client.get(me, parent, &name).await?.1)));
        }
        let xattr = client.getxattr(me, inode, b"user.x").await;
        all.insert(path, format!("{permissions:o} {mtime:?} {xattr:?} {content:?}"));
    }
    Ok(all)
}
