# The final table of tests/run. Needs WORK, the folder with the records of its steps.
# shellcheck shell=bash

# Runs a command and adds a row to the table. The run goes on after a failure.
step() { # name, command
    local began="$SECONDS" result=passed
    "${@:2}" || result=FAILED
    [[ ! -e "$WORK/$1.counts" ]] || result+=" ($(<"$WORK/$1.counts"))"
    row "$1" $((SECONDS - began)) "$result" >>"$WORK/table"
}

row() { # name, seconds, result
    printf '%-14s %3d.%d min  %s\n' "$1" $(($2 / 60)) $(($2 % 60 / 6)) "${3:-}"
}

# Reads the output of nextest, and prints the command that repeats each failed test.
repeat_commands() {
    local command="${MINISTRY_MOUNT_OPTIONS:+MINISTRY_MOUNT_OPTIONS=$MINISTRY_MOUNT_OPTIONS }"
    [[ "$PROPTEST_RNG_SEED" == 1 ]] || command+="PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED "
    command+="${MINISTRY_FIRST_SEED:+MINISTRY_FIRST_SEED=$MINISTRY_FIRST_SEED }"
    command+="${MINISTRY_SHARE:+MINISTRY_SHARE=$MINISTRY_SHARE }tests/run${MINISTRY_LONG:+ --long}"
    awk -v command="$command" '/^ *(FAIL|TIMEOUT|ABORT|SIG[A-Z]+)[ +A-Z]* \[/ {
        suite = $(NF - 1)
        if (!sub(/^ministry-(tests|csi)::/, "", suite) || suite ~ /^(architecture|example|bin)/) suite = "unit"
        print "again:", command, suite, $NF
    }' | sort -u
}

# Counts the results of one call of nextest, which takes a skipped test for one that has passed.
count_results() { # name
    local passed skipped
    repeat_commands <"$WORK/$1.log" >"$WORK/$1.again"
    passed="$(sed -nE 's/^ *Summary .* run: ([0-9]+) passed.*/\1/p' "$WORK/$1.log")"
    skipped="$(awk -F '\t' '$4 != ""' "$WORK/$1.record" | wc -l)"
    echo "$((${passed:-0} - skipped)) passed, $skipped skipped, $(wc -l <"$WORK/$1.again") failed" >"$WORK/$1.counts"
    echo "$1: $(<"$WORK/$1.counts")"
}

# Prints the lines of tests/runner for all tests, the dearest first.
records() { find "$WORK" -name '*.record' -exec cat {} + | LC_ALL=C sort -rn; }

# Fails if a step has failed. With MINISTRY_NO_SKIPS, also if a test lacks anything but a newer kernel.
report() {
    local skips
    skips="$(records | cut -f 4 | sed '/^$/d' | sort | uniq -c | sed -E 's/^ *([0-9]+) /skipped: \1 for lack of /')"
    cat "$WORK/table"
    row whole "$SECONDS"
    [[ -z "$skips" ]] || echo "$skips"
    if grep -q FAILED "$WORK/table"; then
        find "$WORK" -name '*.again' -exec cat {} +
        echo "some suites failed"
        return 1
    elif [[ -z "$skips" ]]; then
        echo "all suites passed"
    elif [[ -n "${MINISTRY_NO_SKIPS:-}" ]] && grep -qv 'for lack of Linux [0-9]' <<<"$skips"; then
        echo "this run may skip tests only for the version of the kernel"
        return 1
    else
        echo "all tests passed that can run here"
    fi
}
