//! `require_encryption`, with made-up stacks of devices. `tests/install/guest` has a real one.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use ministry_tests::{Cluster, Program, sandbox};

use crate::text;

#[test]
fn a_node_accepts_its_folder_only_if_all_of_it_is_on_dm_crypt() {
    let cluster = Cluster::bare();
    let (devices, disk) = (cluster.top().join("devices"), cluster.top().join("disk"));
    let script =
        "truncate -s 8M image; mkfs.ext4 -q image; mkdir disk; mount -n -o loop image disk";
    Program::script(script).dir(cluster.top()).ok();
    for (name, uuid, below) in [
        ("sda", "", &[][..]),
        ("luks", "CRYPT-LUKS2-1-data", &["sda"]),
        ("integrity", "CRYPT-INTEGRITY-data", &["sda"]),
        ("lvm", "LVM-1", &["luks"]),
        ("raid", "", &["luks", "sda"]),
    ] {
        let device = devices.join(name);
        for part in ["dm", "slaves", "p1/partition"] {
            fs::create_dir_all(device.join(part)).unwrap();
        }
        fs::write(device.join("dm/uuid"), uuid).unwrap();
        for lower in below {
            symlink(devices.join(lower), device.join("slaves").join(lower)).unwrap();
        }
    }
    // Only the mount namespace of this test sees it.
    Program::new("mount").args(["-n", "--bind", text(&devices), "/sys/dev/block"]).ok();
    let number = disk.metadata().unwrap().dev();
    let link = devices.join(format!("{}:{}", libc::major(number), libc::minor(number)));
    let put_on = |name| Program::new("ln").args(["-sfn", name, text(&link)]).ok();
    let refuses = |program: &Program, reason: &str| {
        let ended = program.fails();
        assert!(ended.status.code() == Some(2) && ended.err.contains(reason), "{ended}");
    };

    let data = disk.join("data");
    let create = cluster.ctl(&["network", "create", "--require-encryption", "--data", text(&data)]);
    let create = create.args(["--listen", &cluster.ports().node(0)]);
    refuses(&create, "cannot be checked");
    for name in ["sda", "sda/p1", "integrity", "raid"] {
        put_on(name);
        refuses(&create, "is on sda without dm-crypt");
    }
    assert!(!data.exists(), "no key is written");
    put_on("luks");
    create.ok();
    let [check, run] =
        ["check", "run"].map(|word| cluster.ministryd(&[word, "--data", text(&data)]));
    put_on("lvm/p1");
    check.ok();
    put_on("sda");
    refuses(&run, "is on sda without dm-crypt");
    put_on("luks");
    symlink("/proc", data.join("chunks")).unwrap();
    refuses(&check, "chunks is on a file system that names no block device");
    sandbox::detach(&disk);
}
