# The checks of `tests/run lint`. A check whose tool is missing fails.
# shellcheck shell=bash

# Scripts that are older than their linter. Add none.
EXEMPT=(
    deploy/container/node deploy/deb/build deploy/local/common.sh
    deploy/local/down deploy/local/tools.sh deploy/local/up tests/bench/metrics-cost
    docs/examples/region.py
)

# Prints the scripts of a language. Without git, which refuses a folder of another user.
scripts() { # extension, pattern of the interpreter
    find .ci deploy docs raft roles src tests -type f \( -name "*.$1" -print -o -perm -u+x \
        -exec awk -v first="^#!.*$2" 'FNR == 1 && $0 ~ first { print FILENAME } { nextfile }' {} + \) \
        | sort | comm -23 - <(printf '%s\n' "${EXEMPT[@]}" | sort)
}

lint_format() { ministry_as_user cargo fmt --all --check; }

# In the profile of the tests, so that build scripts and macros are not compiled again. `--all-targets` leaves out the suites that
# `cargo test` does not run.
lint_clippy() {
    local clippy=(ministry_in_copy ministry_cargo clippy --release --locked --workspace --config deploy/local/profile.toml)
    "${clippy[@]}" --all-targets -- -D warnings && "${clippy[@]}" --test '*' -- -D warnings
}

# Without advisories, because their database is on the network.
lint_dependencies() { ministry_as_user cargo-deny --locked check bans licenses sources; }

lint_alerts() { promtool test rules deploy/prometheus/alerts_test.yml; }

lint_shell() { scripts sh 'sh( |$)' | xargs -d '\n' shellcheck --external-sources; }

lint_python() { scripts py python | xargs -r -d '\n' ruff check --no-cache; }

# Tests need no annotations.
lint_python_types() {
    scripts py python | sed '\,\(^\|/\)tests/,d' \
        | xargs -r -d '\n' -n 1 mypy --strict --cache-dir=/dev/null
}

lint() {
    local check passed=0 failed=()
    for check in format clippy dependencies alerts shell python python_types; do
        if "lint_$check"; then
            passed=$((passed + 1))
        else
            failed+=("$check")
        fi
    done
    echo "lint: $passed passed, ${#failed[@]} failed${failed[*]:+ (${failed[*]}); again: tests/run lint}"
    ((${#failed[@]} == 0))
}
