//! What the mount learns from the kernel about a call: capabilities, signals, kinds of locks, and its lookups.

use ministry_tests::mount::HOLD_POINTS;
use ministry_tests::{Cluster, Plan, Program, cluster};

/// `$a` and `$b` are two mounts. The script begins in the first.
const PRELUDE: &str = r#"
cd "$a"
user() { setpriv --reuid 5001 --regid 5001 --clear-groups "$@"; }
with() { user --inh-caps "+$1" --ambient-caps "+$1" "${@:2}"; }
without() { setpriv --bounding-set "-$1" "${@:2}"; }
"#;

const CAPABILITIES: &str = r#"
mkdir -m 700 home; echo secret > home/file; chmod 600 home/file; touch file; chown -R 5000:5000 home file
for mount in "$a" "$b"; do
    cd "$mount"
    fails_with denied without all cat home/file
    fails_with denied without all ls home
    [ "$(with dac_read_search grep -r . home)" = home/file:secret ]
    fails_with denied with dac_read_search touch home/file
    fails_with denied with dac_read_search touch home/new
    with dac_override touch home/file
    fails_with denied user unshare --map-root-user cat home/file
    fails_with permitted without fowner chmod 640 file
    with fowner chmod 640 file
    fails_with permitted without chown chown 0 file
    # The mask of this capability is 1, which is no group of the caller.
    with chown chown 5002:1 file
    fails_with denied with chown cat file
    without dac_override,-dac_read_search --groups 1 cat file
    with mknod,+dac_override mknod node c 1 3; rm node
    for change in 'truncate -s 1 file' 'dd if=/dev/zero of=file count=1 conv=notrunc'; do
        chmod 4777 file
        with fsetid $change; [ -u file ]
        without fsetid $change; [ "$(stat -c %a file)" = 777 ]
    done
done
"#;

/// Groups are read only where they matter. Each directory is used by its descriptor, so the mount knows an older mode.
const GROUPS: &str = r#"
member() { setpriv --reuid 5001 --regid 5001 --groups 77 "$@"; }
for mount in "$a" "$b"; do
    for change in 'chmod 705' 'setfacl -m g:77:-,g::-,m::rwx'; do
        mkdir -m 777 "$mount/team"; cd "$mount/team"; chgrp 77 .; touch file
        member cat file
        $change "$a/team"
        fails_with denied member cat file
        user cat file
        chmod 770 "$a/team"; setfacl -m g:77:rwx "$a/team"
        member touch new
        fails_with denied user rm -f new
        cd "$a"; rm -r team
    done
done
mkdir -m 2777 inherits; chgrp 77 inherits; cd inherits
member perl -e 'sysopen F, "program", 65, 02755'; [ -g program ]
cd "$b/inherits"
bytes_read() { awk '/^rchar/ { print $2 }' /proc/"$server"/io; }
before=$(bytes_read)
member perl -e 'stat "program" and open F, "program" or die for 1..50'
# A status has over 1,000 bytes.
[ $(($(bytes_read) - before)) -lt 50000 ]
"#;

/// The first mount renames between the lookups of the second one. From the second round on, the kernel of that has an old
/// entry for the target, and looks it up twice.
const RENAMES: &str = r#"
mkdir new cur; touch new/file new/linked; ln new/linked link; mkdir new/directory
python3 - <<'END'
import os
from holds import Call, Hold
a, b = ([os.open(f"{os.environ[m]}/{d}", os.O_PATH) for d in ("new", "cur")] for m in "ab")
def claim(mount, name):
    try:
        os.rename(name, name, src_dir_fd=mount[0], dst_dir_fd=mount[1])
        return 1
    except FileNotFoundError:
        return 0
for name, lookups_before in ("file", 1), ("file", 1), ("file", 2), ("linked", 1), ("directory", 1):
    os.stat(name, dir_fd=b[0])
    with Hold(os.environ["b"], f"lookup-{name}") as lookup:
        slow = Call(claim, b, name)
        lookup.await_arrival()
        for _ in range(lookups_before):
            lookup.await_next()
        assert claim(a, name)
    assert not slow.result(), f"both have renamed {name} after {lookups_before} lookups"
    os.stat(name, dir_fd=b[1])
    assert claim(a[::-1], name)
os.rename("new/linked", "link")
assert os.stat("new/linked").st_nlink == 2
END
"#;

/// This mount has a PID namespace of its own, so it sees no caller in `/proc`.
const LOCKS: &str = r#"
mkdir "$blind"
unshare --pid --fork --kill-child "$ctl" mount "$blind" -o permissions=minister --foreground --identity "$identity" &
trap 'umount -l "$blind"; wait' EXIT
until mountpoint -q "$blind"; do sleep 0.05; done
python3 - <<'END'
import fcntl, os, signal
holder, other = (open(os.environ["blind"] + "/locked", "w") for _ in range(2))
fcntl.flock(holder, fcntl.LOCK_EX)
fcntl.lockf(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
signal.signal(signal.SIGALRM, signal.default_int_handler)
try:
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    fcntl.flock(other, fcntl.LOCK_EX)
    raise SystemExit("both have the lock")
except KeyboardInterrupt:
    pass
END
"#;

/// As [`RENAMES`] on a mount that sees no caller, with a request of another thread between the two lookups.
const UNSEEN_RENAMES: &str = r#"
mkdir -p "$blind" "$blind.holds" queue; touch queue/{1,2,3}
MINISTRY_TEST_HOLD_POINTS="$blind.holds" unshare --pid --fork --kill-child --mount-proc \
    "$ctl" mount "$blind" -o cache=none --foreground --identity "$identity" &
outer=$!; trap 'cd /; kill -KILL $outer; wait' EXIT
until cd "/proc/$outer/root/$blind/queue" 2>/dev/null; do sleep 0.05; done
python3 -P - <<'END'
import os
from holds import Call, Hold
def claim(path):
    try:
        os.rename(path, path + ".taken")
        return 1
    except FileNotFoundError:
        return 0
# The other mount renames before the lookup of the source, between the two lookups, and after both.
for name, point in ("1", "lookup-1"), ("2", "lookup-2.taken"), ("3", "rename"):
    with Hold(os.environ["blind"], point) as hold:
        slow = Call(claim, name)
        hold.await_arrival()
        os.statvfs(".")
        assert claim(f"{os.environ['a']}/queue/{name}")
    assert not slow.result(), f"both have renamed at {point}"
END
"#;

/// As [`LOCKS`]. The group of these files has fewer permissions than the others.
const UNSEEN_GROUPS: &str = r#"
mkdir -p "$blind"; mkdir -m 777 unseen; cd unseen
touch mode list public; chgrp 77 mode; chmod 604 mode; setfacl -m g:77:- list
mkdir -m 700 named; setfacl -m u:5001:rwx,d:u:5001:rw named; touch named/file
unshare --pid --fork --kill-child "$ctl" mount "$blind" -o permissions=minister --foreground --identity "$identity" &> "$blind.log" &
trap 'cd /; umount -l "$blind"; wait' EXIT
until mountpoint -q "$blind"; do sleep 0.05; done
member() { setpriv --reuid 5001 --regid 5001 --groups 77 "$@"; }
cd "$blind/unseen"
fails_with denied member cat mode
fails_with denied member cat list
member sh -ec 'cd named; ls; echo 1 > file; cat file; touch new; mv new file; rm file'
member sh -ec 'cat public; ls; echo 1 > own; echo 2 > own; chmod 600 own; mv own mine; rm mine'
until grep -q permissions=kernel "$blind.log"; do sleep 0.05; done
[ "$(grep -c permissions=kernel "$blind.log")" = 1 ]
"#;

/// The renames of the second mount hold the lock that its kernel needs to move a name: first elsewhere, then in both parents.
const MOVED_DIRECTORIES: &str = r#"
mkdir running done left right; touch left/other running/other
python3 - <<'END'
import os, threading
from concurrent.futures import ThreadPoolExecutor
b = os.environ["b"]
def shuttle(here, there, is_over):
    while not is_over.is_set():
        os.rename(f"{b}/{here}/other", f"{b}/{there}/other")
        here, there = there, here
for jobs, places in [(range(20), ("left", "right")), (range(20, 30), ("running", "done"))]:
    is_over = threading.Event()
    renames = ThreadPoolExecutor().submit(shuttle, *places, is_over)
    try:
        for job in jobs:
            os.mkdir(f"running/{job}")
            os.mknod(f"running/{job}/result")
            os.stat(f"{b}/running/{job}/result")
            os.rename(f"running/{job}", f"done/{job}")
            open(f"{b}/done/{job}/result").close()
    finally:
        is_over.set()
    renames.result()
END
"#;

/// All users of this mount act as 2000:2000. These tools set a mode through an access control list.
const SQUASHED: &str = r#"
mkdir -m 777 common; cd "$squashed/common"; touch "$a/common/roots"
user sh -ec 'mkdir d; echo 1 > d/f; cp -p d/f kept; cp -a d all; install -m 755 d/f program
    setfacl -m o::- kept; chown 5001 kept; cp -p /bin/true .; chmod u+s true'
[ -z "$(user sed -i s/1/2/ kept 2>&1)" ]
[ "$(stat -c %a:%u program kept kept | xargs)" = '755:2000 640:2000 640:2000' ]
[ "$(user stat -c %u kept true roots | xargs)" = '5001 2000 0' ]
fails_with permitted user setfacl -m o::w roots
"#;

/// After the merge, the other mount is asked about the file, and reports it as closed.
const UNNAMED: &str = r#"
python3 - <<'END'
import os, subprocess, time
here, data = os.open(".", os.O_PATH), os.urandom(300_000)
def link(file, name):
    os.link(f"/proc/self/fd/{file}", name, dst_dir_fd=here)
    os.close(file)
    for mount in "ab":
        assert open(f"{os.environ[mount]}/{name}", "rb").read() == data, name
os.mkdir("own")
files = [os.open(d, os.O_TMPFILE | os.O_RDWR) for d in ("own", "second", "second")]
for file in files:
    os.write(file, data)
link(files[0], "own/near")
link(files[1], "own/far")
subprocess.run([os.environ["ctl"], "ministry", "merge", "2", "--wait"], check=True)
# Sleep: the file must outlast the keep-alives after which its new minister could purge it.
time.sleep(2.5)
link(files[2], "own/migrated")
END
"#;

/// Older kernels drop the name, which docs/reference/posix-differences.md describes.
const REFUSED_LOOKUP: &str = r#"
mkdir -m 700 private private/sub; mount -t tmpfs none private/sub
fails_with denied user stat private/sub
umount private/sub
"#;

/// A fatal signal ends a call, and one with a handler does not.
const OUTAGE: &str = r#"
trap 'kill -CONT $nodes' EXIT
cd /; kill -STOP $nodes
python3 -c 'import os, signal
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.1, 0.1)
os.stat(os.environ["b"] + "/file")
signal.alarm(0)' &
timeout 20 bash -c 'timeout 0.5 stat "$b/file"; [ $? = 124 ]'
sleep 0.5; kill -CONT $nodes
wait $!
"#;

#[test]
fn a_refused_lookup_leaves_what_is_mounted_below() {
    ministry_tests::needs::root();
    ministry_tests::needs::linux(7, 3);
    let cluster = Cluster::light(1);
    Program::script(&format!("{PRELUDE}{REFUSED_LOOKUP}")).env("a", cluster.mount(0)).ok();
}

#[test]
fn calls_behave_as_on_a_local_disk() {
    ministry_tests::needs::root();
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let second = cluster.add_mount_with(&format!("cache=none,{HOLD_POINTS}"));
    let squashed = cluster.add_limited_mount(&["--all-squash", "2000:2000"]);
    cluster.add_ministries(&["second"]);
    let server = cluster.mount_process(second).process().id().to_string();
    let nodes = [0, 1, 2].map(|node| cluster.running(node).id().to_string()).join(" ");
    let identity = cluster.new_client("blind");
    let mut failures = Vec::new();
    for (name, script) in [
        ("capabilities", CAPABILITIES),
        ("groups", GROUPS),
        ("renames", RENAMES),
        ("locks", LOCKS),
        ("unseen groups", UNSEEN_GROUPS),
        ("unseen renames", UNSEEN_RENAMES),
        ("moved directories", MOVED_DIRECTORIES),
        ("squashed", SQUASHED),
        ("unnamed", UNNAMED),
        ("outage", OUTAGE),
    ] {
        let ended = Program::script(&format!("{PRELUDE}{script}"))
            .with_holds()
            .env("a", cluster.mount(0))
            .env("b", cluster.mount(second))
            .env("squashed", cluster.mount(squashed))
            .env("blind", cluster.scratch().join("blind"))
            .env("ctl", cluster::binaries().join("ministryctl"))
            .env("MINISTRY_ADMIN", cluster.top().join("admin"))
            .env("identity", &identity)
            .env("server", &server)
            .env("nodes", &nodes)
            .within(2 * crate::MINUTE)
            .run();
        if !ended.status.success() {
            failures.push(format!("{name}: {}", ended.err));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
