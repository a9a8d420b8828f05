//! The cost of each call: messages to the minister and commits of its log. The test measures every
//! row of `docs/reference/budgets.md` over many calls.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, PermissionsExt, fchown};
use std::path::Path;
use std::time::{Duration, SystemTime};

use ministry_tests::cluster::metric_at;
use ministry_tests::{Cluster, Plan, Program, tree, wait};
use rustix::fs::{Access, Mode, OFlags, access, getxattr};
use rustix::io::Errno;

use crate::operator::get;
use crate::own_directories::set_dirsync;

/// Calls per measurement.
const CALLS: usize = 60;
/// Kinds of messages and commits that a series needs a few times, however long it takes: to read its directory, to ask
/// for it, to get inode numbers and claims, and to log the journal before that.
const PREPARING: [&str; 6] = ["lookup", "getattr", "own", "reserve_numbers", "claims", "journal"];
/// The pause after a refused request for a directory doubles eight times.
const PREPARING_MAX: u64 = 10;

/// Counts by kind.
#[derive(Debug, Default)]
struct Kinds(BTreeMap<String, u64>);

impl Kinds {
    /// Adds the series of a metric that have a text in their labels. The first label is the kind.
    fn add(&mut self, page: &str, name: &str, text: &str) {
        for line in page.lines().filter(|line| line.starts_with(name) && line.contains(text)) {
            let kind = line.split('"').nth(1).expect("it has a label");
            *self.0.entry(kind.to_owned()).or_default() += sum(line, name) as u64;
        }
    }

    fn since(mut self, before: &Kinds) -> Kinds {
        self.0.retain(|kind, count| {
            *count -= before.0.get(kind).unwrap_or(&0);
            *count > 0
        });
        self
    }

    /// Returns the sum, without what prepares a series.
    fn of_calls(&self) -> u64 {
        let spared = |kind: &str| if PREPARING.contains(&kind) { PREPARING_MAX } else { 0 };
        self.0.iter().map(|(kind, count)| count.saturating_sub(spared(kind))).sum()
    }
}

/// Returns the sum of all values of a metric on a page.
pub fn sum(page: &str, name: &str) -> f64 {
    let lines = page.lines().filter(|line| line.starts_with(name));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

/// Starts a cluster whose first mount serves its metrics.
fn start(mounts: usize) -> Cluster {
    let mut cluster = Cluster::with(Plan { mounts: 0, ..Plan::default() });
    cluster.add_mount_with(&format!("metrics={}", cluster.ports().spare(0)));
    (1..mounts).for_each(|_| _ = cluster.add_mount());
    cluster
}

/// Returns the messages and the commits that requests have caused. What timers cause depends on the speed of the machine.
fn counted(cluster: &Cluster) -> [Kinds; 2] {
    let [mut messages, mut commits] = <[Kinds; 2]>::default();
    for node in 0..cluster.nodes() {
        let page = cluster.page(node, "/metrics");
        messages.add(&page, "ministry_minister_change_seconds_count", "");
        messages.add(&page, "ministry_minister_query_seconds_count", "");
        commits.add(&page, "ministry_minister_commands_total", r#"cause="request""#);
    }
    // A timer sends the batches of a journal. Those count for which the mount has waited.
    let (_, page) = get(&cluster.ports().spare(0), "/metrics");
    commits.0.insert("journal".into(), sum(&page, "ministry_client_journal_flushes_total") as u64);
    // A timer also confirms that removed files are closed.
    commits.0.remove("cleanup");
    [messages, commits]
}

/// Makes a call [`CALLS`] times and compares its average cost with the page.
fn measure(cluster: &Cluster, row: &str, call: impl FnMut(usize)) {
    let page = include_str!("../../docs/reference/budgets.md");
    let line = page.lines().find(|line| line.starts_with(&format!("| {row} |")));
    let line = line.unwrap_or_else(|| panic!("the page has no row '{row}'"));
    let cells: Vec<f64> =
        line.split('|').skip(2).filter_map(|cell| cell.trim().parse().ok()).collect();
    assert_eq!(cells.len(), 2, "two numbers in the row '{row}': {line}");
    wait::until_true(crate::MINUTE, "the data of earlier calls is sent", || {
        metric_at(&cluster.ports().spare(0), "ministry_client_unwritten_bytes") == 0.0
    });
    let before = counted(cluster);
    (0..CALLS).for_each(call);
    let [messages, commits] = counted(cluster);
    let [messages, commits] = [messages.since(&before[0]), commits.since(&before[1])];
    println!("{row}: messages {:?}, commits {:?}", messages.0, commits.0);
    for (found, budget) in [messages, commits].iter().zip(cells) {
        let allowed = (budget * CALLS as f64) as u64;
        assert!(found.of_calls() <= allowed, "{row}: {found:?}, the page allows {allowed}");
    }
}

fn open(path: &Path) -> File {
    OpenOptions::new().read(true).write(true).open(path).unwrap()
}

#[test]
fn calls_cost_what_the_page_says() {
    ministry_tests::needs::default_options();
    let cluster = start(2);
    let new = cluster.mount(0).join("new");
    std::fs::create_dir(&new).unwrap();
    let own = |number: usize| new.join(format!("f{number}"));
    // The first file reserves inode numbers.
    std::fs::write(new.join("first"), "").unwrap();
    for (row, size) in [
        ("create and write in a new directory", 100),
        ("the same, 20 KiB", 20_000),
        ("the same, 300 KiB", 300_000),
    ] {
        measure(&cluster, row, |number| std::fs::write(own(number + size), vec![1; size]).unwrap());
    }
    measure(&cluster, "create, write, chown, chmod and utimens there, as by tar", |number| {
        let mut file = File::create_new(own(number + 1_000)).unwrap();
        file.write_all(&vec![1; 500 * number]).unwrap();
        fchown(&file, Some(7), Some(7)).unwrap();
        file.set_permissions(Permissions::from_mode(0o600)).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    });
    measure(&cluster, "rename in a new directory", |number| {
        std::fs::rename(own(number + 100), own(number)).unwrap();
    });
    measure(&cluster, "unlink in a new directory", |number| {
        std::fs::remove_file(own(number)).unwrap();
    });
    measure(&cluster, "`O_TMPFILE` and write in a new directory", |_| {
        let file = rustix::fs::open(&new, OFlags::TMPFILE | OFlags::RDWR, Mode::RWXU).unwrap();
        File::from(file).write_all(b"some bytes").unwrap();
    });
    std::fs::create_dir(cluster.mount(1).join("existing")).unwrap();
    let existing = |mount, name: String| cluster.mount(mount).join("existing").join(name);
    (0..CALLS).for_each(|number| drop(File::create(existing(1, format!("f{number}"))).unwrap()));
    for entry in std::fs::read_dir(cluster.mount(0).join("existing")).unwrap() {
        entry.unwrap().metadata().unwrap();
    }
    // The first changes of a series wait for the log.
    (0..20).for_each(|number| drop(File::create(existing(0, format!("first{number}"))).unwrap()));
    measure(&cluster, "create in an existing directory, in a series", |number| {
        File::create(existing(0, format!("g{number}"))).unwrap();
    });
    measure(&cluster, "unlink in an existing directory, in a series", |number| {
        std::fs::remove_file(existing(0, format!("f{number}"))).unwrap();
    });
    let large = |mount, number: u32| cluster.mount(mount).join(format!("large/{number}"));
    std::fs::create_dir(cluster.mount(1).join("large")).unwrap();
    (0..5_000).for_each(|number| drop(File::create(large(1, number)).unwrap()));
    let rename = |number| std::fs::rename(large(0, number), large(0, number + 5_000)).unwrap();
    // These load the pages, and get most files.
    (100..700).for_each(rename);
    measure(&cluster, "rename among 5,000 files, in a long series", |number| rename(number as u32));
    // No mount gets this directory for itself, and no other mount has used it lately.
    std::fs::create_dir(cluster.mount(1).join("budgets")).unwrap();
    set_dirsync(&cluster.mount(1).join("budgets"));
    let top = cluster.mount(0).join("budgets");
    for _ in 0..2 {
        assert_eq!(std::fs::read_dir(&top).unwrap().count(), 0);
        // Sleep: what has just been recalled is not leased again at once.
        std::thread::sleep(Duration::from_millis(1500));
    }
    let name = |number: usize| top.join(format!("f{number}"));
    measure(&cluster, "create", |number| drop(File::create_new(name(number)).unwrap()));
    let mut file = open(&name(0));
    measure(&cluster, "write 4 KiB or less", |_| file.write_all(b"some bytes").unwrap());
    measure(&cluster, "write and fsync", |_| {
        file.write_all(b"more bytes").unwrap();
        file.sync_all().unwrap();
    });
    measure(&cluster, "fsync of a clean file", |_| file.sync_all().unwrap());
    let mut chunked = File::create_new(top.join("chunked")).unwrap();
    chunked.write_all(&[b'c'; 1 << 20]).unwrap();
    chunked.sync_all().unwrap();
    measure(&cluster, "write over existing bytes and fdatasync", |number| {
        chunked.write_all_at(b"other bytes", number as u64 * 4096).unwrap();
        chunked.sync_data().unwrap();
    });
    measure(&cluster, "write behind the end and fdatasync", |_| {
        chunked.write_all(b"more bytes").unwrap();
        chunked.sync_data().unwrap();
    });
    drop((file, chunked));
    measure(&cluster, "chmod that takes rights", |number| {
        std::fs::set_permissions(name(number), Permissions::from_mode(0o600)).unwrap();
    });
    let files: Vec<File> = (0..CALLS).map(|number| open(&name(number))).collect();
    measure(&cluster, "utimens through a handle", |number| {
        files[number].set_modified(SystemTime::UNIX_EPOCH).unwrap();
    });
    measure(&cluster, "chown to the owner, chmod that gives rights, through a handle", |number| {
        fchown(&files[number], Some(0), Some(0)).unwrap();
        files[number].set_permissions(Permissions::from_mode(0o644)).unwrap();
    });
    drop(files);
    measure(&cluster, "stat", |number| {
        std::fs::metadata(name(number)).unwrap();
    });
    measure(&cluster, "open and close", |number| drop(open(&name(number))));
    for row in ["read a small file", "read a small file again"] {
        measure(&cluster, row, |number| {
            let mut bytes = Vec::new();
            File::open(name(number)).unwrap().read_to_end(&mut bytes).unwrap();
        });
    }
    let mut chunked = File::open(top.join("chunked")).unwrap();
    chunked.read_to_end(&mut Vec::new()).unwrap();
    measure(&cluster, "read a file in chunks again", |number| {
        chunked.read_exact_at(&mut [0; 4096], number as u64 * 4096).unwrap();
    });
    drop(chunked);
    measure(&cluster, "access", |number| access(name(number), Access::READ_OK).unwrap());
    measure(&cluster, "getxattr of an absent attribute", |number| {
        let found = getxattr(name(number), "security.capability", &mut [0; 64]);
        assert_eq!(found, Err(Errno::NODATA));
    });
    let list = || assert_eq!(std::fs::read_dir(&top).unwrap().count(), CALLS + 1);
    list();
    measure(&cluster, "list a directory again", |_| list());
    measure(&cluster, "look up an absent name in it", |number| {
        assert!(!top.join(format!("absent{number}")).exists());
    });
    measure(&cluster, "rename", |number| {
        std::fs::rename(name(number), top.join(format!("g{number}"))).unwrap();
    });
    let name = |number: usize| top.join(format!("g{number}"));
    measure(&cluster, "link", |number| {
        std::fs::hard_link(name(number), top.join(format!("l{number}"))).unwrap();
    });
    measure(&cluster, "symlink", |number| {
        std::os::unix::fs::symlink("target", top.join(format!("s{number}"))).unwrap();
    });
    let read_link = || drop(std::fs::read_link(top.join("s0")).unwrap());
    read_link();
    measure(&cluster, "readlink again", |_| read_link());
    let file = open(&name(0));
    measure(&cluster, "truncate through a handle", |number| {
        file.set_len(number as u64 + 1).unwrap();
    });
    let lock = |file: &File| {
        file.lock().unwrap();
        file.unlock().unwrap();
    };
    measure(&cluster, "flock, and its end", |number| lock(&open(&name(number))));
    drop(file);
    measure(&cluster, "unlink", |number| std::fs::remove_file(name(number)).unwrap());
    measure(&cluster, "mkdir", |number| std::fs::create_dir(name(number)).unwrap());
    measure(&cluster, "rmdir", |number| std::fs::remove_dir(name(number)).unwrap());
    // Late, because a timer gives the lease on the locks back.
    let file = File::create_new(top.join("often")).unwrap();
    (0..CALLS).for_each(|_| lock(&file));
    measure(&cluster, "the same, again and again on one file", |_| lock(&file));
    // Last, because the other mount then has leases too.
    let file = File::create_new(top.join("locked")).unwrap();
    let holder = open(&cluster.mount(1).join("budgets/locked"));
    holder.lock().unwrap();
    measure(&cluster, "flock without waiting, while another mount holds it", |_| {
        assert!(matches!(file.try_lock(), Err(std::fs::TryLockError::WouldBlock)));
    });
}

#[test]
fn calls_across_ministries_cost_what_the_page_says() {
    ministry_tests::needs::default_options();
    let cluster = start(1);
    cluster.add_ministries(&["one", "two"]);
    let name = |folder: &str, number: usize| cluster.mount(0).join(format!("{folder}/f{number}"));
    (0..CALLS).for_each(|number| drop(File::create_new(name("one", number)).unwrap()));
    measure(&cluster, "rename into another ministry", |number| {
        std::fs::rename(name("one", number), name("two", number)).unwrap();
    });
    assert_eq!(cluster.transactions(), CALLS as u64);
    let stat = || assert!(name("two", 0).exists());
    // Sleep: what has just been recalled is not leased again at once.
    std::thread::sleep(Duration::from_millis(1500));
    stat();
    measure(&cluster, "stat of a path through three ministries", |_| stat());
}

#[test]
fn a_file_that_is_read_again_does_not_come_from_storage() {
    ministry_tests::needs::default_options();
    let cluster = Cluster::with_two_mounts();
    let (path, content) = (cluster.mount(0).join("file"), tree::bytes(1, 8 << 20));
    std::fs::write(&path, &content).unwrap();
    let read = || {
        let (mut file, mut buffer) = (File::open(&path).unwrap(), [0; 16 << 10]);
        for part in content.chunks(buffer.len()) {
            file.read_exact(&mut buffer).unwrap();
            assert!(buffer == part);
        }
    };
    let served = || -> f64 {
        let pages =
            (0..cluster.nodes()).map(|node| get(&cluster.ports().metrics(node), "/metrics").1);
        pages.map(|page| sum(&page, "ministry_storage_read_bytes_total")).sum()
    };
    read();
    let before = served();
    (0..4).for_each(|_| read());
    // Hedged requests of the first read may end late, and a late renewal empties the cache.
    let bytes = served() - before;
    assert!(bytes < 2.0 * content.len() as f64, "four more reads have fetched {bytes} bytes");
}

#[test]
fn a_transaction_of_sqlite_takes_seven_commits_although_two_mounts_take_turns() {
    const TURNS: u64 = 60;
    let cluster = start(2);
    let script = r#"if True:
        import sqlite3, sys, urllib.request
        def commits():
            pages = [urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{node}/metrics") for node in sys.argv[4:]]
            lines = [line for page in pages for line in page.read().decode().splitlines()]
            return sum(int(line.split()[-1]) for line in lines if line.startswith("ministry_minister_commands_total") and '"request"' in line and '"cleanup"' not in line)
        turns, bases = int(sys.argv[1]), [sqlite3.connect(f"{top}/base", isolation_level=None) for top in sys.argv[2:4]]
        bases[0].execute("create table entry(value)")
        def insert(count):
            for turn in range(count):
                bases[turn % 2].execute("insert into entry values(randomblob(10))")
        insert(20)
        costs = []
        for _ in range(turns):
            before = commits()
            insert(2)
            costs.append(commits() - before)
        assert bases[0].execute("select count(*) from entry").fetchone() == (20 + 2 * turns,)
        print(*sorted(costs))"#;
    let nodes = (0..cluster.nodes()).map(|node| cluster.ports().metrics(node));
    let python = Program::new("python3").args(["-c", script, &TURNS.to_string()]);
    let costs = python
        .arg(cluster.mount(0))
        .arg(cluster.mount(1))
        .args(nodes)
        .within(2 * crate::MINUTE)
        .ok();
    // On a busy machine, a pause of a second ends the lease, and the next turns pay for a new one.
    let median: u64 = costs.split(' ').nth(TURNS as usize / 2).unwrap().parse().unwrap();
    assert!((4..=14).contains(&median), "commits of two transactions: {costs}");
}

#[test]
fn a_tree_that_another_mount_has_read_is_removed_with_few_requests() {
    let cluster = start(2);
    let (here, there) = (cluster.mount(0), cluster.mount(1));
    for file in 0..600 {
        let folder = here.join(format!("tree/{}/{}", file / 100, file / 10));
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join(file.to_string()), "text").unwrap();
    }
    Program::script("tar -c tree | wc -c").dir(there).ok();
    let [before, _] = counted(&cluster);
    Program::new("rm").args(["-r", "tree"]).dir(here).ok();
    let [after, _] = counted(&cluster);
    let messages = after.since(&before).0;
    assert!(!there.join("tree").exists());
    assert!(messages["own"] <= 45, "for 67 directories: {messages:?}");
}
