//! What a master of file data learns from a ministry about files whose content is ahead of the log.

use std::collections::BTreeSet;
use std::sync::Arc;

use ministry_client::{Caching, NewObject, OpenFlags};
use ministry_roles_node::registry;
use ministry_roles_node::storekeeper::Registered;
use ministry_transport::Subject;
use ministry_types::InodeId;
use tokio::sync::{oneshot, watch};

use super::programs::{RECOVERS, call, mkdir, start_with, until_working};
use crate::clients::me;
use crate::operator::Operator;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

/// Shorter than the time after which a client sends staged content to its ministry, in milliseconds.
const PAUSE: u64 = 500;
/// Time after which the president knows the free space of all nodes.
const DISKS_REPORTED: u64 = 3_000;

fn expect(run: &mut Run, file: InodeId, is_right: fn(&Registered) -> bool) -> Option<()> {
    let (sender, mut receiver) = oneshot::channel();
    let (_map, map) = watch::channel(Arc::new(run.map().clone()));
    let master = run.world.id(0);
    run.world.start_guest(
        "master",
        |_| Subject::Node(master),
        move |link, who, _| async move {
            drop(
                sender.send(
                    registry::at_ministers(Operator::new(link, who).peers(), map)(file).await,
                ),
            );
        },
    );
    run.until("the ministry answers", RECOVERS, |_| !receiver.is_empty());
    let answer = receiver.try_recv().ok()?;
    if !answer.as_ref().is_some_and(is_right) {
        trace::breach(format_args!("inode {file} counts as {answer:?}"));
    }
    Some(())
}

pub fn play(run: &mut Run) -> Option<()> {
    (run.come_up() && run.steps(DISKS_REPORTED)).then_some(())?;
    let writer = start_with(run, "writer", Caching::Full, |client| async move {
        let (own, flags) = (mkdir(&client, InodeId::ROOT, "own").await?, OpenFlags::READ_WRITE);
        let (_, file) = client.create_and_open(&me(), own, b"staged", 0o644, flags, true).await?;
        // After its first write, a client asks whether storage has room. It stages nothing before the answer.
        client.write(&file, 0, vec![1].into()).await?;
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        client.write(&file, 0, vec![1; 20_000].into()).await?;
        client.close(file).await.ok();
        // The journal waits for the content of the first file, so the log does not have the second yet.
        let (_, file) = client.create_and_open(&me(), own, b"second", 0o644, flags, true).await?;
        client.write(&file, 0, vec![2; 20_000].into()).await?;
        client.close(file).await.ok();
        client.flush_all().await?;
        Ok(client)
    });
    let stored =
        |run: &Run| BTreeSet::from_iter((0..node_count()).flat_map(|node| run.world.objects(node)));
    while stored(run).len() < 2 && run.shared.working() > 0 {
        run.steps(1).then_some(())?;
    }
    let staged = stored(run).iter().map(|object| object.inode).max().expect("content is stored");
    run.world.pause(writer, PAUSE);
    expect(run, staged, |answer| *answer == Registered::Pending)?;
    expect(run, InodeId(staged.0 + 1), |answer| *answer == Registered::Removed)?;
    until_working(run, 0).then_some(())?;
    expect(run, staged, |answer| matches!(answer, Registered::Exists(marks) if marks.len() == 1))?;
    let inline = call(run, |client| async move {
        client.create(&me(), InodeId::ROOT, b"inline", NewObject::file(0o644)).await
    })?;
    expect(run, inline.inode, |answer| *answer == Registered::Pending)
}
