//! Tests docs/semantics.md sentence by sentence, on a mount and, for comparison, on a local ext4.
//!
//! Each sentence is a case in `cases/`. It runs in a new folder as root and as ordinary users.
//! Needs root. `MINISTRY_CASES=rename` runs the sentences whose names begin with `rename`.

mod actor;
mod cases;
mod did;
mod differences;
mod errno;
mod page;
mod place;
mod raw;
mod run;
mod scene;
mod spread;

use std::sync::Arc;

use ministry_tests::Cluster;
use ministry_tests::migrator::Migrator;
use ministry_tests::mount::OWN_PID_NAMESPACE;

/// Its thread gets a descriptor table of its own. Else each program that it starts would have the
/// files of a case open until `exec`, and keep their locks.
fn start_migrator(cluster: &Cluster, directories: &[&str]) -> Migrator {
    let start = || {
        raw::unshare(libc::CLONE_FILES).expect("a thread may have its own descriptors");
        Migrator::start(cluster, directories, 64)
    };
    std::thread::scope(|scope| scope.spawn(start).join()).expect("the migrator starts")
}

#[test]
fn every_sentence_holds_on_a_local_disk_but_for_the_listed_differences() {
    ministry_tests::needs::root();
    raw::signals_interrupt();
    let local = place::Local::new();
    run::run_all(run::Place::Local, local.path(), local.path(), None);
}

#[test]
fn every_sentence_holds_on_the_mounts() {
    ministry_tests::needs::root();
    raw::signals_interrupt();
    let mut cluster = Cluster::light(2);
    run::run_all(run::Place::Mount, cluster.mount(0), cluster.mount(1), None);
    cluster.assert_all_run();
}

#[test]
fn every_sentence_holds_where_the_kernel_checks_permissions() {
    ministry_tests::needs::root();
    raw::signals_interrupt();
    let mut cluster = Cluster::light(0);
    let [near, far] = [(); 2].map(|()| cluster.add_mount_with(OWN_PID_NAMESPACE));
    run::run_all(run::Place::OwnPidNamespace, cluster.mount(near), cluster.mount(far), None);
    cluster.assert_all_run();
}

#[test]
fn every_sentence_holds_in_a_directory_that_migrates() {
    ministry_tests::needs::root();
    raw::signals_interrupt();
    let mut cluster = Cluster::light(2);
    let migrator = start_migrator(&cluster, &["cases"]);
    let [near, far] = [0, 1].map(|mount| cluster.mount(mount).join("cases"));
    migrator.repeat(|| run::run_all(run::Place::Mount, &near, &far, None));
    migrator.finish();
    cluster.assert_all_run();
}

#[test]
fn the_sentences_about_names_hold_across_ministries() {
    ministry_tests::needs::root();
    across_ministries(|_, run| run());
}

#[test]
fn the_sentences_about_names_hold_across_ministries_that_migrate() {
    ministry_tests::needs::root();
    across_ministries(|cluster, run| {
        let migrator = start_migrator(cluster, &spread::HOMES);
        migrator.repeat(run);
        migrator.finish();
    });
}

fn across_ministries(drive: fn(&Cluster, &dyn Fn())) {
    let mut cluster = Cluster::light(2);
    let spread = Arc::new(spread::Spread::over(&cluster));
    let (near, far) = (cluster.mount(0), cluster.mount(1));
    drive(&cluster, &|| run::run_all(run::Place::Mount, near, far, Some(&spread)));
    // Placing an object and removing it at the end take at most one transaction each.
    let (transactions, objects) = (cluster.transactions(), spread.made());
    println!("{transactions} transactions with {objects} objects");
    assert!(transactions > 2 * objects || std::env::var_os("MINISTRY_CASES").is_some());
    cluster.assert_all_run();
}
