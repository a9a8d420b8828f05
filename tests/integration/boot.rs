//! A machine boots before its cluster or its name service. A real systemd runs the units, as a user's manager in namespaces of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ministry_tests::network::Host;
use ministry_tests::process::{Process, Spawner};
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Plan, Program, cluster, needs, root, sandbox, wait};

use crate::units::is_restarted_after;
use crate::{MINUTE, text};

const MOUNT_UNIT: &str = "ministry-mount@mnt-ministry";

/// Installs the manual's line for fstab, the mount's unit and a gateway, all below `/run`, and starts them.
const BOOT: &str = r#"
    echo 0 > "$GROUP/cgroup.procs"; mount --bind "$GROUP" /sys/fs/cgroup
    mount -t tmpfs none /mnt; mkdir /mnt/fstab
    mkdir -p /run/{helpers,systemd/system} "$SYSTEMD_UNIT_PATH/gateway.service.d"; cd "$SYSTEMD_UNIT_PATH"
    grep -m 1 '^home:/ .*fuse.ministry' "$TOP/docs/operations/mount.md" | sed s,/mnt/ministry,/mnt/fstab, > /run/fstab
    SYSTEMD_FSTAB=/run/fstab /lib/systemd/system-generators/systemd-fstab-generator . . .
    sed "s,/usr/bin/ministryctl,$CTL,; s,/etc/ministry,/run," "$TOP/deploy/systemd/ministry-mount@.service" > ministry-mount@.service
    grep -m 1 'SOURCE=.* > /etc/ministry/' "$TOP/docs/operations/mount.md" | sed s,/etc/ministry,/run, | bash
    printf '%s\n' [Service] 'ExecStart=sh -c "dd of=/mnt/ministry/starts if=/dev/zero bs=1 count=1 oflag=append conv=notrunc,fsync; sleep 1d"' \
        [Install] WantedBy=remote-fs.target > gateway.service
    cp "$TOP/deploy/gateways/on-ministry.conf" gateway.service.d
    echo [Unit] | tee {basic,remote-fs}.target
    SYSTEMD_OFFLINE=1 systemctl --user enable ministry-mount@mnt-ministry gateway
    ln -s "$CTL" /run/helpers/mount.fuse.ministry; mount --bind /run/helpers /usr/sbin
    # As the first process, it would manage the system.
    unshare --cgroup /lib/systemd/systemd --user --unit=remote-fs.target --log-target=console & wait"#;

const ENVIRONMENT: [(&str, &str); 6] = [
    ("XDG_RUNTIME_DIR", "/run"),
    ("XDG_CONFIG_HOME", "/run/config"),
    ("SYSTEMD_UNIT_PATH", "/run/config/systemd/user"),
    ("SYSTEMD_GENERATOR_PATH", "/run/none"),
    ("SYSTEMD_ENVIRONMENT_GENERATOR_PATH", "/run/none"),
    ("DBUS_SESSION_BUS_ADDRESS", "unix:path=/run/none"),
];

/// A service manager with a control group of its own.
struct Systemd {
    process: Process,
    group: PathBuf,
    _spawner: Spawner,
}

impl Systemd {
    fn boot(log: &Path) -> Systemd {
        let groups = sandbox::mounts().into_iter().find(|(_, kind)| kind == "cgroup2");
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let own = own.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
        let name = format!("ministry-test-{}", std::process::id());
        let group = groups.map(|(top, _)| top.join(own).join(name));
        let group = group.filter(|group| fs::create_dir(group).is_ok());
        needs::that(group.is_some(), "control groups of version 2");
        // A test that was killed has left its group.
        let sweep = r#"for old in "${GROUP%-*}"-*; do test -e "/proc/${old##*-}" || find "$old" -type d -delete; done"#;
        Program::script(sweep).env("GROUP", group.as_ref().unwrap()).run();
        let (group, spawner, mut command) =
            (group.unwrap(), Spawner::new(), Command::new("unshare"));
        command.args([
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
            "bash",
            "-eux",
            "-c",
            BOOT,
        ]);
        command.envs(ENVIRONMENT).env("GROUP", &group).env("TOP", root());
        command.env("CTL", cluster::binaries().join("ministryctl"));
        Systemd { process: spawner.start(command, log), group, _spawner: spawner }
    }

    fn control(&self, words: &[&str]) -> Program {
        // It answers only the processes that it can see.
        let namespace = format!("--pid=/proc/{}/ns/pid_for_children", self.process.top_id());
        let program = Program::new("nsenter").args([&namespace, "systemctl", "--user"]).args(words);
        ENVIRONMENT.iter().fold(program, |program, (name, value)| program.env(name, value))
    }

    fn show(&self, unit: &str, property: &str) -> String {
        self.control(&["show", "--value", "--property", property, unit]).ok().trim().to_owned()
    }
}

impl Drop for Systemd {
    fn drop(&mut self) {
        self.process.kill();
        let remove = r#"for _ in {1..300}; do if find "$GROUP" -type d -delete; then exit; fi; sleep 0.1; done"#;
        Program::script(remove).env("GROUP", &self.group).run();
    }
}

#[test]
fn fstab_the_unit_and_a_gateway_come_up_after_a_late_cluster_and_the_gateway_after_a_crash() {
    sandbox::cover_system_folders();
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let credentials = format!(
        "mkdir -p /run/config/ministry; cp -a {} /run/config/ministry/home",
        text(&cluster.new_client("home"))
    );
    Program::script(&credentials).ok();
    [1, 2].into_iter().for_each(|node| cluster.stop_node(node));
    let systemd = Systemd::boot(&cluster.top().join("log/systemd.log"));

    // The second warning comes after the default timeout, and the third after that of a call.
    let warnings = size("MINISTRY_WARNINGS", 2, 3);
    wait::until_true(2 * MINUTE, "the mount of fstab keeps waiting", || {
        let log = fs::read_to_string("/var/log/ministry/mount-mnt-fstab.log").unwrap_or_default();
        log.matches("the mount cannot serve yet").count() as u64 >= warnings
    });
    assert_eq!(systemd.show("mnt-fstab.mount", "TimeoutUSec"), "infinity");
    assert_ne!(systemd.show(MOUNT_UNIT, "NRestarts"), "0");
    assert_eq!(systemd.show("gateway", "ActiveState"), "inactive");

    cluster.start_nodes([1, 2]);
    wait::until_true(MINUTE, "fstab is mounted", || {
        systemd.show("mnt-fstab.mount", "ActiveState") == "active"
    });
    let starts = || cluster.ctl(&["cat", ":/starts"]).run().out.len();
    wait::until_true(MINUTE, "the gateway uses the mount", || starts() == 1);
    systemd.control(&["kill", "--signal=KILL", MOUNT_UNIT]).ok();
    wait::until_true(MINUTE, "the gateway uses the next mount", || starts() == 2);
}

#[test]
fn nodes_and_a_mount_come_up_after_a_late_name_service() {
    let plan = Plan { nodes: 3, mounts: 0, network: true, host_names: true, ..Plan::default() };
    let mut cluster = Cluster::with(plan);
    let (identity, place, spawner) =
        (cluster.new_client("late"), cluster.scratch(), Spawner::new());
    cluster.kill_all(true);
    cluster.network().fail_names();
    let mut command = Command::new(cluster::binaries().join("ministryctl"));
    command.args([
        "mount",
        "node0:7400:/",
        text(&place),
        "--foreground",
        "--identity",
        text(&identity),
    ]);
    command.args(["-o", "timeout=365d,metrics=mount0:7500"]);
    cluster.network().enter(&mut command, Host::Mount(0));
    let mut mount = spawner.start(command, &cluster.top().join("log/late.log"));

    let ended =
        cluster.network().on(0, cluster.ministryd(&["run", "--data"]).arg(cluster.data(0))).fails();
    assert!(
        ended.err.contains("cannot resolve node0:7400") && is_restarted_after(&ended),
        "{ended}"
    );
    wait::until_true(MINUTE, "the mount says why it waits", || {
        let log = fs::read_to_string(mount.log()).unwrap();
        assert_eq!(mount.ended(), None, "{log}");
        log.contains("the mount cannot serve yet") && log.contains("cannot resolve mount0:7500")
    });
    cluster.network().heal();
    cluster.start_all();
    wait::until(MINUTE, "it is mounted", || sandbox::mounted_kind(&place));
    fs::write(place.join("file"), "text").unwrap();
    assert!(mount.stop(MINUTE).unwrap().success());
}

#[test]
fn a_waiting_mount_ends_with_its_command() {
    let mut cluster = Cluster::light(0);
    let (identity, place) = (cluster.new_client("late"), cluster.scratch());
    cluster.kill_all(true);
    let mut command = Command::new(cluster::binaries().join("ministryctl"));
    let log = cluster.top().join("log/late.log");
    command.args(["mount", text(&place), "--identity", text(&identity), "--log", text(&log)]);
    command.args(["-o", "timeout=2m"]);
    let spawner = Spawner::new();
    let mut mount = spawner.start(command, &cluster.top().join("log/command.log"));
    let children = |id: u32| fs::read_to_string(format!("/proc/{id}/task/{id}/children"));
    let first_child = |id| children(id).unwrap().split(' ').next()?.parse().ok();
    let holder = wait::until(MINUTE, "the holder runs", || first_child(mount.top_id()));
    let worker = wait::until(MINUTE, "the worker runs", || first_child(holder));
    mount.signal(libc::SIGTERM);
    wait::until_true(MINUTE, "the worker ends", || children(worker).is_err());
}
