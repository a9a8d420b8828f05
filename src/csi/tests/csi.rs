//! `ministry-csi` with a real cluster, called as Kubernetes would. `tests/install/parts` has the test with a kubelet.

mod client;
#[expect(dead_code, reason = "the driver uses the rest")]
#[path = "../src/messages.rs"]
mod messages;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ministry_tests::process::{Process, Spawner};
use ministry_tests::{Cluster, Program, cluster, wait};
use prost::Message;
use tonic::Code;

use crate::messages::*;

const MINUTE: Duration = Duration::from_secs(60);
const MIB: i64 = 1 << 20;

/// Makes a call on a new connection. Other fields of the request are empty.
macro_rules! call {
    ($driver:expr, $service:ident.$method:ident($request:ident { $($field:ident: $value:expr),* $(,)? })) => {{
        #[allow(clippy::needless_update, clippy::useless_conversion)]
        let request = $request { $($field: $value.into(),)* ..Default::default() };
        $driver.call(stringify!($service), stringify!($method), &request.encode_to_vec())
    }};
}

struct Driver {
    runtime: tokio::runtime::Runtime,
    spawner: Spawner,
    folder: PathBuf,
    cluster: Cluster,
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn capability(flags: &str) -> VolumeCapability {
    let mount_flags = flags.split_whitespace().map(String::from).collect();
    VolumeCapability {
        access_mode: Some(AccessMode { mode: Mode::MultiNodeMultiWriter.into() }),
        mount: Some(MountVolume {
            mount_flags,
            volume_mount_group: "2000".into(),
            ..Default::default()
        }),
    }
}

fn size(mib: i64) -> CapacityRange {
    CapacityRange { required_bytes: mib * MIB, limit_bytes: 0 }
}

impl Driver {
    fn new() -> Driver {
        let cluster = Cluster::light(1);
        let driver = Driver {
            runtime: tokio::runtime::Runtime::new().unwrap(),
            spawner: Spawner::new(),
            folder: cluster.scratch(),
            cluster,
        };
        driver.shell("mkdir -p $A/{k/class,private/data} staged; ln -s ../private $A/k/link; ln -s ../../private $A/k/class/link");
        driver
    }

    fn shell(&self, script: &str) {
        Program::script(&format!("set -x; {script}"))
            .dir(&self.folder)
            .env("A", self.cluster.mount(0))
            .ok();
    }

    fn path(&self, name: &str) -> String {
        text(&self.folder.join(name)).to_owned()
    }

    fn start(&self, service: &str, flags: &[&str]) -> Process {
        let (mut command, socket) =
            (Command::new(cluster::binaries().join("ministry-csi")), self.path(service));
        command
            .env("PATH", format!("{}:/usr/bin", text(&cluster::binaries())))
            .args([service, "--socket", &socket])
            .args(flags);
        let process =
            self.spawner.start(command, &self.cluster.top().join(format!("log/{service}.log")));
        wait::until(MINUTE, "the service listens", || {
            std::os::unix::net::UnixStream::connect(&socket).ok()
        });
        process
    }

    fn start_controller(&self) -> Process {
        self.start(
            "controller",
            &["--root", "/k", "--admin", text(&self.cluster.top().join("admin"))],
        )
    }

    fn call<T: Message + Default>(
        &self,
        service: &str,
        method: &str,
        request: &[u8],
    ) -> Result<T, Code> {
        let body = [&client::prefix(request), request].concat();
        let reply = self.runtime.block_on(async {
            let stream = tokio::net::UnixStream::connect(self.path(&service.to_lowercase())).await;
            client::call(stream.unwrap(), &format!("{service}/{method}"), body).await
        })?;
        Ok(T::decode(&reply[..]).unwrap())
    }

    fn create(
        &self,
        directory: &str,
        name: &str,
        mib: i64,
        snapshot: Option<&str>,
    ) -> Result<String, Code> {
        Ok(self.create_in(directory, name, size(mib), snapshot)?.volume_id)
    }

    fn create_in(
        &self,
        directory: &str,
        name: &str,
        range: CapacityRange,
        snapshot: Option<&str>,
    ) -> Result<Volume, Code> {
        let source = |id: &str| SnapshotSource { snapshot_id: id.into() };
        let reply: Result<CreateVolumeResponse, Code> = call!(
            self,
            Controller.CreateVolume(CreateVolumeRequest {
                name: name,
                capacity_range: range,
                volume_capabilities: [capability("")],
                parameters: [("directory".to_owned(), directory.to_owned())],
                volume_content_source: snapshot
                    .map(|id| VolumeContentSource { snapshot: Some(source(id)) }),
            })
        );
        Ok(reply?.volume.unwrap())
    }

    fn delete(&self, id: &str) -> Result<(), Code> {
        call!(self, Controller.DeleteVolume(DeleteVolumeRequest { volume_id: id }))
    }

    fn expand(&self, id: &str, mib: i64) -> Result<i64, Code> {
        call!(
            self,
            Controller.ControllerExpandVolume(ControllerExpandVolumeRequest {
                volume_id: id,
                capacity_range: size(mib)
            })
        )
        .map(|of: ControllerExpandVolumeResponse| of.capacity_bytes / MIB)
    }

    fn snapshot(&self, id: &str, name: &str) -> Result<Snapshot, Code> {
        call!(
            self,
            Controller.CreateSnapshot(CreateSnapshotRequest { source_volume_id: id, name: name })
        )
        .map(|of: CreateSnapshotResponse| of.snapshot.unwrap())
    }

    fn delete_snapshot(&self, id: &str) {
        let () = call!(self, Controller.DeleteSnapshot(DeleteSnapshotRequest { snapshot_id: id }))
            .unwrap();
    }

    fn stage(&self, id: &str, flags: &str) -> Result<(), Code> {
        call!(
            self,
            Node.NodeStageVolume(NodeStageVolumeRequest {
                volume_id: id,
                staging_target_path: self.path("staged"),
                volume_capability: capability(flags)
            })
        )
    }

    fn publish(&self, id: &str, pod: &str, is_read_only: bool) -> Result<(), Code> {
        call!(
            self,
            Node.NodePublishVolume(NodePublishVolumeRequest {
                volume_id: id,
                staging_target_path: self.path("staged"),
                target_path: self.path(pod),
                volume_capability: capability(""),
                readonly: is_read_only,
            })
        )
    }

    fn unpublish(&self, id: &str, pod: &str) -> Result<(), Code> {
        call!(
            self,
            Node.NodeUnpublishVolume(NodeUnpublishVolumeRequest {
                volume_id: id,
                target_path: self.path(pod)
            })
        )
    }

    fn statistics(&self, id: &str, pod: &str) -> Result<NodeGetVolumeStatsResponse, Code> {
        call!(
            self,
            Node.NodeGetVolumeStats(NodeGetVolumeStatsRequest {
                volume_id: id,
                volume_path: self.path(pod)
            })
        )
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        for name in ["one", "two", "staged"] {
            let _only_after_a_failure =
                rustix::mount::unmount(self.path(name), rustix::mount::UnmountFlags::DETACH);
        }
    }
}

#[test]
fn calls_about_volumes_and_snapshots_can_be_repeated() {
    let driver = Driver::new();
    let _controller = driver.start_controller();
    for _ in 0..2 {
        assert_eq!(driver.create("new", "a", 1, None).unwrap(), "new/a");
    }
    assert_eq!(driver.create("new", "a", 2, None), Err(Code::AlreadyExists));
    assert_eq!(driver.create("class", "a", 1, None), Err(Code::AlreadyExists));
    driver.shell("fails_with quota truncate -s 2M $A/k/new/a/file");
    assert_eq!([3, 3, 2].map(|mib| driver.expand("new/a", mib)), [Ok(3); 3]);
    driver.shell("seq 300000 | tee expected > $A/k/new/a/file");
    let first = driver.snapshot("new/a", "first").unwrap();
    assert_eq!(
        (first.size_bytes, first.ready_to_use, first.creation_time.is_some()),
        (3 * MIB, true, true)
    );
    assert_eq!(driver.snapshot("new/a", "first").unwrap(), first);
    assert_eq!([(); 2].map(|()| driver.delete("new/a")), [Ok(()); 2]);
    assert_eq!(driver.expand("new/a", 9), Err(Code::NotFound));

    let source = Some(first.snapshot_id.as_str());
    driver.cluster.ctl(&["quota", "set", ":/k/class", "--bytes", "1M"]).ok();
    assert_eq!(driver.create("class", "full", 1, source), Err(Code::ResourceExhausted));
    let small = CapacityRange { limit_bytes: MIB, ..size(1) };
    assert_eq!(driver.create_in("new", "small", small, source), Err(Code::OutOfRange));
    for _ in 0..2 {
        assert_eq!(
            driver.create_in("new", "b", size(1), source).unwrap().capacity_bytes,
            1_988_895
        );
    }
    assert_eq!(driver.create("new", "b", 1, None), Err(Code::AlreadyExists));
    assert_eq!(driver.snapshot("new/b", "first"), Err(Code::AlreadyExists));
    let (second, mut token) = (driver.snapshot("new/b", "second").unwrap(), String::new());
    for expected in [&first, &second] {
        let page: ListSnapshotsResponse = call!(
            driver,
            Controller
                .ListSnapshots(ListSnapshotsRequest { max_entries: 1, starting_token: token })
        )
        .unwrap();
        assert_eq!(page.entries[0].snapshot.as_ref().unwrap().snapshot_id, expected.snapshot_id);
        token = page.next_token;
        (0..2).for_each(|_| driver.delete_snapshot(&expected.snapshot_id));
    }
    assert_eq!((token.as_str(), driver.create("new", "c", 3, source)), ("", Err(Code::NotFound)));
    driver.shell(r#"cmp expected $A/k/new/b/file; cd $A/k/new; test "$(stat -c %n:%a *)" = b:777"#);
    nothing_outside_is_reached(&driver);
}

fn nothing_outside_is_reached(driver: &Driver) {
    for bad in
        ["", ".", "..", "../../private", "/private", "a/b", "--help", "a\0", &"a".repeat(129)]
    {
        assert_eq!(driver.create("class", bad, 1, None), Err(Code::InvalidArgument));
        assert_eq!(driver.create(bad, "private", 1, None), Err(Code::InvalidArgument));
        assert_eq!(driver.snapshot("new/b", bad), Err(Code::InvalidArgument));
    }
    for id in ["class", "class/", "class/.", "../private", "/private", "class/../../private"] {
        assert_eq!((driver.delete(id), driver.expand(id, 1)), (Ok(()), Err(Code::NotFound)));
    }
    for (directory, name) in [("link", "data"), ("class", "link")] {
        let id = &format!("{directory}/{name}");
        let errors = [
            driver.create(directory, name, 1, None).err(),
            driver.expand(id, 1).err(),
            driver.snapshot(id, "s").err(),
            driver.delete(id).err(),
        ];
        assert_eq!(errors, [Some(Code::FailedPrecondition); 4]);
    }
    let foreign =
        format!("new/b@{}", driver.cluster.json(&["snapshot", "create", ":/", "all"])["id"]);
    assert_eq!(driver.create("class", "copy", 1, Some(&foreign)), Err(Code::NotFound));
    driver.delete_snapshot(&foreign);
    driver.shell("ls $A/{private/data,k/class,.snapshots/all}");
}

#[test]
fn pods_share_a_mount_that_outlives_the_node_service() {
    let driver = Driver::new();
    let identity = driver.cluster.new_client_with("csi", &["--path", "/k"]);
    let start_mounter =
        || driver.start("mounter", &["--identity", text(&identity), "--wait-for-pods=1s"]);
    let start_node =
        || driver.start("node", &["--name", "test", "--mounter", &driver.path("mounter")]);
    let (_controller, mut node) = (driver.start_controller(), start_node());
    let id = &driver.create("class", "a", 8, None).unwrap();
    assert_eq!(driver.publish(id, "one", false), Err(Code::Unavailable));
    let mut mounter = start_mounter();
    for flags in ["subdir=/", "noatime,log=/etc/passwd", "cache=much"] {
        assert_eq!(driver.stage(id, flags), Err(Code::InvalidArgument));
    }
    assert_eq!(driver.stage("class/absent", ""), Err(Code::NotFound));
    driver.stage("class/link", "").unwrap_err();
    for _ in 0..2 {
        driver.stage(id, "cache_size=32M").unwrap();
        driver.publish(id, "one", false).unwrap();
        driver.publish(id, "two", true).unwrap();
    }
    assert_eq!(
        [driver.stage(id, "ro"), driver.stage("class/b", ""), driver.publish(id, "one", true)],
        [Err(Code::AlreadyExists); 3]
    );
    assert_eq!(driver.unpublish("class/b", "one"), Err(Code::FailedPrecondition));
    node.kill();
    driver.shell("head -c 1M /dev/urandom > one/file; cmp two/file $A/k/class/a/file; test $(stat -c %g one/file) = 2000; fails_with Read-only rm two/file");
    let _node = start_node();
    let usage = || driver.statistics(id, "one").unwrap().usage;
    wait::until_true(MINUTE, "the usage is counted", || usage()[0].used == MIB);
    let [bytes, files] = &usage()[..] else { panic!("bytes and files") };
    assert_eq!((bytes.total, bytes.available, files.used), (8 * MIB, 7 * MIB, 1));

    let mut log = std::fs::File::create(driver.path("one/log")).unwrap();
    let writer =
        std::thread::spawn(move || (0..).take_while(|_| log.write_all(b".").is_ok()).count());
    assert!(mounter.stop(MINUTE).unwrap().success());
    let returned = writer.join().unwrap();
    assert!(driver.statistics(id, "one").unwrap().volume_condition.unwrap().abnormal);
    // A container that restarts now must not find the machine's disk.
    assert_eq!(driver.publish(id, "one", false), Err(Code::Unavailable));
    driver.shell("fails_with 'not connected' touch one/local");
    let _mounter = start_mounter();
    driver.publish(id, "one", false).unwrap();
    driver.shell(&format!("test $(stat -c %s one/log) -ge {returned}"));
    driver.delete(id).unwrap();
    for _ in 0..2 {
        assert_eq!(["one", "two"].map(|pod| driver.unpublish(id, pod)), [Ok(()); 2]);
        let () = call!(
            driver,
            Node.NodeUnstageVolume(NodeUnstageVolumeRequest {
                volume_id: id,
                staging_target_path: driver.path("staged")
            })
        )
        .unwrap();
    }
    assert_eq!(driver.statistics(id, "one"), Err(Code::NotFound));
    driver.shell("rmdir staged; mkdir one two");
}

/// A machine with the volume `class/a`, which the pod `one` has.
struct Machine {
    mounter: Process,
    _node: Process,
    driver: Driver,
}

const VOLUME: &str = "class/a";

impl Machine {
    fn new(options: &str) -> Machine {
        let driver = Driver::new();
        let identity = driver.cluster.new_client_with("csi", &["--path", "/k"]);
        driver.shell("mkdir -m 777 $A/k/class/a");
        // The mounter inherits it, as from its container.
        std::fs::write("/proc/self/oom_score_adj", "500").unwrap();
        let mounter =
            driver.start("mounter", &["--identity", text(&identity), "--wait-for-pods=10m"]);
        let node = driver.start("node", &["--name", "test", "--mounter", &driver.path("mounter")]);
        driver.stage(VOLUME, options).unwrap();
        driver.publish(VOLUME, "one", false).unwrap();
        Machine { mounter, _node: node, driver }
    }

    /// Runs a script with the processes `$mounter` and `$holder`. `worker` prints the holder's.
    fn shell(&self, script: &str) {
        let (mounter, ctl) = (self.mounter.top_id(), cluster::binaries().join("ministryctl"));
        self.driver.shell(&format!(
            "mounter={mounter}; holder=$(pgrep -P {mounter}); worker() {{ {ctl:?} mount --worker staged; }}; {script}"
        ));
    }
}

#[test]
fn users_with_the_same_fs_group_change_each_others_files() {
    let machine = Machine::new("");
    machine.shell(
        r#"cd one; as() { setpriv --reuid "$1" --regid "$1" --groups "$2" sh -ec "umask 022; $3"; }
        as 1001 2000 'mkdir -p a/b; echo first > a/b/file'
        as 1002 2000 'echo second >> a/b/file; touch a/b/more'
        as 1003 3000 'grep second a/b/file'; fails_with denied as 1003 3000 'touch a/b/file'
        setfacl -d -m o::- ."#,
    );
    machine.driver.publish(VOLUME, "two", false).unwrap();
    machine.shell("touch two/own; test $(stat -c %a two/own) = 660");
}

#[test]
fn only_the_workers_are_left_to_a_lack_of_memory() {
    let machine = Machine::new("");
    let may_exempt =
        Program::script("echo -1000 > /proc/self/oom_score_adj").run().status.success();
    let score = |process: &str| format!("test $(cat /proc/{process}/oom_score_adj) =");
    if may_exempt {
        machine.shell(&format!("{} -1000; {} -1000", score("$mounter"), score("$holder")));
    } else {
        assert!(
            std::fs::read_to_string(machine.mounter.log())
                .unwrap()
                .contains("cannot lower oom_score_adj")
        );
        machine.shell("echo 499 > /proc/$holder/oom_score_adj");
    }
    let worker = score("$(worker)");
    machine.shell(&format!(
        "{worker} 500; kill -KILL $(worker); until touch one/file; do sleep 0.1; done; {worker} 500"
    ));
}

#[test]
fn a_mounter_that_is_stopped_serves_its_pods_until_they_have_gone() {
    let mut machine = Machine::new("");
    machine.shell("fails grep -z hard /proc/$holder/cmdline");
    machine.mounter.signal(libc::SIGTERM);
    // A mount that gets the signal itself ends after 10 s.
    machine.shell("for n in {1..13}; do echo $n >> one/log; sleep 1; done");
    machine.driver.unpublish(VOLUME, "one").unwrap();
    assert!(machine.mounter.wait(MINUTE).unwrap().success());
    machine.driver.shell("seq 13 | cmp $A/k/class/a/log");
}

#[test]
fn a_mount_that_does_not_answer_holds_up_no_call_of_the_kubelet() {
    let machine = Machine::new("hard");
    let driver = &machine.driver;
    machine.shell("grep -zx hard /proc/$holder/cmdline; kill -STOP $(worker)");
    std::thread::scope(|scope| {
        let asked = [(); 3].map(|()| {
            scope.spawn(|| driver.statistics(VOLUME, "one").unwrap().volume_condition.unwrap())
        });
        let repeated = scope.spawn(|| driver.publish(VOLUME, "one", false));
        let deadline = std::time::Instant::now() + MINUTE / 2;
        let has_answered = || repeated.is_finished() && asked.iter().all(|call| call.is_finished());
        // It must not panic while the worker is stopped.
        wait::until_true(MINUTE, "the calls end", || {
            has_answered() || std::time::Instant::now() >= deadline
        });
        let has_answered = has_answered();
        machine.shell("kill -CONT $(worker)");
        assert!(has_answered && asked.into_iter().all(|call| call.join().unwrap().abnormal));
        assert_eq!(repeated.join().unwrap(), Ok(()));
    });
    assert!(!driver.statistics(VOLUME, "one").unwrap().volume_condition.unwrap().abnormal);
}

#[test]
fn idle_services_follow_their_secrets() {
    let driver = Driver::new();
    let old = driver.cluster.new_client_with("old", &["--path", "/private"]);
    let new = driver.cluster.new_client_with("new", &["--path", "/k"]);
    let admin = driver.cluster.top().join("admin");
    // The kubelet shows a secret through a link that it replaces. Everybody can read the files.
    let show = |name: &str, folder: &Path, change: &str| {
        let folder = text(folder);
        driver.shell(&format!("d=$(mktemp -d -p .); cp {folder}/*.{{key,crt}} {folder}/addresses $d; chmod 644 $d/*; {change}; ln -sfn $d {name}"));
    };
    let moved = "echo 127.0.0.1:1 > $d/addresses";
    show("operator", &admin, moved);
    show("client", &old, moved);
    let path = |name| driver.path(name);
    let _controller = driver.start(
        "controller",
        &["--root=/k", "--secret", &path("operator"), "--admin", &path("state/operator")],
    );
    let _mounter = driver
        .start("mounter", &["--secret", &path("client"), "--identity", &path("state/client")]);
    let _node = driver.start("node", &["--name", "test", "--mounter", &path("mounter")]);
    assert_eq!(driver.create("class", "a", 1, None), Err(Code::Unavailable));
    show("operator", &admin, ":");
    show("client", &new, ":");
    wait::until(MINUTE, "the controller finds the cluster", || {
        driver.create("class", "a", 1, None).ok()
    });
    wait::until(MINUTE, "the mounter has the new grant", || driver.stage(VOLUME, "").ok());

    show("operator", &admin, "echo damaged > $d/operator.crt");
    driver.shell("until grep 'secret cannot be used' ../log/controller.log; do sleep 0.2; done");
    driver.delete(VOLUME).unwrap();
}
