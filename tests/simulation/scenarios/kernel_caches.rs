//! However a lease ends, others wait for the kernel that uses it. Its own client does not, and a failover takes no longer.

use std::sync::Arc;
use std::time::Duration;

use ministry_client::{Caching, Client};
use ministry_types::limits::READ_LEASE;
use ministry_types::operations::RenameMode;
use ministry_types::{InodeId, MinistryId};
use tokio::time::sleep;

use super::programs::{
    RECOVERS, Signal, call, drain, kill, minister, mkdir, recover, start, start_with, stop,
    until_working,
};
use super::serving;
use crate::clients::me;
use crate::kernel::Kernel;
use crate::run::Run;
use crate::trace;

/// Longest call in a failover, in milliseconds: the same as without kernel caches.
const PAUSE_MAX: u64 = 1_000;
/// Number of objects that displace another from a small cache.
const OTHERS: usize = 20;

/// How the lease ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Recall,
    Eviction,
    Failover,
    Handover,
    FailoverBesideStoppedClient,
}

pub fn play(run: &mut Run) -> bool {
    let create = |client: Client| async move {
        let mut inodes = Vec::new();
        for number in 0..=OTHERS {
            inodes.push(mkdir(&client, InodeId::ROOT, &number.to_string()).await?);
        }
        Ok(inodes)
    };
    let Some(inodes) = run.come_up().then(|| call(run, create)).flatten() else { return false };
    let ends = [
        End::Recall,
        End::Eviction,
        End::Failover,
        End::FailoverBesideStoppedClient,
        End::Handover,
    ];
    work_alone(run) && ends.into_iter().all(|end| change_beside_kernel(run, end, inodes.clone()))
}

/// The move of a directory makes the minister recall both parents from their own client.
fn work_alone(run: &mut Run) -> bool {
    start_with(run, "alone", Caching::Full, |client| async move {
        let kernel = Arc::new(Kernel::default());
        kernel.attach(&client);
        let from = mkdir(&client, InodeId::ROOT, "from").await?;
        let to = mkdir(&client, from, "to").await?;
        mkdir(&client, from, "moved").await?;
        kernel.fill(&client, from, READ_LEASE);
        client.rename(&me(), (from, b"moved"), (to, b"moved"), RenameMode::Replace).await?;
        if kernel.stat(from).is_none() {
            trace::breach("a client has waited for its own kernel");
        }
        Ok(client)
    });
    until_working(run, 0)
}

fn change_beside_kernel(run: &mut Run, end: End, inodes: Vec<InodeId>) -> bool {
    let (kernel, directory) = (Arc::new(Kernel::default()), inodes[0]);
    let (may_change, has_changed) = (Signal::default(), Signal::default());
    let (own, is_over) = (Arc::clone(&kernel), has_changed.clone());
    let reader = start_with(run, "reader", Caching::Read, move |client| async move {
        own.attach(&client);
        let others = if end == End::Eviction { &inodes[1..] } else { &[] };
        client.set_cache_size(3_000);
        while !is_over.is_set() {
            if others.is_empty() || own.stat(directory).is_none() {
                for _ in 0..3 {
                    client.getattr(&me(), directory).await?;
                }
                own.fill(&client, directory, READ_LEASE);
                for other in others {
                    client.getattr(&me(), *other).await?;
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(client)
    });
    let (readers, begins) = (Arc::clone(&kernel), may_change.clone());
    start(run, "changer", move |client| async move {
        let mut links = client.getattr(&me(), directory).await?.links;
        begins.wait().await;
        // Only some rounds meet the keep-alive that gives the evicted lease up.
        for _ in 0..if end == End::Eviction { 12 } else { 1 } {
            let began = trace::tick();
            mkdir(&client, directory, &links.to_string()).await?;
            links += 1;
            let pause = trace::tick() - began;
            trace::note(format_args!("{end:?}: the change has taken {pause} ms"));
            if readers.stat(directory).is_some_and(|cached| cached.links != links) {
                trace::breach(format_args!("{end:?}: a kernel has old attributes"));
            } else if pause > PAUSE_MAX {
                trace::breach(format_args!("{end:?}: a pause of {pause} ms"));
            }
            sleep(READ_LEASE * 3 / 4).await;
        }
        has_changed.set();
        Ok(client)
    });
    run.steps(200);
    run.until("the kernel is warm", RECOVERS, |_| kernel.stat(directory).is_some());
    if end == End::Handover {
        let old = minister(run, MinistryId::ROOT);
        drain(run, old, true);
        run.until("a successor", RECOVERS, |run| serving(run).iter().any(|new| *new != old));
    } else if end == End::FailoverBesideStoppedClient {
        stop(run, reader);
    }
    may_change.set();
    if matches!(end, End::Failover | End::FailoverBesideStoppedClient) {
        // The session of the stopped client must have ended before the next minister comes.
        return kill(run, Some(MinistryId::ROOT))
            && until_working(run, 0)
            && run.steps(6_000)
            && recover(run);
    }
    until_working(run, 0)
}
