//! Runs the commands of the README and of the balancing demonstration, with a home directory of their own.

use std::time::Duration;

use ministry_tests::ports::Ports;
use ministry_tests::{Program, cluster, sandbox};

use crate::MINUTE;

/// `up` gets the built programs and free ports, and its `export` line is run, as the README asks.
/// `tests/run` would run this test again.
const BEFORE: &str = r#"
set -x
unset SUDO_{USER,UID} XDG_CACHE_HOME XDG_RUNTIME_DIR XDG_STATE_HOME XDG_CONFIG_HOME MINISTRY_ADMIN
deploy/local/up() {
    command deploy/local/up --bin "$bin" --port "$port" "$@" > ~/summary
    eval "$(grep -o 'export .*' ~/summary)"
}
tests/run() { test -x tests/run; }
"#;

/// The copied tree and the built program are in the cluster, and equal to local ones.
const AFTER: &str = r#"
test -z "$(ls -A ~/ministry)"
deploy/local/up
diff -r src ~/ministry/src
cc -o ~/region docs/examples/region.c
cmp ~/region ~/ministry/region
[[ $(~/ministry/region 2>&1) == *usage* ]]
ministryctl ministries | grep /builds
deploy/local/down --wipe
"#;

/// The user `nobody` gets a checkout and programs that it can read, and `/dev/fuse` with the mode that udev gives it.
const HOME: &str = r#"
mkdir -p ~/{bin,dev,checkout/tests}; cp "$bin"/{ministryd,ministryctl} ~/bin; export bin=~/bin
cp -r --parents Cargo.toml README.md deploy docs src tests/run ~/checkout; cd ~/checkout; chown -R nobody: ~
mount -t tmpfs none ~/dev; cp -a /dev/fuse ~/dev; chmod 666 ~/dev/fuse; mount --bind ~/dev/fuse /dev/fuse
"#;

const README: &str = include_str!("../../README.md");
const BALANCING: &str = include_str!("../../docs/operations/balancing.md");

/// `events --follow` ends only when the user interrupts it.
const BEFORE_BALANCING: &str = r#"
deploy/local/up
ministryctl() {
    [[ $* == *--follow* ]] || { command ministryctl "$@"; return; }
    load=$!
    command ministryctl "$@" > ~/events &
}
"#;

/// The cluster divides under the load, is one ministry again afterwards, and the policy repeats this.
const AFTER_BALANCING: &str = r#"
json() { ministryctl --json "${@:2}" | python3 -c "import json, sys; it = json.load(sys.stdin); print($1)"; }
count() { json 'len(it["ministries"])' ministries; }
set +x
until (($(count) > 1)); do ((SECONDS < 180)); sleep 2; done
echo "split after $SECONDS s"
wait "$load"
echo "end of the load after $SECONDS s"
until (($(count) == 1)); do sleep 2; done
echo "merged after $SECONDS s"
set -x
grep -w split ~/events
grep -w merge ~/events
test "$(json 'it["equal"], it["decisions"] >= 2, it["skipped"], it["missing"]' balance replay)" = 'True True 0 []'
ministryctl balance replay
deploy/local/down --wipe
"#;

#[test]
fn every_command_of_the_readme_works_in_the_order_given() {
    run(README, ("", AFTER), "", 3 * MINUTE);
}

#[test]
fn the_readme_works_for_a_user_without_root() {
    let user = "setpriv --reuid nobody --regid $(id -g nobody) --clear-groups";
    run(README, ("[ $EUID != 0 ]\n", AFTER), user, 3 * MINUTE);
}

#[test]
fn through_sudo_the_cluster_belongs_to_the_user() {
    let story = r#"
        sed -E "s,^(nobody(:[^:]*){4}):[^:]*,\1:$HOME," /etc/passwd > ~/passwd; mount --bind ~/passwd /etc/passwd
        sudo() { SUDO_USER=nobody SUDO_COMMAND="$*" HOME=~/root command "$@"; }
        user() { setpriv --reuid nobody --regid $(id -g nobody) --clear-groups "$@"; }
        sudo deploy/local/up --bin "$bin" --port $port --nodes 3
        user cp README.md ~/ministry
        sudo deploy/local/down
        fails "$bin/ministryctl" local up
        fails findmnt ~/ministry; [ -z "$(find ~/.local ~/.cache -user root)" ]; [ ! -e ~/root ]
        sudo deploy/local/down --wipe; [ ! -e ~/.local/state/ministry-local ]
        user deploy/local/up --bin "$bin" --port $port --nodes 3
        sudo deploy/local/down --wipe; findmnt ~/ministry; user deploy/local/down --wipe
"#;
    run("", (story, ""), "", 3 * MINUTE);
}

#[test]
fn the_balancing_commands_show_a_split_and_a_merge() {
    let around = (BEFORE_BALANCING, AFTER_BALANCING);
    let section = BALANCING.split("\n## ").find(|it| it.starts_with("Watch it on one machine"));
    print!("{}", run(section.expect("the demonstration"), around, "", 15 * MINUTE));
}

/// Runs the commands of a text between two scripts, and returns the output. `user`: the words that start its shell.
fn run(text: &str, (before, after): (&str, &str), user: &str, within: Duration) -> String {
    ministry_tests::needs::fuse();
    let shell = r#"bash -euo pipefail -O inherit_errexit -c "$0" README "$@""#;
    let blocks = text.split("```").skip(1).step_by(2);
    let lines = blocks.flat_map(|block| block.strip_prefix("sh\n").expect("commands").lines());
    // Through `eval`, a failure on the left of `&&` also ends the script.
    let script = format!("{BEFORE}{before}for line; do eval \"$line\"; done{after}");
    sandbox::enter_mount_namespace();
    let (home, ports) = (sandbox::folder(), Ports::reserve());
    // The nodes end with the process namespace, also after a failure.
    Program::script(&format!("{HOME}export -f fails; {user} {shell}; exit"))
        .isolated()
        .arg(script)
        .args(lines)
        .dir(ministry_tests::root())
        .env("HOME", home.path())
        .env("bin", cluster::binaries())
        .env("port", ports.base().to_string())
        .within(within)
        .ok()
}
