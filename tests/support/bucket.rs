//! An S3 server for one test: Ceph's gateway, in a network namespace of its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::process::{Process, Spawner};
use crate::{Cluster, Plan, Program, needs, sandbox, wait};

/// The URL of the server.
pub const ENDPOINT: &str = "http://127.0.0.1:7480";
/// The bucket. The user `owner` may change it, and the user `reader` may read it.
pub const BUCKET: &str = "files";

/// The server. It keeps its objects in the memory of another process, so the gateway can be killed.
#[derive(Debug)]
pub struct Bucket {
    /// The process that answers requests.
    pub gateway: Process,
    _storage: [Process; 2],
    spawner: Spawner,
    folder: TempDir,
}

fn daemon(spawner: &Spawner, folder: &Path, words: &[&str]) -> Process {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).arg("-f").env("CEPH_CONF", folder.join("ceph.conf"));
    spawner.start(command, &folder.join("output.log"))
}

impl Bucket {
    /// Moves this thread into a new network namespace, and starts the server there. The cluster must be started afterwards.
    pub fn start() -> Bucket {
        needs::root();
        // SAFETY: no memory is involved; threads may have different network namespaces.
        let unshared = unsafe { libc::unshare(libc::CLONE_NEWNET) };
        assert_eq!(unshared, 0, "a network namespace: {}", std::io::Error::last_os_error());
        Program::script("ip link set lo up").ok();
        let (folder, spawner) = (sandbox::folder(), Spawner::new());
        let script =
            Program::new(crate::root().join("tests/support/radosgw.sh")).dir(folder.path());
        let [monitor, disk, gateway] = [
            ("configure", &["ceph-mon", "-i", "a"][..]),
            ("add-disk", &["ceph-osd", "-i", "0"]),
            ("add-users", &["radosgw"]),
        ]
        .map(|(step, words)| {
            script.clone().arg(step).ok();
            daemon(&spawner, folder.path(), words)
        });
        let bucket = Bucket { gateway, _storage: [monitor, disk], spawner, folder };
        bucket.await_gateway();
        bucket.request("").args(["-X", "PUT", "-H", "x-amz-acl: public-read"]).ok();
        fs::create_dir(bucket.keys()).expect("our folder");
        bucket
    }

    fn await_gateway(&self) {
        let answers = || Program::new("curl").args(["--silent", ENDPOINT]).run().status.success();
        wait::until_true(Duration::from_secs(60), "the gateway answers", answers);
    }

    /// Starts the gateway after it was killed.
    pub fn start_gateway(&mut self) {
        self.gateway = daemon(&self.spawner, self.folder.path(), &["radosgw"]);
        self.await_gateway();
    }

    /// Starts a cluster whose nodes find their keys in [`Bucket::keys`].
    pub fn cluster(&self, plan: Plan) -> Cluster {
        let setting = ("tier_keys", &*format!("{:?}", self.keys()).leak());
        Cluster::with(Plan { settings: [plan.settings, &[setting]].concat().leak(), ..plan })
    }

    /// Returns the folder for the keys.
    pub fn keys(&self) -> PathBuf {
        self.folder.path().join("keys")
    }

    /// Gives a tier the keys of a user.
    pub fn grant(&self, tier: &str, user: &str) {
        let text = format!("AWS_ACCESS_KEY_ID={user}-id\nAWS_SECRET_ACCESS_KEY={user}-secret\n");
        fs::write(self.keys().join(tier), text).expect("our folder");
    }

    /// Returns `curl` for an object, with the signature of the owner.
    pub fn request(&self, key: &str) -> Program {
        Program::new("curl")
            .args(["--silent", "--show-error", "--fail", "--aws-sigv4", "aws:amz:us-east-1:s3"])
            .args([
                "--user",
                "owner-id:owner-secret",
                "-H",
                "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            ])
            .arg(format!("{ENDPOINT}/{BUCKET}/{key}"))
    }

    /// Returns those of the first thousand keys that contain a text.
    pub fn list(&self, part: &str) -> Vec<String> {
        let listing = self.request("").ok();
        let keys = listing.split("<Key>").filter_map(|rest| Some(rest.split_once("</Key>")?.0));
        keys.filter(|key| key.contains(part)).map(str::to_owned).collect()
    }

    /// Returns an object.
    pub fn get(&self, key: &str) -> Vec<u8> {
        let file = self.folder.path().join("object");
        self.request(key).arg("--output").arg(&file).ok();
        fs::read(file).expect("curl has written it")
    }

    /// Stores an object, or deletes it.
    pub fn set(&self, key: &str, bytes: Option<&[u8]>) {
        let file = self.folder.path().join("object");
        fs::write(&file, bytes.unwrap_or_default()).expect("our folder");
        match bytes {
            Some(_) => self.request(key).arg("--upload-file").arg(file).ok(),
            None => self.request(key).args(["-X", "DELETE"]).ok(),
        };
    }
}
