//! Permissions on a mount that cannot see its callers, and the flags of `chattr`.

use ministry_tests::mount::OWN_PID_NAMESPACE;
use ministry_tests::{Cluster, Program};

const HELPERS: &str = r#"
    exec 9>&2; BASH_XTRACEFD=9; set -x
    member() { setpriv --reuid 1000 --regid 1000 --groups 2000 "$@"; }
    outsider() { setpriv --reuid 1001 --regid 1001 --clear-groups "$@"; }
"#;

/// Mounts a directory again, with the ids of a user namespace.
const ID_MAPPED: &str = r#"
import ctypes, os, struct, sys
call = ctypes.CDLL(None, use_errno=True).syscall
tree = call(428, -100, sys.argv[1].encode(), 1)
attributes = struct.pack("4Q", 0x100000, 0, 0, os.open(sys.argv[3], os.O_RDONLY))
assert call(442, tree, b"", 0x1000, attributes, 32) == 0, ctypes.get_errno()
assert call(429, tree, b"", -100, sys.argv[2].encode(), 4) == 0
"#;

/// Runs a script in mount 1. `$B` is mount 0.
fn shell(cluster: &Cluster, script: &str) {
    let script = Program::script(&format!("{HELPERS}{script}"))
        .dir(cluster.mount(1))
        .env("B", cluster.mount(0));
    script.env("SCRATCH", cluster.scratch()).env("ID_MAPPED", ID_MAPPED).ok();
}

const GROUPS: &str = r#"
    install -d -m 2770 -g 2000 "$B/team"; install -d -o 1000 -g 1000 "$B/home"
    member sh -ec 'echo text > team/file; ls team; cat team/file; mv team/file team/new; rm team/new'
    member sh -ec 'umask 77; echo secret > home/file; chgrp 2000 home/file'
    test "$(stat -c %u:%g "$B/home/file")" = 1000:2000
    fails_with denied outsider ls team
    fails_with denied setpriv --bounding-set -all cat home/file
    setfacl -m u:1001:r "$B/home/file"; outsider cat home/file
    setfacl -m u:1001:-,u:7:r "$B/home/file"; fails_with denied outsider cat home/file
"#;

const ROOTLESS: &str =
    "member unshare -Ur sh -ec 'mkdir -m 555 home/closed; touch home/closed/file'\n";

#[test]
fn groups_and_rootless_containers_work_from_another_pid_namespace() {
    let mut cluster = Cluster::light(1);
    cluster.add_mount_with(OWN_PID_NAMESPACE);
    shell(&cluster, &format!("{GROUPS}{ROOTLESS}"));
}

#[test]
fn a_file_without_a_name_opens_with_the_caches_of_the_kernel() {
    let mut cluster = Cluster::light(1);
    cluster.add_mount_with("permissions=kernel,kernel_cache=names");
    shell(
        &cluster,
        r#"mkdir sub; python3 -c 'import os; os.open("sub", os.O_TMPFILE | os.O_RDWR)'"#,
    );
}

#[test]
fn a_former_owner_changes_no_rights_through_a_descriptor() {
    let mut cluster = Cluster::light(1);
    cluster.add_mount_with("permissions=kernel");
    let script = r#"python3 - <<'END'
import os, struct
entries = [(1, 6, -1), (2, 6, 1000), (4, 0, -1), (16, 6, -1), (32, 0, -1)]
acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
calls = {
    "mode": lambda file: os.fchmod(file, 0o666),
    "group": lambda file: os.fchown(file, -1, 0),
    "times": lambda file: os.utime(file, (1, 1)),
    "acl": lambda file: os.setxattr(file, "system.posix_acl_access", acl),
    "no-acl": lambda file: os.removexattr(file, "system.posix_acl_access"),
}
for name, call in calls.items():
    there = f"{os.environ['B']}/{name}"
    open(there, "w").close()
    os.setxattr(there, "system.posix_acl_access", acl)
    for owner in [1000, 1001]:
        os.chown(there, 1000, 1000)
        file = os.open(name, os.O_RDONLY)
        os.chown(there, owner, 1000)
        os.seteuid(1000)
        try:
            is_allowed = call(file) is None
        except PermissionError:
            is_allowed = False
        os.seteuid(0)
        assert is_allowed == (owner == 1000), (name, owner)
END
        unshare -U sleep 60 & namespace=$!; trap 'kill $namespace' EXIT
        while [ /proc/$namespace/ns/user -ef /proc/self/ns/user ]; do sleep 0.1; done
        echo $'0 1000 1\n1 3000 1' | dd of=/proc/$namespace/uid_map iflag=fullblock status=none
        echo '0 1000 1' > /proc/$namespace/gid_map
        as_its_root() { nsenter -U -t $namespace perl -e 'chmod 0640, \*STDIN or die $!'; }
        chown 1000 "$B/mode"; { chown 3000 "$B/mode"; as_its_root; } < mode
        chown 1000 "$B/mode"; { chown 3001 "$B/mode"; fails_with permitted as_its_root; } < mode"#;
    shell(&cluster, script);
}

#[test]
fn ministers_still_squash_root() {
    let mut cluster = Cluster::light(1);
    cluster.new_client_with("client-1", &["--root-squash"]);
    cluster.add_mount_with(OWN_PID_NAMESPACE);
    shell(
        &cluster,
        &format!("{GROUPS} fails_with denied cat home/file; fails_with denied ls team"),
    );
}

#[test]
fn an_id_mapped_mount_shifts_owners() {
    ministry_tests::needs::linux(6, 12);
    let mut cluster = Cluster::light(1);
    cluster.add_mount_with("permissions=idmap");
    let script = r#"
        unshare -U sleep 60 & namespace=$!; trap 'kill $namespace' EXIT
        until echo '1000 1001 1' > /proc/$namespace/uid_map; do sleep 0.1; done
        echo '1000 1001 1' > /proc/$namespace/gid_map
        export -f outsider
        unshare -m bash -ec 'python3 -c "$ID_MAPPED" home "$SCRATCH" "$0"; cd "$SCRATCH"
            outsider touch made; test "$(stat -c %u made)" = 1001' /proc/$namespace/ns/user
        test "$(stat -c %u:%g "$B/home/made")" = 1000:1000"#;
    shell(&cluster, &format!("{GROUPS}{ROOTLESS}{script}"));
}

#[test]
fn the_flags_of_chattr_hold_on_all_mounts() {
    let mut cluster = Cluster::light(2);
    shell(
        &cluster,
        "mkdir far; echo one | tee far/fixed far/log; mv far/* .; mkdir sealed growing; touch sealed/file growing/file",
    );
    cluster.migrate(&["split", "/far"]);
    let script = r#"
        chown 1000 fixed; fails_with permitted member chattr +i fixed; fails_with supported chattr +c fixed
        (cd "$B"; chattr +i fixed sealed; chattr +a log growing)
        test "$(lsattr -d fixed growing log | tr -d - | xargs)" = 'i fixed a growing a log'
        for file in fixed log; do
            for change in 'rm -f' 'chmod 0' 'truncate -s 0' 'touch -d 2020-01-01' 'setfattr -n user.x' 'mv -t far' 'ln -t far' 'cp /dev/null'; do
                fails_with permitted $change $file
            done
        done
        fails_with permitted sh -c 'echo two >> fixed'; echo two >> log
        fails_with permitted python3 -c 'import fcntl; f = open("log", "ab", 0); fcntl.fcntl(f, fcntl.F_SETFL, 0); f.write(b"x")'
        fails_with permitted touch sealed/new; touch growing/new{1..9}
        fails_with permitted rm sealed/file; fails_with permitted rm growing/new9
        mkdir own; touch own/{1..20}; chattr +i own/15; fails_with permitted rm own/{1..20}; sync own
        test "$(cd "$B"; cat fixed log | xargs echo own/*)" = 'own/15 one one two'
        chattr -R -ia ./*; rm -r "$B"/*"#;
    shell(&cluster, script);
    cluster.assert_all_run();
}
