//! `deploy/local/up` and `deploy/local/down`, run as by a user.
//!
//! They start background processes, so they run in their own process namespace, which kills
//! everything when it ends.

use std::net::TcpListener;
use std::path::PathBuf;

use ministry_tests::ports::Ports;
use ministry_tests::{Program, cluster, sandbox};

use crate::{MINUTE, text};

struct Place {
    folder: tempfile::TempDir,
    ports: Ports,
}

impl Place {
    fn new() -> Place {
        ministry_tests::needs::fuse();
        sandbox::enter_mount_namespace();
        Place { folder: sandbox::folder(), ports: Ports::reserve() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Creates a script with the functions `up`, `down` and `ctl`.
    fn story(&self, text: &str) -> Program {
        let prelude =
            "up() { \"$scripts/up\" --bin \"$bin\" --state \"$state\" --mount \"$mount\" \
                \"$@\"; }
            down() { \"$scripts/down\" --state \"$state\" \"$@\"; }
            ctl() { \"$bin/ministryctl\" --admin \"$state/admin\" \"$@\"; }\n";
        let top = ministry_tests::root();
        Program::script(&format!("{prelude}{text}"))
            .isolated()
            .env("scripts", top.join("deploy/local"))
            .env("bin", cluster::binaries())
            .env("state", self.path("state"))
            .env("mount", self.path("mount"))
            .env("port", self.ports.base().to_string())
            .within(3 * MINUTE)
    }
}

#[test]
fn up_brings_a_cluster_down_stops_it_and_up_brings_the_same_one_back() {
    let place = Place::new();
    let out = place
        .story(
            "up --port $port
            echo kept > \"$mount/file\"; head -c 200000 /dev/urandom > \"$mount/data\"
            sum=$(sha256sum < \"$mount/data\")
            up | grep 'already running'
            ctl status
            down
            fails findmnt \"$mount\"
            down
            echo '-- second time'; up --dashboards
            page() { exec 3<>/dev/tcp/127.0.0.1/$((port + 101)); printf 'GET %s HTTP/1.0\\r\\n\\r\\n' $1 >&3; cat <&3; }
            until [[ $(page /dashboards/clients) == *'<svg'* ]]; do sleep 0.5; done
            grep kept \"$mount/file\"; [ \"$sum\" = \"$(sha256sum < \"$mount/data\")\" ]
            echo '-- after a crash'; echo synced > \"$mount/more\"; sync \"$mount/more\"
            all=$(cat \"$state\"/run/node-*.pid; mount_processes); kill -9 $all
            for id in $all; do while [ -e /proc/$id ]; do sleep 0.05; done; done
            up
            grep kept \"$mount/file\"; grep synced \"$mount/more\"
            [ \"$sum\" = \"$(sha256sum < \"$mount/data\")\" ]
            down --wipe
            [ ! -e \"$state\" ]
            fails pgrep -f \"$state\"",
        )
        .ok();
    println!("{out}");
    // The time until the mount is usable. Only printed, because the machine may be busy.
    let first = out.lines().find(|line| line.contains("mounted at")).unwrap();
    println!("usable: {first}");
    for wanted in ["Ministry is mounted at", "metrics", "president", "down"] {
        assert!(out.contains(wanted), "{wanted} is missing in the summary: {out}");
    }
    // The same cluster continues: it is created only once.
    assert_eq!(out.matches("created the certificate authority").count(), 1);
}

#[test]
fn up_refuses_in_one_line_what_cannot_work() {
    let place = Place::new();
    let refused = |arguments: &str, code: i32, why: &str| {
        let ended = place.story(&format!("up {arguments}")).run();
        assert_eq!(ended.status.code(), Some(code), "{arguments}: {ended}");
        assert!(ended.err.contains(why), "{arguments}: {ended}");
        assert_eq!(ended.err.trim().lines().count(), 1, "{arguments}: one line: {ended}");
        assert!(!place.path("state").exists(), "{arguments}: nothing was begun");
    };
    refused("--nodes 2", 2, "--nodes");
    refused("--nodes many", 2, "--nodes");
    refused("--port 80", 2, "--port");
    refused("--nonsense", 2, "--nonsense");
    refused("--mount", 2, "--mount");
    refused("--bin /nonexistent", 2, "--bin");
    let taken = TcpListener::bind(("127.0.0.1", place.ports.base() + 3)).unwrap();
    let number = (place.ports.base() + 3).to_string();
    refused("--port $port", 1, &format!("port {number} is taken"));
    drop(taken);
    let full = place.path("mount");
    std::fs::create_dir(&full).unwrap();
    std::fs::write(full.join("file"), "mine").unwrap();
    refused("--port $port", 1, "not empty");
    assert_eq!(std::fs::read(full.join("file")).unwrap(), b"mine");
    std::fs::remove_file(full.join("file")).unwrap();
    std::fs::remove_dir(&full).unwrap();
    std::fs::write(&full, "").unwrap();
    refused("--port $port", 1, text(&full));
}

#[test]
fn up_and_down_touch_neither_other_files_nor_the_mount_of_another_cluster() {
    let story = r#"
        mkdir -p "$state"/{log,nodes}; echo mine > "$state/log/file"
        fails_with 'belongs to no local cluster' up --port $port
        down --wipe; ctl local down --state "$state" --wipe; grep mine "$state/log/file"; rm -r "$state"
        up --nodes 3 --port $port
        other=(--state "$state.other")
        fails_with 'something else' up "${other[@]}" --nodes 3 --port $((port + 10))
        mkdir -m 1777 "$state.other"; touch "$state.other/foreign"
        up "${other[@]}" --nodes 3 --port $((port + 10)) --no-mount; down "${other[@]}"
        [ "$(stat -c %a "$state.other"{,/admin/operator.key,/client,/nodes/1} | xargs)" = '1777 600 700 700' ]
        silent=$(mount_processes)
        kill -STOP $silent; down "${other[@]}" --wipe; kill -CONT $silent
        findmnt "$mount"
        exec 3> "$mount/open"; fails_with 'run this again' down --wipe; echo kept >&3; exec 3>&-
        mv "$state"/{run,lost}; fails_with 'still uses' down --wipe; mv "$state"/{lost,run}
        down; rm "$state/created"; fails_with incomplete up; touch "$state/created"
        up; grep kept "$mount/open""#;
    Place::new().story(story).ok();
}

#[test]
fn a_cluster_comes_back_on_a_disk_that_another_program_has_filled() {
    let story = r#"
        mkdir "$state"; mount -t tmpfs -o size=3G none "$state"
        up --nodes 3 --port $port; echo kept > "$mount/file"; down
        mount -o remount,size=$(($(df --output=used "$state" | tail -n 1) + 100))k "$state"
        fails cat /dev/zero > "$state/filler"
        up; grep kept "$mount/file""#;
    Place::new().story(story).ok();
}

#[test]
fn up_says_why_the_nodes_have_exited_instead_of_waiting_for_them() {
    let story = r#"
        broken="$state.bin"; mkdir "$broken"; ln -s "$bin/ministryctl" "$broken"
        printf '#!/bin/sh\nexec "$bin/ministryd" "$@" --log-file /dev/null/log' > "$broken/ministryd"
        chmod +x "$broken/ministryd"
        refused() {
            local said; said=$(fails up --bin "$broken" --nodes 3 --port $port 2>&1)
            echo "$said"
            grep -E 'node . has ended: .*/dev/null/log' <<< "$said"
            # Any other line would be that of a timeout.
            fails grep -v -e '^\[' -e 'has ended' -e 'too few nodes are left' <<< "$said"
        }
        refused; up; down; refused"#;
    Place::new().story(story).ok();
}

#[test]
fn a_new_file_system_is_accepted_as_data_folder_and_closed_to_other_users() {
    let story = r#"
        mkdir -p "$state"/{first,second}/lost+found; cd "$state"; chmod 755 first second
        ctl network create --data first --listen 127.0.0.1:$((port + 1)) --nodes 3
        "$bin/ministryd" run --data first &
        token=$(ctl --timeout 60s invite --node)
        # An interrupted join leaves these.
        touch second/{ministryd,addresses,ministry.toml}.new
        "$bin/ministryd" join "$token" --data second --listen 127.0.0.1:$((port + 2))
        [ "$(stat -c %a first second | xargs)" = '700 700' ]
        ls {first,second}/lost+found"#;
    Place::new().story(story).ok();
}

/// A mount waits a minute for the cluster, and this test with it.
#[test]
fn umount_fails_if_the_cluster_stays_away_and_the_changes_arrive_after_its_return() {
    let story = r#"
        fails_with 'does not answer' ctl umount "$mount" --timeout 150s
        grep 'not all changes have reached' "$state/log/mount.log"
        up
        for look in $(seq 600); do [ ! -e "$mount/own/unsent" ] || break; sleep 0.1; done
        ls -d "$mount/own/unsent""#;
    with_unsent_changes(story);
}

#[test]
fn umount_fails_if_the_process_dies_with_unsent_changes() {
    let story = r#"
        fails_with 'has died' ctl umount "$mount" --timeout 150s &
        while findmnt -n -t fuse.ministry -o TARGET | grep -Fx "$mount"; do sleep 0.02; done
        kill -9 $servers
        wait $!
        # This one has nothing to lose.
        ctl umount "$state/idle" --timeout 150s"#;
    with_unsent_changes(story);
}

/// Runs a script after all nodes were killed. Only `$mount` has unsent changes, `$state/idle` has none.
fn with_unsent_changes(story: &str) {
    sandbox::cover_system_folders();
    let before = r#"
        mkdir "$mount.holds"; MINISTRY_TEST_HOLD_POINTS="$mount.holds" up --nodes 3 --port $port
        servers=$(mount_processes)
        mkdir "$state/idle"; ctl mount "$state/idle" --identity "$state/client"
        python3 - "$mount" $(cat "$state"/run/node-*.pid) <<'END'
import holds, os, signal, sys
mount, *nodes = sys.argv[1:]
# A change in a directory that the mount owns goes into its journal.
os.makedirs(f"{mount}/own/first")
with holds.Hold(mount, "journal") as journal:
    os.mkdir(f"{mount}/own/unsent")
    journal.await_arrival()
    for node in nodes:
        holds.halt(int(node), signal.SIGKILL)
END"#;
    Place::new().story(&format!("{before}{story}")).with_holds().ok();
}
