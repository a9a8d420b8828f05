//! What `ministryctl` keeps outside of the cluster: a stash, an audit log, a signed manifest and its mirror, and exported settings.

use std::fs;
use std::os::unix::fs::MetadataExt;

use ministry_tests::Cluster;
use serde_json::{Value, json};

use crate::script;

/// The folder with all of them.
pub const FOLDER: &str = "local";
/// What the stash has not sent yet. Without its index, a sync would bring the removed file back.
pub const UNSENT: &str = "rm gone; echo more >>edited; mv old-name new-name";
/// The directory of the cluster that they are about.
pub const DIRECTORY: &str = "shared";
const SETTINGS: &str = "local/settings.toml";

const FILL: &str = r#"
    mkdir -p shared/deep "$TOP/local"
    shared=$PWD/shared
    cd "$TOP/local"
    ministryctl key create key
    record() { ministryctl audit record :/shared audit.log --sign key --wait 1s; }
    record
    (cd "$shared"; seq 30000 | tee gone edited old-name >deep/kept; ln -s deep/kept link; sync ./* deep/kept .)
    ministryctl quota set :/shared --files 1000
    record | tail -c 65 >last-hash
    grep -q '"event"' audit.log

    ministryctl manifest create :/shared -o older.jsonl --sign key
    ministryctl manifest create :/shared -o manifest.jsonl --sign key --previous older.jsonl
    ministryctl mirror :/shared copy --manifest manifest.jsonl --trust key.pub
    ministryctl stash create :/shared stash --no-trash --exclude '*.aux' --exclude '{one,two}.tmp'
    touch stash/excluded.aux stash/two.tmp"#;

const CHECK: &str = r#"
    shared=$PWD/shared
    cd "$TOP/local"
    verify() { ministryctl audit verify --trust key.pub --last-hash "$(<last-hash)" "$1"; }
    verify audit.log
    sed s,deep/kept,deep/lost, audit.log >forged.log
    fails_with 'was changed' verify forged.log

    ministryctl manifest verify manifest.jsonl :/shared
    fails_with signed ministryctl mirror :/shared copy
    fails_with older ministryctl mirror :/shared copy --manifest older.jsonl --trust key.pub
    sed s,deep/kept,deep/lost, manifest.jsonl >forged.jsonl
    fails ministryctl mirror :/shared copy --manifest forged.jsonl --trust key.pub
    rm copy/gone
    ministryctl mirror :/shared copy --manifest manifest.jsonl --trust key.pub
    diff -r -x .ministry-mirror copy "$shared"

    ministryctl stash sync stash
    test ! -e stash/gone
    diff -r -x .ministry-stash -x excluded.aux -x two.tmp stash "$shared"
    test ! -e "$shared/excluded.aux"
    test ! -e "$shared/two.tmp"

    lines=$(wc -l <audit.log)
    ministryctl audit record :/shared audit.log --sign key --wait 100ms
    test "$(wc -l <audit.log)" -gt "$lines"
    verify audit.log"#;

pub fn fill(cluster: &Cluster) {
    script::on_mount(cluster, &format!("{FILL}; cd stash; {UNSENT}")).ok();
}

pub fn export_settings(cluster: &Cluster) {
    fs::write(cluster.top().join(SETTINGS), cluster.ctl(&["settings", "export"]).ok()).unwrap();
}

/// The exported settings still mean what the cluster has.
pub fn check_settings(cluster: &Cluster) {
    let file = cluster.top().join(SETTINGS);
    let applied = cluster.json(&["settings", "apply", file.to_str().unwrap(), "--dry-run"]);
    assert_eq!(applied["changes"], json!([]));
}

/// A stash trusts its index only in the folder in which it has written it.
fn adopt_stash(cluster: &Cluster) {
    let state = cluster.top().join(FOLDER).join("stash/.ministry-stash");
    let (file, folder) = (state.join("pairing"), state.metadata().unwrap());
    let mut pairing: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    pairing["birth"] = json!((folder.ino(), folder.created().ok()));
    pairing["admin"] = json!(cluster.top().join("admin"));
    fs::write(file, pairing.to_string()).unwrap();
}

/// Afterwards the cluster has the changes of [`UNSENT`].
pub fn check(cluster: &Cluster) {
    adopt_stash(cluster);
    script::on_mount(cluster, CHECK).ok();
}
