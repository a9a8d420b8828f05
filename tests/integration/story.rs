//! Scripts that use `ministryctl` beside a mount, which is `m` in their folder.

use ministry_tests::cluster::binaries;
use ministry_tests::{Cluster, Program};

use crate::MINUTE;

const PRELUDE: &str = r#"
    PATH=$bin:$PATH; export TMPDIR=$PWD; [ -L m ] || ln -s "$mount" m
    soon() { local end=$((SECONDS + 90)); until "$@"; do ((SECONDS < end)) || return; sleep 0.1; done; }
    exits() { local code=0; "${@:2}" || code=$?; [ $code = "$1" ]; }
    is() { [ "$1" = "$2" ] || { echo "'$1' is not '$2'" >&2; false; }; }
    says() { local said; said=$("${@:2}" 2>&1) || { echo "$said" >&2; return 1; }; [[ $said == *"$1"* ]] || is "$said" "$1"; }
    as() { setpriv --reuid "$1" --regid "$1" --clear-groups "${@:2}"; }
    same() { diff -r --no-dereference -x .ministry-stash "$1/" "$2/"; }
    set -E; trap 'echo "failed in line $LINENO ${BASH_LINENO[*]}: $BASH_COMMAND" >&2' ERR
"#;

pub fn story(cluster: &Cluster, text: &str) -> Program {
    Program::script(&format!("{PRELUDE}{text}"))
        .dir(&cluster.scratch())
        .env("bin", binaries())
        .env("mount", cluster.mount(0))
        .env("MINISTRY_ADMIN", cluster.top().join("admin"))
        .within(5 * MINUTE)
}
