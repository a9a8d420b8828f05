//! The systemd units. The tests take the place of systemd and run the commands of a unit.

use std::fs;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use ministry_tests::cluster::binaries;
use ministry_tests::process::Spawner;
use ministry_tests::{Cluster, Ended, Plan, Program, sandbox};

use crate::{MINUTE, errno, text};

const NODE: &str = include_str!("../../deploy/systemd/ministryd.service");
const DISK: &str = include_str!("../../deploy/systemd/ministryd@.service");
const MOUNT: &str = include_str!("../../deploy/systemd/ministry-mount@.service");

/// Returns the values of a key in one section. systemd ignores the key in any other.
fn values(unit: &'static str, section: &str, key: &str) -> Vec<&'static str> {
    let lines = unit.lines().skip_while(|line| *line != format!("[{section}]")).skip(1);
    let lines = lines.take_while(|line| !line.starts_with('['));
    lines.filter_map(|line| line.strip_prefix(key)?.strip_prefix('=')).collect()
}

fn lists(unit: &'static str, section: &str, key: &str, word: &str) -> bool {
    values(unit, section, key).iter().flat_map(|value| value.split(' ')).any(|each| each == word)
}

/// Returns whether systemd starts a node again that has ended so.
pub fn is_restarted_after(ended: &Ended) -> bool {
    !lists(NODE, "Service", "RestartPreventExitStatus", &ended.status.code().unwrap().to_string())
}

/// Runs the commands of one key of the mount unit.
fn run(key: &str, directory: &Path) {
    for line in values(MOUNT, "Service", key) {
        let words = line.trim_start_matches('-').split(' ');
        let ctl = binaries().join("ministryctl");
        let words = words.map(|word| word.replace("/usr/bin/ministryctl", text(&ctl)));
        let words = words.map(|word| word.replace("%f", text(directory)));
        let ended = Program::new("env").args(words).run();
        assert!(ended.status.success() || line.starts_with('-'), "{ended}");
    }
}

#[test]
fn units_never_give_up_and_a_mount_stops_before_the_local_node() {
    for unit in [NODE, DISK, MOUNT] {
        assert_eq!(values(unit, "Unit", "StartLimitIntervalSec"), ["0"]);
        assert_eq!(values(unit, "Service", "Restart"), ["always"]);
        assert_eq!(values(unit, "Service", "Type"), ["notify"]);
    }
    assert!(lists(MOUNT, "Unit", "After", "ministryd.service"));
}

#[test]
fn the_unit_of_a_disk_is_that_of_a_node_and_waits_for_its_file_system() {
    let service =
        |unit: &str| unit.split_once("[Service]").unwrap().1.replace("%f", "/var/lib/ministry");
    assert_eq!(service(DISK), service(NODE));
    assert!(!DISK.contains("/var/lib") && lists(DISK, "Unit", "RequiresMountsFor", "%f"));
    for (unit, key) in [(DISK, "Wants"), (DISK, "Before"), (MOUNT, "After")] {
        assert!(lists(unit, "Unit", key, "ministryd.target"), "{key}");
    }
}

#[test]
fn a_node_whose_address_is_not_available_is_started_again() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    cluster.kill_all(true);
    let settings = fs::read_to_string(cluster.data(0).join("ministryd.toml")).unwrap();
    let settings: toml::Table = settings.parse().unwrap();
    for name in ["listen", "metrics"] {
        let address = settings[name].as_str().unwrap();
        let _taken = TcpListener::bind(address).unwrap();
        let ended = cluster.ministryd(&["run", "--data"]).arg(cluster.data(0)).fails();
        assert!(ended.err.contains(address), "{ended}");
        assert!(is_restarted_after(&ended), "{ended}");
    }
}

#[test]
fn the_mount_unit_is_ready_once_mounted_and_its_bare_directory_takes_no_files() {
    sandbox::cover_system_folders();
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let client = cluster.new_client("unit");
    cluster.kill_all(true);
    // On the test's own tmpfs, so that no immutable directory can stay behind.
    let directory = Path::new("/run/projects");
    let write = || fs::write(directory.join("file"), "text");
    let systemd = UnixDatagram::bind("/run/notify").unwrap();
    systemd.set_read_timeout(Some(MINUTE)).unwrap();

    run("ExecStartPre", directory);
    let mut command = Command::new(binaries().join("ministryctl"));
    for word in values(MOUNT, "Service", "ExecStart")[0].split(' ').skip(1) {
        match word {
            "${SOURCE}" => command.arg("home:/"),
            "${OPTIONS}" => command.arg(format!("credentials={},timeout=1m", text(&client))),
            "%f" => command.arg(directory),
            word => command.arg(word),
        };
    }
    command.env("NOTIFY_SOCKET", "/run/notify");
    let spawner = Spawner::new();
    let mut mount = spawner.start(command, &cluster.top().join("log/unit.log"));
    assert_eq!(errno(write()), libc::EPERM, "while it waits for the cluster");

    cluster.start_nodes(0..cluster.nodes());
    let mut message = [0; 64];
    let length = systemd.recv(&mut message).expect("the mount reports that it is ready");
    assert_eq!(&message[..length], b"READY=1\n");
    assert_eq!(sandbox::mounted_kind(directory).as_deref(), Some("fuse.ministry"));
    write().unwrap();

    mount.kill();
    run("ExecStopPost", directory);
    assert_eq!(errno(write()), libc::EPERM, "after a crash");
    run("ExecStartPre", directory);
}

#[test]
fn the_mount_unit_leaves_a_directory_with_files_writable() {
    sandbox::cover_system_folders();
    fs::create_dir_all("/run/projects/mine").unwrap();
    run("ExecStartPre", Path::new("/run/projects"));
    fs::remove_dir("/run/projects/mine").unwrap();
}

#[test]
fn the_mount_unit_leaves_another_file_system_mounted() {
    sandbox::cover_system_folders();
    Program::script("mount --mkdir -t tmpfs none /run/volume").ok();
    for key in ["ExecStartPre", "ExecStopPost"] {
        run(key, Path::new("/run/volume"));
        assert_eq!(sandbox::mounted_kind(Path::new("/run/volume")).as_deref(), Some("tmpfs"));
    }
}

#[test]
fn the_node_unit_may_write_the_log_file_of_the_example() {
    let mut example = include_str!("../../deploy/config/ministryd.toml").lines();
    let file = example.find_map(|line| line.strip_prefix("# log_file = ")).unwrap();
    let folder = Path::new(file.trim_matches('"')).parent().unwrap();
    assert!(lists(NODE, "Service", "ReadWritePaths", text(folder)), "{file}");
}

#[test]
fn a_node_looks_for_its_settings_only_when_their_file_system_is_mounted() {
    for unit in [NODE, DISK] {
        let folder = Path::new(values(unit, "Unit", "ConditionPathExists")[0]).parent().unwrap();
        assert!(lists(unit, "Unit", "RequiresMountsFor", text(folder)), "{folder:?}");
    }
}
