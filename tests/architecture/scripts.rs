//! The scripts that build the programs and report on the tests.

use ministry_tests::{Program, root};

fn run(text: &str) {
    let folder = tempfile::tempdir().unwrap();
    let script = Program::script(&format!("set -x; unset CARGO_TARGET_DIR SUDO_USER; {text}"));
    script.dir(folder.path()).env("XDG_CACHE_HOME", folder.path()).env("top", root()).ok();
}

#[test]
fn what_is_built_depends_on_content_alone() {
    run(r#"
        checkout() {
            mkdir -p "$1"/{src,deploy}; cp -r "$top/deploy/local" "$1/deploy"
            printf '[package]\nname = "a"\nedition = "2024"\n[workspace]\n' > "$1/Cargo.toml"
            echo "fn main() { print!(\"$2\") }" > "$1/src/main.rs"; touch -d "$3" "$1/src/main.rs"
        }
        build() (
            MINISTRY_ROOT="$PWD/$1"; source "$1/deploy/local/build-env.sh"
            ministry_in_copy ministry_cargo run --offline
        )
        checkout new one now; checkout 'old one' two 2001-01-01; checkout clone two tomorrow
        echo 'fn main() {}' > new/src/surplus.rs
        [ "$(build new) $(build 'old one')" = 'one two' ]; [ ! -e ministry/build/source/src/surplus.rs ]
        before=$(stat -c %y ministry/build/debug/a)
        [ "$(build clone) $(stat -c %y ministry/build/debug/a)" = "two $before" ]
        echo nonsense > clone/src/main.rs; fails_with 'src/main.rs:1' build clone"#);
}

#[test]
fn a_build_that_cannot_succeed_is_refused_with_its_cause() {
    run(r#"
        MINISTRY_ROOT=$top; source "$top/deploy/local/build-env.sh"; unset CARGO_BUILD_JOBS; set +x
        [ "$(ministry_jobs 99999999) $(ministry_jobs 1)" = "1 $(nproc)" ]
        MINISTRY_BUILD_MIB=99999999999 fails_with 'too little disk' ministry_check_build
        PATH=/nonexistent fails_with 'names on Debian: absent' ministry_require absent:no-such-program
        printf '#!/bin/sh\necho rustc 1.9.0' > rustc; chmod +x rustc
        PATH=$PWD:$PATH fails_with 'Rust 1.9.0 is too old' ministry_check_build"#);
}

#[test]
fn a_skipped_test_is_reported_and_fails_in_ci_unless_the_kernel_is_the_cause() {
    run(r#"
        WORK=$PWD; source "$top/tests/report.sh"; touch table; unset MINISTRY_NO_SKIPS
        test() { MINISTRY_RECORD=$PWD/a.record "$top/tests/runner" sh -c "$1"; }
        skip() { test "printf '$1' > \$MINISTRY_SKIP_FILE; exit 101"; }
        test true; fails test 'exit 101'; [[ $(report) == *'all suites passed' ]]
        skip 'Linux 9.1'; [[ $(MINISTRY_NO_SKIPS=1 report) == *'1 for lack of Linux 9.1'*'can run here' ]]
        skip root; skip root; report
        MINISTRY_NO_SKIPS=1 fails_with 'skipped: 2 for lack of root' report"#);
}
