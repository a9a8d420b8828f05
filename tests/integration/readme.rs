//! Runs the commands of the README and of the balancing demonstration, with a home directory of their own.

use std::path::Path;
use std::time::Duration;

use ministry_tests::ports::Ports;
use ministry_tests::{Program, cluster, sandbox};

use crate::MINUTE;

/// `up` gets the built programs and free ports, and its `export` line is run, as the README asks.
/// `tests/run` would run this test again.
const BEFORE: &str = r#"
set -x
unset XDG_STATE_HOME XDG_CONFIG_HOME MINISTRY_ADMIN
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
    run(README, ("", AFTER), 3 * MINUTE);
}

#[test]
fn the_balancing_commands_show_a_split_and_a_merge() {
    let around = (BEFORE_BALANCING, AFTER_BALANCING);
    let section = BALANCING.split("\n## ").find(|it| it.starts_with("Watch it on one machine"));
    print!("{}", run(section.expect("the demonstration"), around, 15 * MINUTE));
}

/// Runs the commands of a text between two scripts, and returns the output.
fn run(text: &str, (before, after): (&str, &str), within: Duration) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let blocks = text.split("```").skip(1).step_by(2);
    let lines = blocks.flat_map(|block| block.strip_prefix("sh\n").expect("commands").lines());
    // Through `eval`, a failure on the left of `&&` also ends the script.
    let script = format!("{BEFORE}{before}for line; do eval \"$line\"; done{after}");
    sandbox::enter_mount_namespace();
    let (home, ports) = (sandbox::folder(), Ports::reserve());
    // The nodes end with the process namespace, also after a failure.
    Program::script(&script)
        .isolated()
        .arg("README")
        .args(lines)
        .dir(&root)
        .env("HOME", home.path())
        .env("bin", cluster::binaries())
        .env("port", ports.base().to_string())
        .within(within)
        .ok()
}
