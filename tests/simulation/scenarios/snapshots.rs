//! Three mounts take turns to write the next number into the next file. They signal outside of the file system, and never sync.

pub mod busy;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use ministry_client::{Caching, Client, OpenFlags, Snapshot};
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::programs::{
    RECOVERS, Signal, begin_migration, call, create_volume, kill, kill_nodes, minister, mkdir,
    operate, president, recover, start_with, until_migrated, until_working,
};
use super::upheaval;
use crate::clients::me;
use crate::run::Run;
use crate::scenarios::bad_node::is_whole;
use crate::trace;
use crate::world::node_count;

const MOUNTS: usize = 3;
/// Snapshots without a fault.
const CALM: usize = 12;

/// A snapshot with the numbers that can be its last.
type Taken = (Snapshot, RangeInclusive<usize>);

#[derive(Clone, Default)]
struct Relay {
    top: InodeId,
    files: Vec<InodeId>,
    /// The last number whose write has returned.
    count: Arc<Mutex<usize>>,
    taken: Arc<Mutex<Vec<Taken>>>,
    is_over: Signal,
}

pub fn play(run: &mut Run, seed: u64) -> Option<()> {
    run.come_up().then_some(())?;
    // With six files, each has one writer, who keeps its data. With seven, the writers change.
    let (relay, moving) = prepare(run, 6 + seed as usize % 2)?;
    for mount in 0..MOUNTS {
        let relay = relay.clone();
        start_with(run, "writer", Caching::Full, move |client| relay.write(client, mount));
    }
    for _ in 0..CALM {
        // The ministries then take it at different times.
        let slow = run.draw(0..node_count() as u64) as usize;
        run.world.slow_disk(slow, Some(25));
        relay.take(run, |_| true)?;
        run.world.slow_disk(slow, None);
    }
    let early = relay.read_all(run)?;
    for victim in [Some(MinistryId::ROOT), Some(MinistryId(2)), None] {
        let (node, delay) =
            (victim.map(|id| minister(run, id)).or(president(run))?, run.draw(0..120));
        relay.take(run, |run| run.steps(delay) && kill_nodes(run, node..node + 1))?;
        run.until("the node is back", RECOVERS, is_whole).then_some(())?;
    }
    upheaval::pass_with(run, moving, |run, _| {
        relay.take(run, |_| true).is_some() && run.until("the node is back", RECOVERS, is_whole)
    })
    .then_some(())?;
    run.steps(200);
    relay.is_over.set();
    until_working(run, 0).then_some(())?;
    relay.take(run, |_| true)?;
    kill(run, None).then_some(())?;
    let late = relay.read_all(run)?;
    if late[..CALM] != early {
        trace::breach(format_args!("the snapshots had {early:?}, and now have {late:?}"));
    }
    let all = relay.taken.lock().clone();
    operate(run, |operator| async move {
        for (row, _) in all {
            operator.delete_snapshot(row.id).await;
        }
    });
    (recover(run) && run.until("the shadows are gone", 2 * RECOVERS, Run::has_no_orphans))
        .then_some(())
}

/// Also returns a directory with files of the first ministry.
fn prepare(run: &mut Run, count: usize) -> Option<(Relay, InodeId)> {
    let (top, directories, files) = call(run, move |client| async move {
        let (top, mut files) = (mkdir(&client, InodeId::ROOT, "top").await?, Vec::new());
        let directories = [mkdir(&client, top, "one").await?, mkdir(&client, top, "two").await?];
        for number in 0..count {
            let content = vec![0; if number < 2 { 8 } else { 300_000 }].into();
            files.push(
                client
                    .put(&me(), directories[number % 2], &[b'a' + number as u8], 0o644, content)
                    .await?
                    .inode,
            );
        }
        Ok((top, directories, files))
    })?;
    create_volume(run, top)?;
    begin_migration(run, MigrationGoal::Split { roots: vec![directories[1]], nodes: Vec::new() })?;
    until_migrated(run).then(|| (Relay { top, files, ..Relay::default() }, directories[0]))
}

impl Relay {
    async fn write(self, client: Client, mount: usize) -> Result<Client, FsError> {
        let mut handles = std::collections::BTreeMap::new();
        while !self.is_over.is_set() {
            let next = *self.count.lock() + 1;
            if next % MOUNTS == mount {
                let inode = self.files[next % self.files.len()];
                let handle = match handles.remove(&inode) {
                    Some(handle) => handle,
                    None => client.open(&me(), inode, OpenFlags::READ_WRITE).await?,
                };
                client.write(&handle, 0, next.to_le_bytes().to_vec().into()).await?;
                *self.count.lock() = next;
                handles.insert(inode, handle);
            }
            sleep(Duration::from_millis(1)).await;
        }
        Ok(client)
    }

    fn take(&self, run: &mut Run, meanwhile: impl FnOnce(&mut Run) -> bool) -> Option<()> {
        let (pause, before) = (run.draw(0..300), self.taken.lock().len());
        run.steps(pause);
        self.order(run);
        (meanwhile(run)
            && run.until("a snapshot is taken", RECOVERS / 2, |_| self.taken.lock().len() > before))
        .then_some(())
    }

    /// Starts an operator who takes a snapshot.
    fn order(&self, run: &mut Run) {
        let relay = self.clone();
        operate(run, move |operator| async move {
            let first = *relay.count.lock();
            let row = operator.take_snapshot(relay.top).await;
            relay.taken.lock().push((row, first..=*relay.count.lock() + 1));
        });
    }

    /// Returns the last number of each snapshot.
    fn read_all(&self, run: &mut Run) -> Option<Vec<usize>> {
        let all = self.taken.lock().clone();
        all.into_iter().map(|(row, bounds)| self.read(run, row, bounds)).collect()
    }

    fn read(&self, run: &mut Run, row: Snapshot, bounds: RangeInclusive<usize>) -> Option<usize> {
        let (files, id) = (self.files.clone(), row.id);
        let found = call(run, |client| async move {
            let (view, mut found) = (client.view_of(row), Vec::new());
            for inode in files {
                let bytes = view.open(&me(), inode, OpenFlags::READ).await?.read(0, 8).await?;
                found.push(usize::from_le_bytes(bytes[..].try_into().unwrap()));
            }
            Ok(found)
        })?;
        let (last, mut expected) = (*found.iter().max()?, vec![0; found.len()]);
        (1..=last).for_each(|number| expected[number % found.len()] = number);
        if found != expected || !bounds.contains(&last) {
            trace::breach(format_args!(
                "snapshot {id} has {found:?}, which is no prefix that ends in {bounds:?}"
            ));
        }
        Some(last)
    }
}
