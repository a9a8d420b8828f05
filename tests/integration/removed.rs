//! Removed objects that the kernel refers to without an open file: working directories and `O_PATH` descriptors.

use std::fs::{self, File, Metadata, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use ministry_tests::{Cluster, Program, tree};
use rustix::fs::{AtFlags, Mode, OFlags};

/// Enters the removed directory `$0`, and checks what programs find there.
const LOOK_AROUND: &str = r#"
cd -P "$0" 2>/dev/null
as() { setpriv --reuid "$1" --regid "$1" --clear-groups "${@:2}"; }
[ "$(stat -c '%h %a %u %F' .)" = '0 750 5000 directory' ]
[ "$(ls -a 2>&1)" = '' ]
[ "$(as 5000 ls -a 2>&1)" = '' ]
[ "$(ls -ld . 2>&1 | cut -c1-12)" = 'drwxr-x--- 0' ]
fails_with 'Permission denied' as 5001 ls
for command in stat touch mkdir mkfifo rm 'ln -s target'; do
    fails_with 'No such file' $command name
done
"#;

fn refer_to(path: &Path) -> File {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty()).unwrap().into()
}

fn lasting(of: &Metadata) -> impl PartialEq + std::fmt::Debug + use<> {
    (of.ino(), of.mode(), of.uid(), of.gid(), of.len(), of.modified().unwrap())
}

#[test]
fn they_keep_their_attributes_after_the_purge() {
    let mut cluster = Cluster::light(1);
    let uncached = cluster.add_mount_with("cache=none");
    let mounts = [cluster.mount(0), cluster.mount(uncached)];
    let mut held = Vec::new();
    for remover in mounts {
        let names = ["directory", "link", "file"];
        let [directory, link, file] = names.map(|name| remover.join(name));
        fs::create_dir(&directory).unwrap();
        symlink("target", &link).unwrap();
        fs::write(&file, tree::bytes(1, 200_000)).unwrap();
        File::open(&file).unwrap().sync_all().unwrap();
        let paths = mounts.iter().flat_map(|mount| names.map(|name| mount.join(name)));
        let references: Vec<File> = paths.map(|path| refer_to(&path)).collect();
        chown(&directory, Some(5000), None).unwrap();
        fs::set_permissions(&directory, Permissions::from_mode(0o750)).unwrap();
        held.extend(references.into_iter().map(|file| (file.metadata().unwrap(), file)));
        fs::remove_dir(directory).unwrap();
        fs::remove_file(link).and_then(|()| fs::remove_file(file)).unwrap();
    }
    // The references keep no space. The files were removed last, so the others are purged too.
    for (before, _) in &held {
        cluster.wait_until_purged(before.ino(), crate::MINUTE / 2);
    }
    for (before, file) in &held {
        let after = file.metadata().unwrap();
        assert_eq!((after.nlink(), lasting(&after)), (0, lasting(before)));
        if after.is_dir() {
            let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
            Program::script(LOOK_AROUND).arg(&path).ok();
        }
    }
}

#[test]
fn stat_shows_no_links_through_a_descriptor_but_never_through_a_replaced_name() {
    let cluster = Cluster::light(2);
    let [here, there] = [0, 1].map(|mount| cluster.mount(mount).join("name"));
    // The mount sees the same requests as for a `stat` of the name: a lookup, and then the attributes.
    let ways: [fn(&File) -> u64; 3] = [
        |file| file.metadata().unwrap().nlink(),
        |file| rustix::fs::fstat(file).unwrap().st_nlink as _,
        |file| rustix::fs::statat(file, ".", AtFlags::empty()).unwrap().st_nlink as _,
    ];
    for links in ways {
        fs::create_dir(&there).unwrap();
        let directory = refer_to(&here);
        fs::remove_dir(&there).unwrap();
        assert_eq!(links(&directory), 0);
    }

    let new = there.with_file_name("new");
    let replace = || fs::write(&new, "").and_then(|()| fs::rename(&new, &there)).unwrap();
    replace();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for path in [&here, &here, &there, &there] {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    assert_eq!(path.metadata().unwrap().nlink(), 1);
                }
            });
        }
        let replaced = scope.spawn(|| (0..100).for_each(|_| replace())).join();
        is_done.store(true, Ordering::Relaxed);
        replaced.unwrap();
    });
}
