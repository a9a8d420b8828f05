//! Debian's Samba with the share of `deploy/gateways`, on a mount and on a local folder.

use std::collections::{BTreeMap, BTreeSet};

use ministry_tests::{Cluster, Program};

use crate::MINUTE;

const GROUPS: &str = "connect read rw create lock rename getinfo setinfo streams acls timestamps sharemode \
    delete-on-close-perms compound ioctl fileid";
/// These pass only on the local folder. `docs/operations/gateways.md` gives the causes.
const DIFFERENCES: [&str; 3] =
    ["ioctl sparse_punch", "timestamps time_t_10000000000", "timestamps time_t_15032385535"];

/// Serves the shares `team` and `local`, with a network of their own.
const SERVER: &str = r#"
    ip link set lo up; mount -t tmpfs none /run; mkdir state /run/samba; mkdir -p "$A/team" local; chown daemon "$A/team" local
    {
        printf '%s\n' '[global]' 'interfaces = lo' 'load printers = no' "log file = $PWD/state/log"
        printf "%s = $PWD/state\n" 'private dir' {lock,state,cache,pid}' directory'
        echo "${SHARE//\/mnt\/ministry/$A}"
        sed "s,/mnt/ministry,$PWD,; s/team/local/" <<<"$SHARE"
    } > smb.conf
    printf 'word\nword\n' | smbpasswd -c smb.conf -s -a daemon
    LD_LIBRARY_PATH=$(echo "$MINISTRY_SAMBA"/usr/lib/*/samba) "$MINISTRY_SAMBA/usr/sbin/smbd" -D -s "$PWD/smb.conf" -l "$PWD/state"
    smb() { smbclient -s smb.conf //127.0.0.1/team -U daemon%word -c "$1"; }
    for _ in {1..100}; do if smb ls &>/dev/null; then break; fi; sleep 0.2; done
    smb ls || { cat state/log*; false; }"#;

fn with_server(cluster: &Cluster, script: &str) -> String {
    Program::new("unshare")
        .args(["--net", "bash", "-euc", &format!("{SERVER}\n{script}")])
        .isolated()
        .dir(&cluster.scratch())
        .env("A", cluster.mount(0))
        .env("B", cluster.mount(1))
        .env("MINISTRY_SAMBA", std::env::var_os("MINISTRY_SAMBA").expect("tests/run sets it"))
        .env("SHARE", include_str!("../../deploy/gateways/smb.conf"))
        .within(25 * MINUTE)
        .ok()
}

#[test]
fn smbtorture_gives_the_results_of_a_local_folder() {
    let script = format!(
        r#"for share in local team; do
            for group in {GROUPS}; do
                smbtorture -s smb.conf //127.0.0.1/$share -U daemon%word smb2.$group 2>&1 | sed -n "s/^success: /$share:$group /p"
            done > $share.results &
        done; wait; cat ./*.results"#
    );
    let (printed, mut passed) =
        (with_server(&Cluster::light(2), &script), BTreeMap::<_, BTreeSet<_>>::new());
    for (share, test) in printed.lines().filter_map(|line| line.split_once(':')) {
        passed.entry(share).or_default().insert(test);
    }
    println!("passed: {} locally, {} on the mount", passed["local"].len(), passed["team"].len());
    assert!(passed["local"].len() > 140, "{printed}");
    assert_eq!(&passed["local"] - &passed["team"], DIFFERENCES.into());
}

#[test]
fn snapshots_are_previous_versions() {
    let cluster = Cluster::light(2);
    let write = |script: &str| Program::script(script).dir(cluster.mount(1)).ok();
    write(
        "mkdir -p team/{sub,gone}; echo deep > team/gone/file; echo monday > team/sub/report; echo kept > team/sub/removed",
    );
    cluster.ctl(&["snapshot", "schedule", ":/team", "--every", "7d", "--keep", "2"]).ok();
    write(
        "until ls team/.snapshots/auto-*; do sleep 0.2; done; echo tuesday > team/sub/report; rm -r team/{gone,sub/removed}",
    );
    cluster.ctl(&["snapshot", "create", ":/team/sub", "inner"]).ok();
    let script = r#"set -x
        version=$(smb 'allinfo sub/report' | grep -m 1 ^@GMT)
        smb "get $version/sub/report -" | grep monday
        smb "get $version/sub/removed -" | grep kept
        smb "get sub/report -" | grep tuesday
        smb "get .snapshots/$(ls "$A/team/.snapshots")/gone/file -" | grep deep
        echo friday > "$B/team/sub/report"; smb "get sub/report -" | grep friday"#;
    with_server(&cluster, script);
}
