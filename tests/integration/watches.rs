//! `ministryctl watch` on real mounts.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::Duration;

use ministry_tests::cluster::binaries;
use ministry_tests::process::Spawner;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Plan, Program, upheaval, wait};
use serde_json::Value;

use crate::MINUTE;

/// How long each watcher lives.
const LIFE: Duration = Duration::from_millis(700);
/// Pause of a writer that has made its share, so that it lasts through all stages.
const PAUSE: Duration = Duration::from_millis(20);

/// The events of each directory, in order.
type Changes = BTreeMap<String, Vec<String>>;

fn add(changes: &mut Changes, kind: &str, path: &str) {
    let (directory, name) = path.rsplit_once('/').unwrap();
    changes.entry(directory.to_owned()).or_default().push(format!("{kind} {name}"));
}

/// Makes at least `count` changes of names. Some of them cross the border of the ministries.
fn write(mount: &Path, name: &str, count: u64, is_over: &AtomicBool) -> Changes {
    let (mut made, at) = (Changes::new(), |path: &str| mount.join(&path[1..]));
    for round in (0..).take_while(|round| 3 * round < count || !is_over.load(Relaxed)) {
        let old = format!("/top/moving/{name}/{round}");
        let new =
            if round % 50 == 0 { format!("/top/{name}/{round}") } else { format!("{old}.new") };
        File::create_new(at(&old)).unwrap();
        fs::rename(at(&old), at(&new)).unwrap();
        fs::remove_file(at(&new)).unwrap();
        for (kind, path) in
            [("created", &old), ("moved_from", &old), ("moved_to", &new), ("removed", &new)]
        {
            add(&mut made, kind, path);
        }
        if 3 * round >= count {
            // Sleep: this paces the load.
            sleep(PAUSE);
        }
    }
    made
}

/// Returns the events in the output of the watchers, without those that were repeated after a kill.
fn read(log: &Path) -> Changes {
    let (mut seen, mut lines) = (Changes::new(), BTreeMap::new());
    let text = fs::read_to_string(log).unwrap();
    for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
        // A kill can cut a write at the end of a page.
        let line = &line[line.rfind('{').unwrap_or(0)..];
        let event: Value = serde_json::from_str(line).expect(line);
        match lines.insert(event["id"].as_u64().unwrap(), line) {
            Some(first) => assert_eq!(first, line),
            None => {
                add(&mut seen, event["kind"].as_str().unwrap(), event["path"].as_str().unwrap())
            }
        }
    }
    seen
}

#[test]
fn a_watcher_that_is_killed_and_resumed_misses_nothing() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 2, ..Plan::default() });
    let (scratch, admin) = (cluster.scratch(), cluster.top().join("admin"));
    let [a, b] = [0, 1].map(|number| cluster.mount(number).to_owned());
    let script = |text: &str| {
        let script = Program::script(&format!("watch() {{ \"$CTL\" watch \"$@\"; }}\n{text}"));
        let script =
            script.env("CTL", binaries().join("ministryctl")).env("MINISTRY_ADMIN", &admin);
        script.env("A", &a).env("B", &b).dir(&scratch).ok();
    };
    script(
        r#"mkdir -p "$A"/top/{,moving/}{a,b}; sync "$A"; watch "$A/top" --cursor all --count 0"#,
    );
    let (spawner, log) = (Spawner::new(), scratch.join("events"));
    let start_watcher = || {
        let mut command = Command::new(binaries().join("ministryctl"));
        command.args([
            "watch",
            "--fs-path",
            "/top",
            "--json",
            "--cursor",
            "all",
            "--timeout",
            "60s",
        ]);
        command.env("MINISTRY_ADMIN", &admin).current_dir(&scratch);
        spawner.start(command, &log)
    };
    let count = size("MINISTRY_WATCHED_CHANGES", 1_000, 100_000) / 2;
    let made: Changes = upheaval::beside(&mut cluster, "/top/moving", |is_over| {
        scope(|scope| {
            let writers = [(&a, "a"), (&b, "b")]
                .map(|(mount, name)| scope.spawn(move || write(mount, name, count, is_over)));
            let is_written = || writers.iter().all(|writer| writer.is_finished());
            while !is_written() {
                let (before, mut watcher) =
                    (fs::metadata(&log).map_or(0, |of| of.len()), start_watcher());
                // Killed during its lookup, it would leave a session that delays the others.
                wait::until_true(MINUTE, "the watcher reports", || {
                    fs::metadata(&log).unwrap().len() > before || is_written()
                });
                // Sleep: this chooses the moment of the fault.
                sleep(LIFE);
                watcher.kill();
            }
            writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
        })
    });
    let mut last = start_watcher();
    script(r#"sync "$A" "$B"; mkdir "$A/top/end""#);
    let mut seen = wait::until(MINUTE, "the last event", || {
        Some(read(&log)).filter(|of| of.contains_key("/top"))
    });
    last.kill();
    assert_eq!(seen.remove("/top").unwrap(), ["created end"]);
    assert!(seen.keys().eq(made.keys()), "{:?}", seen.keys());
    for (directory, made) in &made {
        assert_eq!(
            made.iter().zip(&seen[directory]).find(|(made, seen)| made != seen),
            None,
            "{directory}"
        );
        assert_eq!(made.len(), seen[directory].len(), "{directory}");
    }
    script(HANDLERS);
    script(BAD_INPUT);
}

const HANDLERS: &str = r#"
mkdir "$A/inbox"
watch "$B/inbox" --cursor inbox --count 0
watch "$B/inbox/conf" --cursor conf --count 0
name=$'$(touch run); *\n\e\xff'
mkdir "$A/inbox/$name"
cp inbox copy
test "$(watch "$B/inbox" --cursor copy --count 1)" = "created $B/inbox/"'$(touch run); *\n\x1b\xff'
printf '%s\n' '#!/bin/sh' 'test -d "$MINISTRY_EVENT_PATH" || exit' 'printf "%s" "$# $MINISTRY_EVENT_KIND $MINISTRY_EVENT_NAME"' > handler
chmod +x handler
fails_with 'false has failed' watch "$B/inbox" --cursor inbox --exec false
test "$(watch "$B/inbox" --cursor inbox --exec ./handler --count 1)" = "0 created $name"
test ! -e run

next() { test "$(watch "$B/inbox/conf" --cursor conf --count 1)" = "$1 $B/inbox/conf"; }
for version in 1 2; do
    echo $version > "$A/inbox/new"
    sync "$A/inbox/new"
    mv "$A/inbox/new" "$A/inbox/conf"
    next moved_to
done
echo 3 >> "$A/inbox/conf"
next modified
test -z "$(watch "$B/inbox/conf" --cursor conf --wait 1s)"

mkdir "$A"/{site,next}; ln -s site "$A/link"
watch "$B/link/" --cursor link --count 0
touch "$A/site/page"
test "$(watch "$B/link/" --cursor link --count 1)" = "created $B/link/page"
(until [ -e swapped ]; do sleep 0.1; done; mv "$A/site" "$A/former"; mv "$A/next" "$A/site") &
fails_with 'directory was replaced' watch "$B/site/conf" --cursor swapped --wait 45s
"#;

const BAD_INPUT: &str = r#"
cp inbox copy
fails_with 'another cluster, path' watch "$B/top" --cursor inbox
fails_with 'another cluster, path' watch "$B/inbox" --shallow --cursor inbox
cmp inbox copy
for bytes in 20 0; do
    truncate -s $bytes copy
    fails_with 'is damaged' watch "$B/inbox" --cursor copy
done
fails_with 'is no cursor' watch "$B/inbox" --cursor .
fails_with 'cannot write the cursor' watch "$B/inbox" --cursor missing/cursor
fails_with 'outside the watched path' watch "$B/inbox" --cursor "$A/inbox/cursor"
fails_with 'is no program' watch "$B/inbox" --exec 'echo hello'
fails_with 'no such file' watch "$B/missing/name"

printf '%s\n' '#!/bin/sh' 'rm -rf "$A/inbox"' > handler
fails_with 'directory was removed' watch "$B/inbox" --cursor inbox --exec ./handler

watch "$B/top" --off
mkdir "$A/top/unseen"
watch "$B/top" --count 0
fails_with 'switched off' watch "$B/top" --cursor all
"#;
