//! A mount outlives pauses, upgrades and crashes of its process.

use ministry_tests::mount::HOLD_POINTS;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Program, cluster, sandbox, wait};

use crate::MINUTE;

/// Runs a script with the mounts `$A` and `$B`. It can use the functions of `restarts.sh`.
fn shell(options: &str, script: &str) {
    let mut cluster = Cluster::light(1);
    let number = cluster.add_mount_with(options);
    let holder = cluster.mount_process(number).process().top_id();
    let printed = Program::script(&format!("source \"$SCRIPTS/restarts.sh\"\n{script}"))
        .with_holds()
        .dir(&cluster.scratch())
        .env("A", cluster.mount(number))
        .env("B", cluster.mount(0))
        .env("TOP", cluster.top())
        .env("SPOOLS", cluster.spools())
        .env("HOLDER", holder.to_string())
        .env("CTL", cluster::binaries().join("ministryctl"))
        .env("MINISTRY_ADMIN", cluster.top().join("admin"))
        .env("SCRIPTS", ministry_tests::root().join("tests/integration"))
        .within(15 * MINUTE)
        .ok();
    println!("{printed}");
}

/// The programs use a bind mount in another mount namespace, as in a container.
fn under_load(options: &str, mode: &str, count: u64) {
    let script = format!(
        r#"mkdir "$A/work" bound
        unshare -m sh -ec 'mount --bind "$A/work" bound
            python3 "$SCRIPTS/restarts.py" {mode} {count} bound "$B/work" "$A" "$CTL"'
        grep -h 'VmRSS\|RssAnon' /proc/$HOLDER/status"#
    );
    shell(options, &script);
}

#[test]
fn a_mount_tells_its_worker_also_while_that_is_stopped_and_after_it_was_replaced() {
    let script = r#"
        fails_with 'not a mount point' "$CTL" mount --worker .
        serves() { test "$(ps -o ppid= -p "$1")" -eq "$HOLDER"; grep -x requests /proc/"$1"/task/*/comm; }
        first=$("$CTL" mount --worker "$A"); serves "$first"
        kill -STOP "$first"; test "$("$CTL" mount --worker "$A")" = "$first"; kill -CONT "$first"
        "$CTL" mount --upgrade "$A"
        second=$("$CTL" mount --worker "$A"); test "$second" != "$first"; serves "$second"
        crash "$second"; serves "$(worker)"
        if test "$UID" = 0; then
            fails_with 'outside this PID namespace' unshare --pid --fork "$CTL" mount --worker "$A"
        fi"#;
    shell("", script);
}

#[test]
fn the_first_mount_after_a_boot_tells_its_worker() {
    sandbox::cover_system_folders();
    let mut cluster = Cluster::light(1);
    let told = cluster.plain_ctl().args(["mount", "--worker"]).arg(cluster.mount(0)).ok();
    let status = std::fs::read_to_string(format!("/proc/{}/status", told.trim())).unwrap();
    let holder = cluster.mount_process(0).process().top_id();
    assert!(status.contains(&format!("\nPPid:\t{holder}\n")), "{status}");
}

#[test]
fn a_pause_causes_no_error() {
    under_load("", "pause", size("MINISTRY_PAUSE_SECONDS", 7, 70));
}

#[test]
fn upgrades_cause_no_error() {
    under_load("", "upgrade", size("MINISTRY_RESTARTS", 5, 100));
}

#[test]
fn upgrades_cause_no_error_with_the_caches_of_the_kernel() {
    under_load("io=buffered,kernel_cache=data", "upgrade", size("MINISTRY_RESTARTS", 3, 100));
}

#[test]
fn kills_cause_no_wrong_byte_no_hang_and_no_false_sync() {
    ministry_tests::needs::root();
    under_load("", "kill", size("MINISTRY_RESTARTS", 5, 100));
}

#[test]
fn a_crash_breaks_only_the_files_that_it_may_have_harmed() {
    let script = r#"
        cd "$A"; for name in read locked written closed removed; do seq 9999 > $name; done
        exec 3<read 4<locked 5>>written 6<removed; rm removed; flock 4; "$CTL" sync .
        old=$(worker); echo more >> closed; echo more >&5; crash "$old"
        fails_with Input/output cat <&4; flock -w 3 "$B/locked" true
        if ! sync closed; then sync closed; fails_with lost "$CTL" sync .; else grep more "$B/closed"; fi
        if echo last >&5; then grep more "$B/written"; fi
        # Sleep: by then, the cluster would have freed the removed file.
        sleep 3; cmp "$B/read" <&3; cmp "$B/read" <&6"#;
    shell("", script);
}

#[test]
fn a_snapshot_whose_names_the_kernel_has_cached_can_be_listed_after_a_crash() {
    let script = r#"
        cd "$A"; mkdir -p deep/er; touch deep/er/file; "$CTL" snapshot create :/ one
        test -d .snapshots/one/deep/er
        crash "$(worker)"
        test "$(ls .snapshots/one/deep/er)" = file"#;
    shell("", script);
}

#[test]
fn an_upgrade_keeps_ephemeral_files_and_snapshots_or_leaves_the_old_program() {
    let script = r#"
        fails_with 'not the mount point' "$CTL" mount --upgrade .
        cd "$A"; seq 9999 > file; "$CTL" snapshot create :/ one
        mkdir members; setfattr -n ministry.ephemeral -v 1 members; touch members/me
        cd .snapshots/one; exec 3<file 4<"$A/file"; flock 4
        flock "$A/file" true 4<&- & waiter=$!
        old=$(worker); mv "$TOP"/clients/{client-1,away}
        fails_with 'the old program goes on' "$CTL" mount --upgrade "$A"; kill -0 "$old"
        mv "$TOP"/clients/{away,client-1}; "$CTL" mount --upgrade "$A"
        kill $waiter; wait $waiter || test $? = 143
        cmp "$B/file" <&3; cmp file <&4
        if flock -w 6 "$B/file" true; then exit 1; fi
        test -e "$B/members/me""#;
    shell("", script);
}

#[test]
fn after_a_crash_the_mount_waits_for_its_credentials() {
    let script = r#"
        echo kept > "$A/file"; sync "$A/file"
        mv "$TOP"/clients/{client-1,away}; kill -KILL "$(worker)"
        # This message is the only report that a mount without credentials can give.
        until grep 'the mount cannot serve yet.*no client credentials' "/proc/$HOLDER/fd/2"; do test -e "/proc/$HOLDER/fd/2"; sleep 0.5; done
        mv "$TOP"/clients/{away,client-1}; grep kept "$A/file""#;
    shell("", script);
}

#[test]
fn a_lost_rename_fails_the_sync_of_both_files() {
    let script = r#"
        for signal in KILL STOP; do
            mkdir "$A/$signal"; cd "$A/$signal"; echo old > file; echo new > next; sync file next
            old=$(worker); cd /
            test $signal = STOP || rm "$SPOOLS"/*
            with_unsent $signal "$old" "os.rename('$OLDPWD/next', '$OLDPWD/file')"
            if test $signal = STOP; then
                fails_with 'not upgraded yet' "$CTL" mount --upgrade "$A" --timeout 100ms
                overtake "$B/STOP"; kill -CONT "$old"
            fi
            until cd "$A/$signal"; do sleep 0.1; done
            grep old "$B/$signal/file"
            fails_with Input/output sync file; fails_with Input/output sync next
            sync file || sync file
        done"#;
    shell(&format!("permissions=kernel,{HOLD_POINTS}"), script);
}

#[test]
fn a_crash_with_a_spool_loses_no_rename_and_reports_no_loss() {
    let script = r#"
        top=$A/top; old=$(worker)
        mkdir "$top"; echo old > "$top/file"; echo new > "$top/next"; sync "$A"
        with_unsent KILL "$old" "os.rename('$top/next', '$top/file')"
        until ls "$top"; do sleep 0.1; done
        grep new "$B/top/file"; sync "$top/file" "$top" "$A""#;
    shell(HOLD_POINTS, script);
}

#[test]
fn the_sync_of_a_path_fails_if_a_crash_has_brought_its_old_file_back() {
    let script = r#"
        top=$A/top; old=$(worker)
        mkdir -p "$top/sub"; echo old | tee "$top/file" > "$top/sub/file"; sync "$A"
        rm "$SPOOLS"/*
        with_unsent KILL "$old" "os.chdir('$top'); os.rename('sub', 'away'); os.unlink('file')"
        until ls "$top"; do sleep 0.1; done
        for path in "$top"/{sub/file,file}; do
            grep old "$path"; fails_with Input/output sync "$path"; sync "$path"
        done"#;
    shell(HOLD_POINTS, script);
}

#[test]
fn a_lost_lock_stops_all_descriptors_that_write_its_file_and_no_idle_directory() {
    let script = r#"
        for signal in KILL STOP; do
            mkdir -p "$A/$signal"/{idle,busy}; touch "$A/$signal"/{idle,busy}/first
            exec 3>>"$A/file" 4>>"$A/file"; flock 3; "$CTL" sync "$A" || "$CTL" sync "$A"; old=$(worker)
            # Each program that inherits these descriptors would wait for the stopped mount.
            with_unsent $signal "$old" "os.mkdir('$A/$signal/busy/last')" \
                "set -e; flock $B/file true; test $signal = KILL || kill -CONT $old" 3>&- 4>&-
            until ls "$A"; do sleep 0.1; done
            fails_with Input/output sh -c '/bin/echo late >&4'
            echo anew >> "$A/file"; touch "$A/$signal/idle/next"; exec 3>&- 4>&-
        done
        fails grep late "$B/file""#;
    shell(HOLD_POINTS, script);
}

#[test]
fn a_mount_that_cannot_restart_is_unmounted_when_it_is_stopped() {
    let mut cluster = Cluster::light(1);
    cluster.kill_all(false);
    let mount = cluster.mount_process(0);
    let (worker, holder) = (mount.process().id(), mount.process().top_id());
    Program::new("kill").args(["-KILL", &worker.to_string()]).ok();
    // The holder reaps a worker only after it has started the next one.
    wait::until_true(MINUTE, "the worker is replaced", || {
        !std::fs::exists(format!("/proc/{worker}")).unwrap()
    });
    Program::new("kill").arg(holder.to_string()).ok();
    wait::until_true(MINUTE / 3, "it is unmounted", || {
        sandbox::mounted_kind(mount.path()).is_none()
    });
}
