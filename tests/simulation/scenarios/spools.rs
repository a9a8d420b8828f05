//! A mount with a spool crashes or loses power, beside a rival. The next mount sends the rest, and may die meanwhile too.
//!
//! The victim writes numbered files, renames each, and then appends its number to a log. So the log tells how far its
//! journal was applied, and shows each step that was applied twice.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_client::{Caching, Client, OpenFlags, RenameMode};
use ministry_transport::Subject;
use ministry_types::{ClientId, FsError, InodeId, MinistryId};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::programs::{self, minister, mkdir, until_working};
use crate::clients::{WorldClock, connect_by, list_all, me};
use crate::network::HostId;
use crate::run::Run;
use crate::spool_file::SpoolFile;
use crate::trace;

const ROUNDS: u8 = 12;
const RIVAL: &[u8] = b"rival";
const SAVED: &str = "steps were saved";
const REPLAYED: &str = "steps were left in a spool";

/// What the victim's programs were told.
#[derive(Debug, Default, Clone, Copy)]
struct Told {
    top: InodeId,
    directory: InodeId,
    /// Number of files that are closed, renamed and logged.
    done: usize,
    /// That number at the last `sync` of the machine.
    synced: usize,
    /// The file whose name the rival has taken.
    taken: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rival {
    Idle,
    /// It creates a name that the victim never uses.
    Beside,
    /// It creates the name of the victim's next file.
    InTheWay,
}

#[derive(Clone)]
struct Round {
    number: u8,
    loses_power: bool,
    rival: Rival,
    file: SpoolFile,
    told: Arc<Mutex<Told>>,
}

fn content(file: usize) -> Bytes {
    let length = [100, 3_000, 20_000, 9_000][file % 4];
    (0..length).map(|at| (at / 100 + file) as u8).collect()
}

fn log_of(files: usize) -> String {
    (0..files).map(|file| format!("{file}\n")).collect()
}

pub fn play(run: &mut Run) -> bool {
    let mut is_well = run.come_up();
    for number in 0..ROUNDS {
        let rng = SmallRng::seed_from_u64(run.draw(0..u64::MAX));
        let eagerness = [0.002, 0.05, 0.5][run.draw(0..3) as usize];
        let round = Round {
            number,
            loses_power: number % 2 == 1,
            rival: [Rival::Idle, Rival::Beside, Rival::InTheWay][usize::from(number) % 3],
            file: SpoolFile::new(eagerness, rng),
            told: Arc::default(),
        };
        is_well = is_well && round.play(run);
    }
    is_well && [SAVED, REPLAYED].into_iter().all(|note| trace::has_since(0, note))
}

impl Round {
    fn play(&self, run: &mut Run) -> bool {
        let victim = self.mount(run, |round, client, rng| round.work(client, rng).boxed());
        let files = run.draw(3..150) as usize;
        if !run.until("the victim works", 30_000, |_| self.told.lock().done >= files) {
            return false;
        }
        let delay = run.draw(0..30);
        let mut is_well = run.steps(delay);
        self.crash(run, victim);
        if run.draw(0..4) == 0 {
            let node = minister(run, MinistryId::ROOT);
            run.world.crash_node(node, true);
            run.world.start_node(node);
        }
        if self.rival != Rival::Idle {
            let round = self.clone();
            programs::start(run, "rival", |client| round.compete(client));
            is_well = is_well && until_working(run, 0);
        }
        for _ in 0..run.draw(0..3) {
            let heir = self.mount(run, |round, client, rng| round.resume(client, rng).boxed());
            let delay = run.draw(20..200);
            is_well = is_well && run.steps(delay);
            self.crash(run, heir);
        }
        self.mount(run, |round, client, rng| round.resume(client, rng).boxed());
        is_well = is_well && until_working(run, 0);
        let round = self.clone();
        programs::start(run, "inspector", |client| round.inspect(client));
        is_well && until_working(run, 0)
    }

    /// Runs a program with the credentials of the victim.
    fn mount(
        &self,
        run: &mut Run,
        program: fn(Round, Client, SmallRng) -> BoxFuture<'static, Result<(), FsError>>,
    ) -> HostId {
        let (round, shared) = (self.clone(), run.shared.clone());
        shared.works(true);
        let subject = |_| Subject::Client(self.client());
        run.world.start_guest("victim", subject, |link, security, mut rng| async move {
            let clock = Arc::new(WorldClock::default());
            let client = connect_by(link, security, &mut rng, clock, Caching::Full).await;
            if let Err(error) = program(round, client, rng).await {
                trace::breach(format_args!("a call of the victim has failed: {error}"));
            }
            shared.works(false);
        })
    }

    fn crash(&self, run: &mut Run, host: HostId) {
        run.world.crash_client(host, !self.loses_power);
        if run.shared.working() > 0 {
            run.shared.works(false);
        }
        if self.loses_power {
            self.file.lose_power();
        }
    }

    fn client(&self) -> ClientId {
        ClientId([self.number + 1; 16])
    }

    async fn work(self, client: Client, mut rng: SmallRng) -> Result<(), FsError> {
        client.use_spool(Some(self.file.create(&client, self.client(), rng.random())));
        let top = mkdir(&client, InodeId::ROOT, &format!("round-{}", self.number)).await?;
        let directory = mkdir(&client, top, "work").await?;
        let flags = OpenFlags { append: true, ..OpenFlags::READ_WRITE };
        let (_, log) = client.create_and_open(&me(), directory, b"log", 0o644, flags, true).await?;
        client.sync_all().await?;
        *self.told.lock() = Told { top, directory, ..Told::default() };
        for number in 0.. {
            let [new, done] = ["new", "done"].map(|word| format!("{word}-{number}"));
            let (name, flags) = (new.as_bytes(), OpenFlags::READ_WRITE);
            let (_, file) =
                client.create_and_open(&me(), directory, name, 0o644, flags, true).await?;
            for (part, offset) in content(number).chunks(5_000).zip((0..).step_by(5_000)) {
                client.write(&file, offset, Bytes::copy_from_slice(part)).await?;
            }
            client.close(file).await?;
            let [from, to] = [&new, &done].map(|name| (directory, name.as_bytes()));
            client.rename(&me(), from, to, RenameMode::Replace).await?;
            client.write(&log, 0, format!("{number}\n").into()).await?;
            self.told.lock().done = number + 1;
            if rng.random_bool(0.05) {
                self.file.write_back_all();
                self.told.lock().synced = number + 1;
            }
            // Bursts fill more than one request.
            if self.number % 4 < 2 || rng.random_bool(0.02) {
                sleep(Duration::from_millis(rng.random_range(0..3))).await;
            }
        }
        Ok(())
    }

    async fn compete(self, client: Client) -> Result<Client, FsError> {
        let directory = self.told.lock().directory;
        let entries = list_all(&client, directory).await?;
        let next = entries.iter().filter(|entry| entry.name.starts_with(b"done-")).count();
        let name = if self.rival == Rival::InTheWay { format!("done-{next}") } else { "x".into() };
        client.put(&me(), directory, name.as_bytes(), 0o644, RIVAL.into()).await?;
        self.told.lock().taken = (self.rival == Rival::InTheWay).then_some(next);
        Ok(client)
    }

    async fn resume(self, client: Client, mut rng: SmallRng) -> Result<(), FsError> {
        let top = self.told.lock().top;
        let opened = self.file.open(&client, self.client(), rng.random());
        if opened.damaged > 0 && !self.loses_power {
            trace::breach("a crash has damaged the spool");
        } else if opened.steps() > 0 {
            trace::note(REPLAYED);
        }
        let spool = Arc::clone(&opened.spool);
        client.send_spool(opened);
        let saver = client.clone().save_unsent(top, Box::new(|_, _| async { Vec::new() }.boxed()));
        tokio::select! {
            biased;
            () = saver => {}
            () = spool.until_empty() => {}
        }
        client.shutdown().await.ok();
        Ok(())
    }

    async fn inspect(self, client: Client) -> Result<Client, FsError> {
        let told = *self.told.lock();
        let files = read_all(&client, told.directory).await?;
        let find = |name: &str| files.iter().find(|(of, _)| of == name).map(|(_, data)| data);
        let log = String::from_utf8_lossy(find("log").ok_or(FsError::NotFound)?).into_owned();
        let (applied, saved) = (log.lines().count(), self.saved(&client, told.top).await?);
        let breach = |what: String| {
            let Round { number, loses_power, rival, .. } = self;
            trace::breach(format_args!(
                "round {number}, {rival:?}, cut {loses_power}, {told:?}: {what}"
            ));
        };
        if log != log_of(applied) {
            breach(format!("the log is {log:?}"));
        }
        if told.taken.is_some_and(|at| find(&format!("done-{at}")).is_none_or(|of| of != RIVAL)) {
            breach("the rival's file is overwritten".into());
        }
        let promised = if self.loses_power { told.synced } else { told.done };
        for number in 0..applied.max(promised) {
            let whole = content(number);
            let is_there = find(&format!("done-{number}")) == Some(&whole);
            if (number < applied || told.taken.is_none()) && !(is_there && number < applied) {
                breach(format!("file {number} is not in its place; the log has {applied}"));
            } else if number > applied + 1
                && !saved
                    .iter()
                    .any(|(name, data)| name.ends_with(&format!("-{number}")) && *data == whole)
            {
                breach(format!("file {number} is neither applied nor saved"));
            }
        }
        let lists = saved.iter().filter(|(name, _)| name == "changes.txt");
        let lines = String::from_iter(lists.map(|(_, data)| String::from_utf8_lossy(data)));
        for (name, _) in files.iter().filter(|(_, data)| data != RIVAL) {
            let number = name.rsplit('-').next().unwrap_or_default();
            let is_creation = |line: &str| {
                line.starts_with("create") && line.contains(&format!("/new-{number} "))
            };
            if lines.replace(['\'', '"'], "").lines().any(is_creation) {
                breach(format!("{name} is both applied and saved: {lines}"));
            }
        }
        if !saved.is_empty() && !self.loses_power && told.taken.is_none() {
            breach(format!("steps without a conflict are saved: {lines}"));
        } else if lines.contains("/new-") {
            trace::note(SAVED);
        }
        Ok(client)
    }

    /// Returns the files in all folders with unsent changes.
    async fn saved(&self, client: &Client, top: InodeId) -> Result<Vec<(String, Bytes)>, FsError> {
        let mut files = Vec::new();
        for home in list_all(client, top).await?.iter().filter(|entry| entry.name != b"work") {
            for folder in list_all(client, home.inode).await? {
                files.extend(read_all(client, folder.inode).await?);
            }
        }
        Ok(files)
    }
}

async fn read_all(client: &Client, directory: InodeId) -> Result<Vec<(String, Bytes)>, FsError> {
    let mut files = Vec::new();
    for entry in list_all(client, directory).await? {
        let (_, data) = client.get(&me(), directory, &entry.name).await?;
        files.push((String::from_utf8_lossy(&entry.name).into_owned(), data));
    }
    Ok(files)
}
