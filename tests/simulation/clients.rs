//! The workload: the real client library makes random calls, and every answer is recorded.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use ministry_client::{Caching, Client, ClientConfig, LeaseClock, NewObject, OpenFlags};
use ministry_transport::Security;
use ministry_types::leases::DIRSYNC_XATTR;
use ministry_types::operations::{Entry, RenameMode, XattrMode};
use ministry_types::{Caller, FileKind, FsError, InodeId};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use std::sync::Arc;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::appends;
use crate::episodes;
use crate::files;
use crate::history::{Directory, History, Item, Listing, Name, REGISTER_WRITER, Shared};
use crate::locks;
use crate::network::{Link, address};
use crate::operator::Operator;
use crate::oracle;
use crate::removals;
use crate::shelf::{self, Shelf};
use crate::trace;
use crate::transactions;
use crate::trees;
use crate::workloads::Workload;
use crate::world::node_count;

/// Parallel tasks of one client that make changes.
const WORKERS: usize = 2;
/// Duration of a contest for a name, in milliseconds.
const CONTEST: u64 = 300;
/// Largest error of the speed of a client's clock, in thousandths. Leases have a margin of 50.
const DRIFT_MAX: i64 = 40;
/// Pause before a client that could not connect tries again.
const AGAIN: Duration = Duration::from_millis(100);

/// The clock of a client's machine. It continues while the client is paused.
#[derive(Debug, Default)]
pub struct WorldClock {
    /// Microseconds that it gains in a millisecond.
    drift: i64,
}

impl LeaseClock for WorldClock {
    fn now(&self) -> Duration {
        Duration::from_micros(trace::tick() * (1_000 + self.drift).cast_unsigned())
    }
}

/// Connects a client; tries again until it succeeds.
pub async fn connect(link: Link, security: Arc<Security>, rng: &mut SmallRng) -> Client {
    connect_by(link, security, rng, Arc::new(WorldClock::default()), Caching::Read).await
}

/// Connects a client with this clock and these caches.
pub async fn connect_by(
    link: Link,
    security: Arc<Security>,
    rng: &mut SmallRng,
    clock: Arc<dyn LeaseClock>,
    cache: Caching,
) -> Client {
    loop {
        let config = ClientConfig {
            security: Arc::clone(&security),
            connector: Arc::new(link.clone()),
            addresses: (0..node_count()).map(address).collect(),
            rng_seed: Some(rng.next_u64()),
            clock: Arc::clone(&clock),
            cache,
        };
        match Client::connect(config).await {
            Ok(client) => {
                oracle::watch(&client);
                return client;
            }
            Err(error) => trace::note(format_args!("not connected: {error}")),
        }
        sleep(AGAIN).await;
    }
}

/// Returns the user of all calls.
pub fn me() -> Caller {
    Caller::root()
}

/// Creates the directories and files of the workload, and ministries for some directories. Needs the certificate of an
/// operator.
pub async fn prepare(shared: Shared, link: Link, security: Arc<Security>, mut rng: SmallRng) {
    let operator = Operator::new(link.clone(), Arc::clone(&security));
    let client = connect(link, security, &mut rng).await;
    let make = async |parent: InodeId, name: &str, new: NewObject| match client
        .create(&me(), parent, name.as_bytes(), new)
        .await
    {
        Ok(attributes) => attributes.inode,
        Err(error) => {
            trace::breach(format_args!("{name} cannot be made in a cluster at peace: {error}"));
            InodeId::ROOT
        }
    };
    let set_dirsync = async |inode: InodeId| {
        let set =
            client.setxattr(&me(), inode, DIRSYNC_XATTR, Bytes::new(), XattrMode::Create).await;
        if let Err(error) = set {
            trace::breach(format_args!("{inode} gets no attribute: {error}"));
        }
    };
    for directory in Directory::ALL {
        let inode = make(InodeId::ROOT, directory.name(), NewObject::directory(0o755)).await;
        // Objects move between the other directories.
        if matches!(directory, Directory::Ring | Directory::Contest) && rng.random_bool(0.5) {
            operator.create_ministry(inode, directory.name()).await;
            transactions::prepare(&shared, &client, inode).await;
        }
        set_dirsync(inode).await;
        shared.with(|history| history.directories.insert(directory, inode));
    }
    let ring = shared.with(|history| history.directory(Directory::Ring));
    let token = make(ring, "token-0", NewObject::file(0o644)).await;
    let home = make(InodeId::ROOT, "files", NewObject::directory(0o755)).await;
    set_dirsync(home).await;
    let register = make(home, "register", NewObject::file(0o644)).await;
    let anchor = make(home, "anchor", NewObject::file(0o644)).await;
    let locked = make(home, "locked", NewObject::file(0o644)).await;
    shared.with(|history| {
        history.files.home = home;
        history.locked = locked;
        history.token.0 = token;
        history.register.0 = register;
        history.anchor = anchor;
    });
    files::prepare(&shared, &client, &mut rng).await;
    appends::rotate(&shared, &client).await;
    let shelf = make(InodeId::ROOT, "shelf", NewObject::directory(0o755)).await;
    if rng.random_bool(0.5) {
        operator.create_ministry(shelf, "shelf").await;
        transactions::prepare(&shared, &client, shelf).await;
    }
    shared.with(|history| {
        if history.transactions.homes.is_empty() {
            history.workloads.retain(|workload| *workload != Workload::Transactions);
        }
    });
    transactions::prepare(&shared, &client, InodeId::ROOT).await;
    shared.with(|history| history.shelf = Shelf::new(shelf));
    client.shutdown().await.ok();
    trace::note("everything is prepared");
    shared.works(false);
}

/// Runs one of several clients until it is stopped. The first one renames the token, the second
/// writes the register. Each writes its share of the files. Most clients write data later.
pub async fn work(
    (number, clients): (usize, usize),
    shared: Shared,
    link: Link,
    security: Arc<Security>,
    mut rng: SmallRng,
) {
    let cache = if rng.random_bool(0.8) { Caching::Full } else { Caching::Read };
    shared.with(|history| history.write_later[number] = cache == Caching::Full);
    let clock = Arc::new(WorldClock { drift: rng.random_range(-DRIFT_MAX..=DRIFT_MAX) });
    let client = connect_by(link.clone(), security.clone(), &mut rng, clock.clone(), cache).await;
    if rng.random_bool(0.2) {
        // A few records, so that leases are given up all the time.
        client.set_cache_size(3_000);
    }
    let kernel = (number == 0).then(|| {
        let inodes = shared.with(|history| history.directories.values().copied().collect());
        tokio::spawn(crate::kernel::use_briefly(client.clone(), inodes))
    });
    let mut tasks = Vec::new();
    for workload in shared.with(|history| history.workloads.clone()) {
        let mut further = None;
        if matches!(
            workload,
            Workload::Shelf | Workload::Trees | Workload::Transactions | Workload::Removals
        ) {
            let (link, security) = (link.clone(), security.clone());
            further =
                Some(connect_by(link, security, &mut rng, clock.clone(), Caching::Full).await);
        }
        let writer = further.as_ref().unwrap_or(&client);
        tasks.extend(start(workload, (number, clients), &shared, (&client, writer), &mut rng));
    }
    for ended in join_all(tasks).await {
        assert!(ended.is_ok(), "a task of a client ends in order");
    }
    kernel.inspect(|task| task.abort());
    client.shutdown().await.ok();
    trace::note("the client has ended");
    shared.works(false);
}

/// Starts the tasks of one client for a workload. `writer`: the client itself, or a further one for this workload.
fn start(
    workload: Workload,
    (number, clients): (usize, usize),
    shared: &Shared,
    (client, writer): (&Client, &Client),
    rng: &mut SmallRng,
) -> Vec<JoinHandle<()>> {
    let mut rng = || SmallRng::from_rng(rng);
    let (shared, client) = (|| shared.clone(), || client.clone());
    let mut tasks = Vec::new();
    match workload {
        Workload::Names => {
            for worker in 0..WORKERS {
                let worker = Worker {
                    name: format!("{number}.{worker}"),
                    client_number: number,
                    shared: shared(),
                    client: client(),
                    rng: rng(),
                    items: Vec::new(),
                };
                tasks.push(spawn(worker.run()));
            }
            match number {
                0 => tasks.push(spawn(move_token(shared(), client()))),
                REGISTER_WRITER => tasks.push(spawn(write_register(shared(), client()))),
                _ => {}
            }
        }
        Workload::Files => {
            let slots = (number..files::FILES).step_by(clients);
            tasks.extend(slots.map(|slot| spawn(files::write(slot, shared(), client(), rng()))));
            tasks.push(spawn(files::read(shared(), client(), rng())));
        }
        Workload::CommonFile => {
            tasks.push(spawn(files::write_common((number, clients), shared(), client(), rng())));
        }
        Workload::Appends => tasks.push(spawn(appends::work(number, shared(), client(), rng()))),
        Workload::Shelf => {
            tasks.push(spawn(shelf::write(number, shared(), writer.clone(), rng())));
            tasks.push(spawn(shelf::read(shared(), client(), rng())));
        }
        Workload::Trees => {
            tasks.push(spawn(trees::write(number, shared(), writer.clone(), rng())));
            tasks.push(spawn(trees::read(shared(), client(), rng())));
        }
        Workload::Transactions => {
            let both = (client(), writer.clone());
            tasks.push(spawn(transactions::write(number, shared(), both, rng())));
            tasks.push(spawn(transactions::read(shared(), client(), rng())));
        }
        Workload::Removals => {
            let both = (client(), writer.clone());
            tasks.push(spawn(removals::work(number, shared(), both, rng())));
        }
        Workload::Locks => {
            let owners = 0..locks::OWNERS;
            tasks.extend(owners.map(|owner| spawn(locks::work(owner, shared(), client(), rng()))));
        }
    }
    tasks
}

struct Worker {
    name: String,
    client_number: usize,
    shared: Shared,
    client: Client,
    rng: SmallRng,
    /// Items with a known location.
    items: Vec<usize>,
}

impl Worker {
    async fn run(mut self) {
        while !self.shared.is_stopping() {
            match self.rng.random_range(0..100) {
                0..28 => self.create().await,
                28..52 => self.rename().await,
                52..66 => self.remove().await,
                66..74 => self.contest().await,
                74..80 => self.link().await,
                80..88 => self.read_token().await,
                88..92 => self.read_parent().await,
                _ => self.read_register().await,
            }
            sleep(Duration::from_millis(self.rng.random_range(1..25))).await;
        }
    }

    fn draw_name(&mut self, word: &str) -> (Name, InodeId) {
        let first = self.rng.random_bool(0.5);
        let directory = if first { Directory::First } else { Directory::Second };
        self.shared.with(|history| {
            let name = format!("{word}-{}-{}", self.name, history.serial());
            ((directory, name), history.directory(directory))
        })
    }

    fn begin(&self, kind: FileKind, inode: Option<InodeId>, name: &Name) -> usize {
        let places = vec![None];
        let item = Item { kind, inode, places, contents: vec![Vec::new()] };
        self.shared.with(|history| {
            history.items.push(item);
            history.ask(history.items.len() - 1, Some(name.clone()));
            history.items.len() - 1
        })
    }

    fn settle(&mut self, what: &str, item: usize, result: Result<(), FsError>) -> bool {
        let what = format!("{} {what}", self.name);
        let certain = self.shared.with(|history| {
            if result == Err(FsError::Damaged) && history.may_have_lost(self.client_number) {
                history.items[item].places.pop();
                return false;
            }
            history.answer(&what, item, result)
        });
        if certain {
            self.items.push(item);
        }
        certain
    }

    async fn create(&mut self) {
        match self.rng.random_range(0..4) {
            0 => self.create_and_write().await,
            1 => self.create_object(FileKind::Directory).await,
            _ => self.create_object(FileKind::Regular).await,
        }
    }

    async fn create_object(&mut self, kind: FileKind) {
        let (name, parent) = self.draw_name("object");
        let item = self.begin(kind, None, &name);
        let new = match kind {
            FileKind::Directory => NewObject::directory(0o755),
            _ => NewObject::file(0o644),
        };
        let made = self.client.create(&me(), parent, name.1.as_bytes(), new).await;
        if let Ok(attributes) = &made {
            self.shared.with(|history| history.items[item].inode = Some(attributes.inode));
        }
        self.settle(&format!("create {name:?}"), item, made.map(drop));
    }

    async fn create_and_write(&mut self) {
        let (name, parent) = self.draw_name("written");
        let item = self.begin(FileKind::Regular, None, &name);
        let flags = OpenFlags::READ_WRITE;
        let text = name.1.as_bytes();
        let made = self.client.create_and_open(&me(), parent, text, 0o644, flags, true).await;
        let handle = match made {
            Ok((attributes, handle)) => {
                self.shared.with(|history| history.items[item].inode = Some(attributes.inode));
                self.settle(&format!("create {name:?}"), item, Ok(()));
                handle
            }
            Err(error) => {
                self.settle(&format!("create {name:?}"), item, Err(error));
                return;
            }
        };
        let content = name.1.clone().into_bytes();
        self.shared.with(|history| history.items[item].contents.push(content.clone()));
        let written = self.client.write(&handle, 0, Bytes::from(content)).await;
        trace::note(format_args!("{} write {name:?}: {written:?}", self.name));
        match written {
            Ok(_) => self.shared.with(|history| drop(history.items[item].contents.remove(0))),
            Err(FsError::TimedOut) => self.shared.with(|history| history.counts.unknown += 1),
            Err(error) => trace::breach(format_args!("a write was answered: {error}")),
        }
        self.client.close(handle).await.ok();
    }

    /// Takes one of the client's own items with its location.
    fn take(&mut self) -> Option<(usize, Name, FileKind)> {
        if self.items.is_empty() {
            return None;
        }
        let place = self.rng.random_range(0..self.items.len());
        let item = self.items.swap_remove(place);
        self.shared.with(|history| {
            let known = &history.items[item];
            Some((item, known.places.first()?.clone()?, known.kind))
        })
    }

    async fn rename(&mut self) {
        let Some((item, old, _)) = self.take() else { return };
        let (new, new_parent) = self.draw_name("renamed");
        let parent = self.shared.with(|history| {
            history.ask(item, Some(new.clone()));
            history.directory(old.0)
        });
        let mode = match self.rng.random_bool(0.5) {
            true => RenameMode::NoReplace,
            false => RenameMode::Replace,
        };
        let from = (parent, old.1.as_bytes());
        let renamed = self.client.rename(&me(), from, (new_parent, new.1.as_bytes()), mode).await;
        self.settle(&format!("rename {old:?} to {new:?}"), item, renamed);
    }

    async fn remove(&mut self) {
        let Some((item, name, kind)) = self.take() else { return };
        let parent = self.shared.with(|history| {
            history.ask(item, None);
            history.directory(name.0)
        });
        let text = name.1.as_bytes();
        let removed = match kind {
            FileKind::Directory => self.client.rmdir(&me(), parent, text).await,
            _ => self.client.unlink(&me(), parent, text).await,
        };
        if self.settle(&format!("remove {name:?}"), item, removed) {
            self.items.retain(|known| *known != item);
        }
    }

    /// Creates a name that all clients try to create; only one may succeed.
    async fn contest(&mut self) {
        let name = format!("prize-{}", trace::tick() / CONTEST);
        let parent = self.shared.with(|history| {
            history.contests.entry(name.clone()).or_default().1 += 1;
            history.directory(Directory::Contest)
        });
        let new = NewObject::directory(0o755);
        let made = self.client.create(&me(), parent, name.as_bytes(), new).await.map(drop);
        trace::note(format_args!("{} contest {name}: {made:?}", self.name));
        self.shared.with(|history| {
            let (done, unknown) = history.contests.entry(name.clone()).or_default();
            match made {
                Ok(()) => (*done, *unknown) = (*done + 1, *unknown - 1),
                Err(FsError::Exists) => *unknown -= 1,
                Err(FsError::TimedOut) => history.counts.unknown += 1,
                Err(error) => trace::breach(format_args!("a contest was answered: {error}")),
            }
        });
    }

    /// Creates another name for the anchor.
    async fn link(&mut self) {
        let (name, parent) = self.draw_name("link");
        let anchor = self.shared.with(|history| history.anchor);
        let item = self.begin(FileKind::Regular, Some(anchor), &name);
        let linked = self.client.link(&me(), anchor, parent, name.1.as_bytes()).await;
        self.settle(&format!("link {name:?}"), item, linked.map(drop));
    }

    async fn read_token(&mut self) {
        let (ring, floor) = self.shared.with(|h| (h.directory(Directory::Ring), h.token.1.floor));
        let listed = self.client.list(&me(), ring, 0, 100, false).await;
        let Some(listing) = read_answer(&self.shared, "the token", listed) else { return };
        let names: Vec<_> = listing.entries.iter().map(|entry| token_number(&entry.name)).collect();
        let what = format!("{} the token", self.name);
        match names[..] {
            [Some(found)] => {
                self.shared.with(|h| History::seen(&what, &mut h.token.1, floor, found));
            }
            _ => trace::breach(format_args!("the token has the names {names:?}")),
        }
    }

    async fn read_parent(&mut self) {
        let (token, ring, floor) =
            self.shared.with(|h| (h.token.0, h.directory(Directory::Ring), h.token.1.floor));
        let answer = self.client.parent(&me(), token).await;
        let Some((parent, name)) = read_answer(&self.shared, "its parent", answer) else { return };
        let what = format!("{} the token's name", self.name);
        match token_number(&name) {
            Some(found) if parent == ring => {
                self.shared.with(|h| History::seen(&what, &mut h.token.1, floor, found));
            }
            _ => trace::breach(format_args!("the token is {name:?} in {parent}")),
        }
    }

    async fn read_register(&mut self) {
        let (register, floor, shown) =
            self.shared.with(|h| (h.register.0, h.register.1.floor, h.register_shown));
        let opened = self.client.open(&me(), register, OpenFlags::READ).await;
        let Some(handle) = read_answer(&self.shared, "opening", opened) else { return };
        let bytes = self.client.read(&handle, 0, 8).await;
        self.client.close(handle).await.ok();
        let Some(bytes) = read_answer(&self.shared, "the register", bytes) else { return };
        let what = format!("{} the register", self.name);
        let found = match (bytes.len(), bytes.first_chunk::<8>()) {
            (0, _) => 0,
            (8, Some(number)) => u64::from_be_bytes(*number),
            _ => return trace::breach(format_args!("the register holds {bytes:?}")),
        };
        self.shared.with(|history| {
            // What another client has read is never lost.
            let floor =
                if found < floor && history.register_may_lack(floor) { shown } else { floor };
            History::seen(&what, &mut history.register.1, floor, found);
            if self.client_number != REGISTER_WRITER {
                history.register_shown = history.register_shown.max(found);
            }
        });
    }
}

/// Returns the answer of a read. A read that timed out proves nothing.
fn read_answer<T>(shared: &Shared, what: &str, answer: Result<T, FsError>) -> Option<T> {
    match answer {
        Ok(answer) => {
            shared.with(|history| history.counts.reads += 1);
            Some(answer)
        }
        Err(FsError::TimedOut) => {
            trace::note(format_args!("{what}: no answer"));
            None
        }
        Err(error) => {
            trace::breach(format_args!("a read of {what} was answered: {error}"));
            None
        }
    }
}

fn token_number(name: &[u8]) -> Option<u64> {
    std::str::from_utf8(name).ok()?.strip_prefix("token-")?.parse().ok()
}

/// Renames the token repeatedly.
async fn move_token(shared: Shared, client: Client) {
    let ring = shared.with(|history| history.directory(Directory::Ring));
    let (mut at, mut uncertain) = (0, false);
    while !shared.is_stopping() {
        let next = at + 1;
        shared.with(|history| history.token.1.issued = next.max(history.token.1.issued));
        let (from, to) = (format!("token-{at}"), format!("token-{next}"));
        let (from, to) = ((ring, from.as_bytes()), (ring, to.as_bytes()));
        let renamed = client.rename(&me(), from, to, RenameMode::Replace).await;
        trace::note(format_args!("the token from {at} to {next}: {renamed:?}"));
        match renamed {
            Ok(()) => {
                (at, uncertain) = (next, false);
                shared.with(|history| {
                    history.token.1.floor = next.max(history.token.1.floor);
                    history.counts.done += 1;
                });
            }
            Err(FsError::TimedOut) => {
                shared.with(|history| history.counts.unknown += 1);
                uncertain = true;
            }
            Err(FsError::Damaged) if shared.with(|history| history.may_have_lost(0)) => {}
            Err(FsError::NotFound) if uncertain => {
                at = next;
                continue;
            }
            Err(error) => {
                return trace::breach(format_args!("the token's rename was answered: {error}"));
            }
        }
        sleep(Duration::from_millis(15)).await;
    }
}

/// Writes the register repeatedly.
async fn write_register(shared: Shared, client: Client) {
    let register = shared.with(|history| history.register.0);
    let handle = loop {
        match client.open(&me(), register, OpenFlags::READ_WRITE).await {
            Ok(handle) => break handle,
            Err(error) => trace::note(format_args!("the register does not open: {error}")),
        }
    };
    let mut number = 0_u64;
    while !shared.is_stopping() {
        number += 1;
        shared.with(|history| history.ask_register(number));
        let bytes = Bytes::copy_from_slice(&number.to_be_bytes());
        let written = client.write(&handle, 0, bytes).await;
        trace::note(format_args!("the register to {number}: {written:?}"));
        match written {
            Ok(_) => shared.with(|history| {
                history.register.1.floor = number.max(history.register.1.floor);
                history.counts.done += 1;
            }),
            Err(FsError::TimedOut) => shared.with(|history| history.counts.unknown += 1),
            // The next write reports those that were refused after a long absence.
            Err(FsError::Damaged) if trace::has_refused_writes(register) => {}
            Err(error) => trace::breach(format_args!("the register was answered: {error}")),
        }
        sleep(Duration::from_millis(15)).await;
    }
    client.close(handle).await.ok();
}

/// After the faults, a new client must be able to create a file.
pub async fn probe(shared: Shared, link: Link, security: Arc<Security>, mut rng: SmallRng) {
    let client = connect(link, security, &mut rng).await;
    let made = client.create(&me(), InodeId::ROOT, b"healed", NewObject::file(0o644)).await;
    match made {
        Ok(_) => trace::note("a fresh create is answered"),
        Err(error) => trace::breach(format_args!("no fresh create after healing: {error}")),
    }
    client.shutdown().await.ok();
    shared.works(false);
}

/// At the end, lists all directories and compares them with the history.
pub async fn inspect(shared: Shared, link: Link, security: Arc<Security>, mut rng: SmallRng) {
    let client = connect(link, security, &mut rng).await;
    if let Err(error) = inspect_all(&shared, &client).await {
        trace::breach(format_args!("the inspection had no answer in a cluster at peace: {error}"));
    }
    client.shutdown().await.ok();
    shared.works(false);
}

/// Returns all entries of a directory, with their attributes.
pub async fn list_all(client: &Client, directory: InodeId) -> Result<Vec<Entry>, FsError> {
    let (mut entries, mut after) = (Vec::new(), 0);
    loop {
        let page = client.list(&me(), directory, after, 100, true).await?;
        after = page.entries.last().map_or(after, |entry| entry.cookie);
        entries.extend(page.entries);
        if page.end {
            return Ok(entries);
        }
    }
}

async fn inspect_all(shared: &Shared, client: &Client) -> Result<(), FsError> {
    let mut listing = Listing::new();
    let mut links = std::collections::BTreeMap::<InodeId, (u32, u32)>::new();
    let mut count = |entry: &Entry| match &entry.attributes {
        Some(attributes) if attributes.kind != FileKind::Directory => {
            let (names, claimed) = links.entry(entry.inode).or_default();
            (*names, *claimed) = (*names + 1, attributes.links);
        }
        _ if entry.kind == FileKind::Directory => {}
        _ => trace::breach(format_args!("{entry:?} has no attributes")),
    };
    for directory in [InodeId::ROOT, shared.with(|history| history.files.home)] {
        list_all(client, directory).await?.iter().for_each(&mut count);
    }
    for directory in Directory::ALL {
        let inode = shared.with(|history| history.directory(directory));
        for entry in list_all(client, inode).await? {
            count(&entry);
            let name = String::from_utf8_lossy(&entry.name).into_owned();
            if listing.insert((directory, name.clone()), entry.inode).is_some() {
                trace::breach(format_args!("{name} is listed twice"));
            }
        }
    }
    for (inode, (names, claimed)) in links {
        if names != claimed {
            trace::breach(format_args!("inode {inode} has {names} names and says {claimed}"));
        }
    }
    trace::note(format_args!("{} names are there", listing.len()));
    shared.with(|history| history.check(&listing));
    let written: Vec<(InodeId, Vec<Vec<u8>>)> = shared.with(|history| {
        let items = history.items.iter().filter(|item| item.contents != [Vec::<u8>::new()]);
        let there = items.filter(|item| !item.places.contains(&None));
        there.filter_map(|item| Some((item.inode?, item.contents.clone()))).collect()
    });
    for (inode, allowed) in written {
        let handle = client.open(&me(), inode, OpenFlags::READ).await?;
        let found = client.read(&handle, 0, 4096).await?;
        client.close(handle).await.ok();
        if !allowed.iter().any(|content| *content == found) {
            trace::breach(format_args!("inode {inode} holds {found:?}, not one of {allowed:?}"));
        }
    }
    shelf::check(shared, client).await?;
    trees::inspect(shared, client).await?;
    episodes::inspect(shared, client).await?;
    appends::inspect(shared, client).await?;
    files::inspect(shared, client).await
}

/// Boxes the task, so that all share one instance of tokio's code.
fn spawn(task: impl Future<Output = ()> + Send + 'static) -> tokio::task::JoinHandle<()> {
    tokio::spawn(futures::FutureExt::boxed(task))
}
