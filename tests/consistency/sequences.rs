//! Runs random sequences on a cluster and on a local file system.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ministry_tests::migrator::Migrator;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, sandbox};
use parking_lot::Mutex;

use crate::Seed;
use crate::call::Step;
use crate::comparison::{self, Difference, Ran, World};
use crate::confinement::Confinement;
use crate::{generator, spread};

/// Number of parallel sequences, so that some compute while others wait for commits.
const WORKERS: usize = 4;
/// Maximum time to shrink a sequence, for each kind of difference.
const SHRINKING_MAX: Duration = Duration::from_secs(20);
/// Maximum number of kinds of differences before the run stops.
const KINDS_MAX: usize = 20;
/// From this number of steps on, every call must have succeeded at least once.
const FULL_RUN_STEPS: u64 = 10_000;

/// Differences and statistics of a run.
#[derive(Default)]
struct Report {
    /// One finding of each kind, with the number of occurrences.
    findings: BTreeMap<String, (Finding, u64)>,
    calls: BTreeMap<String, (u64, u64)>,
    accepted: BTreeMap<&'static str, u64>,
}

struct Finding {
    seed: u64,
    steps: Vec<Step>,
    difference: Difference,
}

/// Where the objects of a sequence are.
#[derive(PartialEq)]
enum Ministries {
    One,
    /// In a directory that is split off and merged again.
    Changing,
    /// In four ministries, three of which migrate.
    Several,
}

fn compare_sequences(test: &'static str, mounts: usize, ministries: &Ministries) {
    let is_spread = *ministries == Ministries::Several;
    let (short, long) = if *ministries == Ministries::One { (30, 2000) } else { (10, 300) };
    let seed = Seed::of(test);
    let sequences = size("MINISTRY_SEQUENCES", short, long);
    let steps = size("MINISTRY_STEPS", 50, 50) as usize;
    let mut cluster = seed.mount(Cluster::light(0), mounts);
    let reference = Reference::of(&cluster);
    let folder = if *ministries == Ministries::Changing { "work" } else { "" };
    let tops: Vec<PathBuf> = (0..mounts).map(|mount| cluster.mount(mount).join(folder)).collect();
    let tops: Vec<&Path> = tops.iter().map(PathBuf::as_path).collect();
    let mut world = World::new(cluster.top(), reference.path(), &tops);
    if is_spread {
        cluster.add_ministries(&spread::HOMES);
        world.is_spread = true;
    }
    let migrator = match ministries {
        Ministries::One => None,
        Ministries::Changing => Some(Migrator::start(&cluster, &[folder], 64)),
        Ministries::Several => Some(Migrator::start(&cluster, &spread::HOMES, 16)),
    };
    let began = Instant::now();
    let plan = Plan { seed: seed.number, sequences, steps, mounts, migrator };
    let report = Mutex::new(Report::default());
    let next = AtomicU64::new(0);
    // During a rename, the kernel answers `ESTALE` for directories that the other mount has moved.
    let workers = if is_spread { 1 } else { WORKERS };
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| world.confined(|| compare_many(&world, &report, &next, &plan)));
        }
    });
    let (took, sequences) = (began.elapsed(), next.into_inner() - workers as u64);
    let report = report.into_inner();
    let made: u64 = report.calls.values().map(|(made, _)| made).sum();
    println!(
        "{sequences} sequences of {steps} steps over {mounts} mounts in {:.1} s: {made} calls, \
         {:.2} ms each",
        took.as_secs_f64(),
        took.as_secs_f64() * 1000.0 / made.max(1) as f64
    );
    println!("calls made and succeeded: {:?}", report.calls);
    for (reason, times) in &report.accepted {
        println!("accepted {times} times: {reason}");
    }
    let never: Vec<&String> =
        report.calls.iter().filter(|(_, (_, done))| *done == 0).map(|(call, _)| call).collect();
    let told = world.confined(|| report.tell(test, &world, steps));
    assert!(told.is_empty(), "{} kinds of differences\n{told}", report.findings.len());
    assert!(made < FULL_RUN_STEPS || never.is_empty(), "never succeeded: {never:?}");
    plan.migrator.into_iter().for_each(Migrator::finish);
    if is_spread {
        let filling = sequences * (spread::FOLDERS.len() + spread::FILES.len()) as u64;
        let transactions = cluster.transactions().saturating_sub(filling);
        println!("{transactions} of the calls were transactions");
        assert!(transactions >= made / 100);
    }
    cluster.assert_all_run();
}

/// Size of a run.
struct Plan {
    seed: u64,
    sequences: u64,
    steps: usize,
    mounts: usize,
    /// Sequences go on until it is done.
    migrator: Option<Migrator>,
}

/// Runs sequences until all are done or enough kinds of differences were found.
fn compare_many(world: &World, report: &Mutex<Report>, next: &AtomicU64, plan: &Plan) {
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let is_done = number >= plan.sequences && plan.migrator.iter().all(Migrator::is_done);
        if is_done || report.lock().findings.len() >= KINDS_MAX {
            return;
        }
        let seed = plan.seed + number;
        let draw = if world.is_spread { generator::spread_sequence } else { generator::sequence };
        let steps = draw(seed, plan.steps, plan.mounts);
        let (ran, difference) = comparison::run(world, &steps);
        report.lock().add(seed, steps, ran, difference);
    }
}

/// The folder of the reference: beside the cluster, or in `MINISTRY_REFERENCE`.
struct Reference {
    path: PathBuf,
    /// Folder to remove at the end.
    _given: Option<tempfile::TempDir>,
}

impl Reference {
    fn of(cluster: &Cluster) -> Reference {
        let Some(given) = std::env::var_os("MINISTRY_REFERENCE") else {
            return Reference { path: cluster.scratch(), _given: None };
        };
        let folder = tempfile::Builder::new().prefix("reference-").tempdir_in(given);
        let folder = folder.expect("a folder for the reference");
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o711);
        std::fs::set_permissions(folder.path(), mode).expect("our folder");
        let path = Confinement::new(cluster.top()).bind(folder.path(), "reference");
        Reference { path, _given: Some(folder) }
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

impl Report {
    fn add(&mut self, seed: u64, steps: Vec<Step>, ran: Ran, difference: Option<Difference>) {
        for (call, (made, done)) in ran.calls {
            let sum = self.calls.entry(call).or_default();
            *sum = (sum.0 + made, sum.1 + done);
        }
        for (reason, times) in ran.accepted {
            *self.accepted.entry(reason).or_default() += times;
        }
        let Some(difference) = difference else { return };
        let kind = difference.kind.clone();
        let found = self.findings.entry(kind);
        let found = found.or_insert((Finding { seed, steps, difference }, 0));
        found.1 += 1;
    }

    /// Describes each kind of difference with the fewest steps that reproduce it.
    fn tell(&self, test: &str, world: &World, steps: usize) -> String {
        let mut told = String::new();
        for (kind, (finding, times)) in &self.findings {
            let seed = finding.seed;
            let (shrunk, again) = shrink(world, finding);
            let _ = writeln!(told, "\n== {kind} (in {times} sequences)");
            let _ = writeln!(
                told,
                "repeat it: MINISTRY_SEED={seed} MINISTRY_SEQUENCES=1 MINISTRY_STEPS={steps} \
                 tests/run consistency {test}"
            );
            if !again {
                let _ = writeln!(told, "it did not come again: not all of it lies in the steps");
            }
            let (ran, difference) = comparison::run(world, &shrunk);
            let difference = difference.as_ref().unwrap_or(&finding.difference);
            for (number, step) in shrunk.iter().enumerate() {
                let answer = ran.answers.get(number).map_or("not reached", String::as_str);
                let _ = writeln!(told, "  {number:2} {step}\n       expected: {answer}");
            }
            let at = difference.step.map_or("at the end".into(), |step| format!("at step {step}"));
            let _ = writeln!(told, "  {at}: {}", difference.text);
        }
        told
    }
}

/// Removes steps as long as the same kind of difference occurs. Also returns whether it recurred at
/// all.
fn shrink(world: &World, finding: &Finding) -> (Vec<Step>, bool) {
    let until = Instant::now() + SHRINKING_MAX;
    let fails = |steps: &[Step]| {
        let (_, difference) = comparison::run(world, steps);
        difference.is_some_and(|difference| difference.kind == finding.difference.kind)
    };
    let mut steps = finding.steps.clone();
    if let Some(last) = finding.difference.step {
        steps.truncate(last + 1);
    }
    if !fails(&steps) {
        return (steps, false);
    }
    let mut part = steps.len().div_ceil(2);
    loop {
        let mut begin = 0;
        while begin < steps.len() && Instant::now() < until {
            let mut fewer = steps.clone();
            fewer.drain(begin..(begin + part).min(steps.len()));
            if fails(&fewer) {
                steps = fewer;
            } else {
                begin += part;
            }
        }
        if part == 1 || Instant::now() >= until {
            return (simplify(&steps, fails), true);
        }
        part = part.div_ceil(2);
    }
}

/// Removes changes of mounts and users, and watching, where they are not needed.
fn simplify(steps: &[Step], fails: impl Fn(&[Step]) -> bool) -> Vec<Step> {
    let mut steps = steps.to_vec();
    let changes: [fn(&mut Step); 4] = [
        |step| step.watch = false,
        |step| step.user = crate::call::User::Root,
        |step| step.look = step.mount,
        |step| (step.mount, step.look) = (0, 0),
    ];
    for change in changes {
        for number in 0..steps.len() {
            let mut simpler = steps.clone();
            change(&mut simpler[number]);
            if simpler != steps && fails(&simpler) {
                steps = simpler;
            }
        }
    }
    steps
}

#[test]
fn one_mount_does_what_a_local_file_system_does() {
    ministry_tests::needs::root();
    compare_sequences("one_mount_does_what_a_local_file_system_does", 1, &Ministries::One);
}

#[test]
fn two_mounts_in_turns_do_what_a_local_file_system_does() {
    ministry_tests::needs::root();
    compare_sequences("two_mounts_in_turns_do_what_a_local_file_system_does", 2, &Ministries::One);
}

#[test]
fn four_ministries_do_what_a_local_file_system_does() {
    ministry_tests::needs::root();
    compare_sequences("four_ministries_do_what_a_local_file_system_does", 2, &Ministries::Several);
}

#[test]
fn a_migrating_tree_does_what_a_local_file_system_does() {
    ministry_tests::needs::root();
    compare_sequences(
        "a_migrating_tree_does_what_a_local_file_system_does",
        2,
        &Ministries::Changing,
    );
}

#[test]
fn the_same_seed_draws_the_same_steps() {
    assert_eq!(generator::sequence(7, 200, 2), generator::sequence(7, 200, 2));
    assert_ne!(generator::sequence(7, 200, 2), generator::sequence(8, 200, 2));
}

/// Comparing a local folder with itself finds no difference. If one of two mounts shows another
/// folder, a difference is found.
#[test]
fn a_local_file_system_is_like_itself_and_a_mount_that_shows_another_is_found() {
    ministry_tests::needs::root();
    let folder = sandbox::folder();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o711);
    std::fs::set_permissions(folder.path(), mode).unwrap();
    let (one, other) = (folder.path().join("one"), folder.path().join("other"));
    std::fs::create_dir(&one).unwrap();
    std::fs::create_dir(&other).unwrap();
    let world = World::new(folder.path(), &one, &[&other, &other]);
    world.confined(|| {
        for seed in 0..60 {
            let steps = generator::sequence(seed, 50, 2);
            let (ran, difference) = comparison::run(&world, &steps);
            let last = ran.answers.last();
            assert!(difference.is_none(), "seed {seed}: {difference:?} after {last:?}");
        }
    });
    let third = folder.path().join("third");
    std::fs::create_dir(&third).unwrap();
    let world = World::new(folder.path(), &one, &[&other, &third]);
    world.confined(|| {
        let (_, difference) = comparison::run(&world, &generator::sequence(1, 50, 2));
        assert!(difference.is_some(), "a mount that shows another folder was not found");
    });
}
