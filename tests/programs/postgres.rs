//! PostgreSQL: initialization, a minute of pgbench, `kill -9` under load, recovery.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ministry_tests::sizes::{is_long, size};
use ministry_tests::{Cluster, Program, wait};

use crate::postgres_server::Server;
use crate::{MINUTE, healthy};

/// Writers that record their commits while the server is killed.
const WRITERS: u64 = 4;
/// Distance between the first numbers of two writers.
const STRIDE: u64 = 1 << 32;

#[test]
fn postgres_serves_pgbench_and_keeps_every_acknowledged_commit_when_killed() {
    ministry_tests::needs::root();
    let mut cluster = Cluster::start();
    let (mut server, record) = founded(&cluster);
    let done = transfer(&server, size("MINISTRY_PGBENCH_SECONDS", 4, 600));
    assert_eq!(balance(&server), done, "rows of history, against what pgbench was told");
    server.connect().unwrap().run("CREATE TABLE ledger (n bigint PRIMARY KEY, v text)").unwrap();
    let mut next = [1; WRITERS as usize];
    for round in 0..size("MINISTRY_ROUNDS", 1, 20) {
        let before: u64 = next.iter().sum();
        let (killed, commits) = (AtomicBool::new(false), AtomicU64::new(0));
        std::thread::scope(|scope| {
            let load = pgbench(&server, 600);
            scope.spawn(move || load.run());
            for (writer, next) in next.iter_mut().enumerate() {
                let mut connection = server.connect().unwrap();
                let record = record.join(format!("writer-{writer}"));
                let (killed, commits) = (&killed, &commits);
                scope.spawn(move || {
                    let base = writer as u64 * STRIDE;
                    // Until the server is killed, which causes an error.
                    while connection.run(&insert(base + *next, round)).is_ok() {
                        // Record a commit only after its acknowledgement, on the local disk.
                        let file = std::fs::File::options().create(true).append(true).open(&record);
                        writeln!(file.unwrap(), "{}", base + *next).unwrap();
                        *next += 1;
                        commits.fetch_add(1, Ordering::Relaxed);
                    }
                    assert!(killed.load(Ordering::Acquire), "an error before the kill");
                });
            }
            // This must not panic, because only the kill ends the writers.
            let began = Instant::now();
            wait::until_true(2 * MINUTE, "the writers commit", || {
                commits.load(Ordering::Relaxed) > 20 || began.elapsed() > MINUTE
            });
            // Sleep: this chooses the moment of the fault.
            std::thread::sleep(Duration::from_secs(6) + Duration::from_millis(370) * round as u32);
            killed.store(true, Ordering::Release);
            println!("round {round}: {} processes killed with their server", server.kill());
        });
        let began = Instant::now();
        server.start();
        println!("recovered after {:.1} s", began.elapsed().as_secs_f64());
        let acknowledged = next.iter().sum::<u64>() - before;
        assert!(acknowledged > 20, "only {acknowledged} commits before the kill: no load");
        assert!(
            server.log().contains("redo done") || server.log().contains("redo is not required")
        );
        all_there(&server, &record);
        balance(&server);
        // An unacknowledged commit may have taken effect, so its number is not used again.
        for next in &mut next {
            *next += 1;
        }
    }
    whole(&mut server);
    healthy(&mut cluster);
}

#[test]
fn postgres_recovers_from_each_snapshot_under_pgbench() {
    ministry_tests::needs::root();
    let mut cluster = Cluster::start();
    let (mut server, _) = founded(&cluster);
    cluster.migrate(&["split", "/postgres/pg_wal"]);
    let (mut connection, load) = (server.connect().unwrap(), pgbench(&server, 600));
    let mut transfers = || -> u64 {
        connection.run("SELECT count(*) FROM pgbench_history").unwrap()[0].parse().unwrap()
    };
    let running = std::thread::spawn(move || load.run());
    let mut bounds = Vec::new();
    for number in 0..size("MINISTRY_SNAPSHOTS", 2, 20) {
        let last = transfers();
        let before = wait::until(MINUTE, "pgbench goes on", || {
            Some(transfers()).filter(|now| *now > last + 10 * WRITERS)
        });
        cluster.json(&["snapshot", "create", "/postgres", &number.to_string()]);
        bounds.push(before..=transfers() + WRITERS);
    }
    assert!(
        !running.is_finished() && bounds.is_sorted_by(|one, next| one.end() < next.start()),
        "no load: {bounds:?}"
    );
    server.stop();
    running.join().unwrap();
    for (number, bounds) in bounds.iter().enumerate() {
        server.start_on_copy(
            &cluster.mount(0).join(format!("postgres/.snapshots/{number}")),
            &cluster.scratch().join("copy"),
        );
        let found = balance(&server);
        assert!(bounds.contains(&found), "snapshot {number} has {found} transfers, not {bounds:?}");
        whole(&mut server);
        std::fs::remove_dir_all(server.data()).unwrap();
    }
    healthy(&mut cluster);
}

/// Runs pgbench, and returns its number of transactions.
pub fn transfer(server: &Server, seconds: u64) -> u64 {
    let result = pgbench(server, seconds).ok();
    let line = |word| result.lines().find(|line| line.starts_with(word)).unwrap_or_default();
    println!("pgbench: {}, {}", line("tps"), line("latency average"));
    assert!(result.contains("number of failed transactions: 0"), "{result}");
    let done = line("number of transactions actually processed").rsplit(' ').next();
    done.and_then(|word| word.parse().ok()).expect("pgbench counts")
}

fn insert(number: u64, round: u64) -> String {
    format!("INSERT INTO ledger VALUES ({number}, 'in round {round}')")
}

/// Creates a server with the tables of pgbench, and the folder for records outside of the mount.
fn founded(cluster: &Cluster) -> (Server, PathBuf) {
    let (data, record) = (cluster.mount(0).join("postgres"), cluster.scratch().join("record"));
    std::fs::create_dir(&record).unwrap();
    let scale = size("MINISTRY_PGBENCH_SCALE", 1, 20).to_string();
    if scale == "1" && !is_long() {
        return (Server::for_pgbench(&data, &cluster.scratch()), record);
    }
    let began = Instant::now();
    let mut server = Server::create(&data, &cluster.scratch());
    println!("initdb: {:.1} s", began.elapsed().as_secs_f64());
    server.start();
    let began = Instant::now();
    server.program("pgbench").args(["-i", "-q", "-s", &scale]).within(10 * MINUTE).ok();
    println!("pgbench -i -s {scale}: {:.1} s", began.elapsed().as_secs_f64());
    (server, record)
}

pub fn pgbench(server: &Server, seconds: u64) -> Program {
    let words = ["-n", "-c", "4", "-j", "2", "-T"];
    let deadline = Duration::from_secs(seconds) + 5 * MINUTE;
    server.program("pgbench").args(words).arg(seconds.to_string()).within(deadline)
}

/// Checks that the sums in all four tables agree. Returns the number of transfers.
pub fn balance(server: &Server) -> u64 {
    let mut connection = server.connect().unwrap();
    let mut one = |query: &str| connection.run(query).unwrap().remove(0);
    let history = one("SELECT coalesce(sum(delta), 0) FROM pgbench_history");
    for (column, table) in
        [("abalance", "accounts"), ("tbalance", "tellers"), ("bbalance", "branches")]
    {
        let sum = one(&format!("SELECT sum({column}) FROM pgbench_{table}"));
        assert_eq!(sum, history, "{table}");
    }
    one("SELECT count(*) FROM pgbench_history").parse().unwrap()
}

/// Checks that every recorded number is in the table.
fn all_there(server: &Server, record: &Path) {
    let mut connection = server.connect().unwrap();
    let found = connection.run("SELECT n FROM ledger").unwrap();
    let found: std::collections::HashSet<u64> =
        found.iter().map(|number| number.parse().unwrap()).collect();
    let mut count = 0;
    for writer in 0..WRITERS {
        let told = std::fs::read_to_string(record.join(format!("writer-{writer}"))).unwrap();
        for number in told.lines().map(|line| line.parse::<u64>().unwrap()) {
            assert!(found.contains(&number), "commit {number} was acknowledged and is lost");
            count += 1;
        }
    }
    println!("{count} commits acknowledged, {} rows", found.len());
    // One commit per writer and round may have taken effect without an acknowledgement.
    assert!(found.len() - count <= (WRITERS * size("MINISTRY_ROUNDS", 1, 20)) as usize);
}

/// Checks that indexes match their tables, and that all pages are readable with valid checksums.
pub fn whole(server: &mut Server) {
    server.connect().unwrap().run("CREATE EXTENSION IF NOT EXISTS amcheck").unwrap();
    let words = ["--heapallindexed", "--parent-check", "-j", "2", "postgres"];
    server.program("pg_amcheck").args(words).within(5 * MINUTE).ok();
    let dump = server.program("pg_dump").within(5 * MINUTE).ok();
    assert!(dump.contains("PostgreSQL database dump complete"), "an incomplete dump");
    server.stop();
    let checked = server.program("pg_checksums").args(["--check", "-D"]).arg(server.data());
    let checked = checked.within(5 * MINUTE).ok();
    assert!(checked.contains("Bad checksums:  0"), "{checked}");
}
