//! `ministryctl audit`, and the authors in the change feed.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use ministry_tests::cluster::binaries;
use ministry_tests::process::Spawner;
use ministry_tests::upheaval::{self, Stage};
use ministry_tests::{Cluster, Plan, wait};
use serde_json::Value;

use crate::MINUTE;
use crate::story::story;

/// The name of each file is the user who must be named for it. The mount journals the changes in its new directory.
const CHANGES: &str = r#"
    cd m/t; as $n sh -c "echo more >> old/$n; sync old/$n; mv old/$n $n; rm $n"
    mkdir -m 777 new$n; as $n sh -c "echo x > new$n/$n; rm new$n/$n"; sync new$n
"#;

const CHECKS: &str = r#"
    record() { ministryctl audit record :/t log --wait 100ms "$@"; }
    verify() { ministryctl audit verify --trust key.pub "$@"; }
    says 'modified uid=1001 client=' ministryctl watch :/t --cursor cursor --who --wait 1s
    seq 9000 > m/t/both; chmod 666 m/t/both; sync m/t/both
    (cd m/t; python3 -c "if True:
        import mmap, os
        os.seteuid(5); file = open('both', 'r+b', 0); pages = mmap.mmap(file.fileno(), 0); pages[0] = 0; pages.flush()
        for uid in [6] * 50 + [7, 6]:
            os.seteuid(0); os.seteuid(uid); file.write(b'x')
        os.fsync(file)")
    has_seen() { ministryctl watch :/t --cursor cursor --who --wait 200ms >> seen; grep "modified uid=$1 " seen; }
    soon has_seen 5; soon has_seen 7
    says ' 0 gaps' verify log; cp log short
    ministryctl watch :/t --off; hash=$(record --sign key | tail -c 65); says ' 1 gap' verify log --last-hash "$hash"
    fails_with 'none has that hash' verify short --last-hash "$hash"
    sed 5d log > cut; fails_with 'line 5 of cut was removed' verify cut
    ministryctl key create other; fails_with exists ministryctl key create other; cp log before
    fails_with 'does not name that key' ministryctl audit verify log --trust other.pub
    fails_with 'signed with the key' record --sign other; fails_with 'no Ed25519 private key' record --sign key.pub
    fails_with 'is the log of /t' ministryctl audit record :/ log --sign key
    fails_with outside ministryctl audit record :/t m/t/log
    mkdir m/w; ministryctl audit record :/w moved > hashes & soon [ -s hashes ]
    mv m/w m/away; mkdir m/w; soon grep 'another directory' moved; touch m/w/new; soon grep /w/new moved
    rm -r m/w; soon grep "was removed" moved; kill $!; wait $!
    truncate -s -9 log before; fails_with 'is torn' record --sign key; fails_with 'is torn' verify log; cmp log before
"#;

#[test]
fn the_log_names_each_user_through_failovers_a_split_and_a_kill() {
    ministry_tests::needs::root();
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let prepare = "umask 0; mkdir -p m/t/old; for n in {1001..1004}; do seq $((n % 2 * 5000)) > m/t/old/$n; done
        ministryctl sync m/; ministryctl key create key; ministryctl watch :/t --cursor cursor --count 0";
    story(&cluster, prepare).ok();
    let (spawner, folder, top) = (Spawner::new(), cluster.scratch(), cluster.top().to_owned());
    let start = || {
        let mut command = Command::new(binaries().join("ministryctl"));
        command
            .args(["audit", "record", ":/t", "log", "--sign", "key"])
            .current_dir(&folder)
            .env("MINISTRY_ADMIN", top.join("admin"));
        spawner.start(command, &top.join("log/audit.log"))
    };
    let records = |kind: &str| -> Vec<Value> {
        let text = fs::read_to_string(folder.join("log")).unwrap_or_default();
        text.lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok()?.get(kind).cloned())
            .collect()
    };
    let (mut recorder, mut user) = (start(), 1000);
    wait::until_true(MINUTE, "the log has begun", || !records("checkpoint").is_empty());
    upheaval::pass_with(&mut cluster, "/t", |cluster, stage| {
        user += 1;
        story(cluster, CHANGES).env("n", user.to_string()).ok();
        if stage == Stage::Split {
            recorder.kill();
            recorder = start();
        }
    });
    let removals = || records("event").iter().filter(|of| of["kind"] == "removed").count();
    wait::until_true(MINUTE, "all removals and some orders", || {
        removals() == 8 && !records("order").is_empty()
    });
    assert!(recorder.stop(MINUTE).is_some_and(|status| status.success()));
    let events = records("event");
    for event in &events {
        let name = event["path"].as_str().unwrap().rsplit('/').next().unwrap();
        assert!(
            event["uid"] == name.parse().unwrap_or(0) && event["client"].is_string(),
            "{event}"
        );
    }
    let distinct =
        |field: &str| BTreeSet::from_iter(events.iter().map(|of| of[field].to_string())).len();
    assert_eq!((distinct("id"), distinct("client")), (events.len(), 1));
    story(&cluster, CHECKS).ok();
}
