//! Runs the commands of the README in their order, with a home directory of their own.

use std::path::Path;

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

#[test]
fn every_command_of_the_readme_works_in_the_order_given() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let readme = std::fs::read_to_string(root.join("README.md")).unwrap();
    let blocks = readme.split("```").skip(1).step_by(2);
    let lines = blocks.flat_map(|block| block.strip_prefix("sh\n").expect("commands").lines());
    // Through `eval`, a failure on the left of `&&` also ends the script.
    let script = format!("{BEFORE}for line; do eval \"$line\"; done{AFTER}");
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
        .within(3 * MINUTE)
        .ok();
}
