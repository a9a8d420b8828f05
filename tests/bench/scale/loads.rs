//! The loads on which the balancer is measured.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use ministry_client::{Caching, Client, RenameMode};
use ministry_types::placement::mix;
use ministry_types::{Caller, InodeId};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::callers::{Callers, mkdir, put, touch};
use super::rig::{CLIENTS, Rig};

const JOB_TIME: Duration = Duration::from_secs(10);
/// A store that grew would be slower in the later part of the run.
const STORED_FILES: usize = 2048;

#[derive(Clone, Copy, PartialEq)]
pub enum Load {
    /// Creates in one tree for each client.
    Trees,
    /// Creates in 3,000 directories.
    Homes,
    /// Each client creates in a new directory every ten seconds.
    Jobs,
    /// Files are made in one directory, and renamed into one of 64 others. There they replace older ones.
    Store,
    /// Creates in 48 directories, for 20 of every 30 seconds.
    Bursts,
    /// Lookups of 12,000 files by clients without a cache.
    Storm,
    /// Each client replaces ten files of 4,000 bytes in a directory of its own. New files would make compactions dearer
    /// during the run.
    SlowDisks,
    /// The same with four directories for each client. So a caller that waits for one disk leaves the others idle.
    MixedDisks,
}

impl Load {
    pub fn throttles_disks(self) -> bool {
        matches!(self, Load::SlowDisks | Load::MixedDisks)
    }

    pub fn start(self, rig: &Rig) -> Result<Callers> {
        let (count, files) = match self {
            Load::Trees | Load::Storm => (CLIENTS, 1000),
            Load::Homes => (3000, 0),
            Load::Jobs => (1, 0),
            Load::Store => (65, 0),
            Load::Bursts | Load::MixedDisks => (48, 0),
            Load::SlowDisks => (CLIENTS, 0),
        };
        let directories = rig.fill(&rig.fill(&[InodeId::ROOT], 1, 0)?, count, files)?;
        let clients =
            rig.clients_with(if self == Load::Storm { Caching::None } else { Caching::Read })?;
        if self == Load::Trees {
            return Ok(Callers::create(rig.runtime.handle(), &clients, &directories));
        }
        let site = Arc::new(Site { directories, began: Instant::now(), jobs: Default::default() });
        let callers = if self.throttles_disks() { 4 } else { 8 };
        Ok(Callers::start(rig.runtime.handle(), &clients, callers, move |client, place, number| {
            let site = Arc::clone(&site);
            async move { site.call(self, &client, place, number).await }
        }))
    }
}

/// What the callers of a load share.
struct Site {
    directories: Vec<InodeId>,
    began: Instant,
    /// The number and the directory of each client's job.
    jobs: [Mutex<Option<(u64, InodeId)>>; CLIENTS],
}

impl Site {
    async fn call(&self, load: Load, client: &Client, place: usize, number: usize) -> Result<()> {
        let (unique, all, root) =
            ((number * CLIENTS + place) as u64, &self.directories, Caller::root());
        let (name, random) = (unique.to_string(), mix(unique) as usize);
        // No two clients share one of these.
        let own = || all[random % (all.len() / CLIENTS) * CLIENTS + place];
        match load {
            Load::Trees | Load::Homes => touch(client, own(), &name).await?,
            Load::SlowDisks | Load::MixedDisks => {
                put(client, own(), unique % (10 * CLIENTS as u64)).await?
            }
            Load::Jobs => touch(client, self.job(client, place).await?, &name).await?,
            Load::Bursts => {
                while self.began.elapsed().as_secs() % 30 >= 20 {
                    sleep(Duration::from_millis(50)).await;
                }
                touch(client, own(), &name).await?;
            }
            Load::Store => {
                touch(client, all[0], &name).await?;
                let (key, shelves) = (random % STORED_FILES, &all[1..]);
                let (from, to) = ((all[0], name.as_bytes()), key.to_string());
                client
                    .rename(
                        &root,
                        from,
                        (shelves[key % shelves.len()], to.as_bytes()),
                        RenameMode::Replace,
                    )
                    .await?;
            }
            Load::Storm => {
                let name = format!("file-{}", random / all.len() % 1000);
                client.lookup(&root, all[random % all.len()], name.as_bytes()).await?;
            }
        }
        Ok(())
    }

    async fn job(&self, client: &Client, place: usize) -> Result<InodeId> {
        let mut job = self.jobs[place].lock().await;
        let number = (self.began.elapsed() + JOB_TIME * place as u32 / CLIENTS as u32).as_secs()
            / JOB_TIME.as_secs();
        match *job {
            Some((running, directory)) if running == number => Ok(directory),
            _ => Ok(job
                .insert((
                    number,
                    mkdir(client, self.directories[0], &format!("{place}-{number}")).await?,
                ))
                .1),
        }
    }
}
