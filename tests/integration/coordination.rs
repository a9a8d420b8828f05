//! Conditional replace, ephemeral files, `ministryctl hold` and the examples, through real mounts.

use std::time::Duration;

use ministry_tests::cluster::binaries;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Plan, Program, upheaval, wait};

const LIMIT: Duration = Duration::from_secs(900);

const PRELUDE: &str = r#"
    soon() { for _ in {1..1500}; do if "$@"; then return; fi; sleep 0.02; done; echo "never: $*"; false; }
    exits() { local code=0; "${@:2}" || code=$?; [ $code = $1 ] || { echo "$code: $*"; false; }; }
    attribute() { getfattr --absolute-names --only-values -n ministry.$1 "$2"; }
    ephemeral() { mkdir -p $1; setfattr -n ministry.ephemeral -v 1 $1; }
    has_entries() { [ $(ls $1 | wc -l) = $2 ]; }
    trap 'echo "failed: $BASH_COMMAND"' ERR
"#;

/// Adds a fifth of its increments at each stage, and prints the values that it has written.
const COUNTER: &str = r#"
import errno, os, sys, time
path, count = sys.argv[1], int(sys.argv[2])
new = f"{path}.{os.getpid()}"
for done in range(count):
    while not os.path.exists(f"stage-{5 * done // count}"):
        # Sleep: the interval of a poll.
        time.sleep(0.01)
    while True:
        version = os.getxattr(path, "ministry.version")
        with open(path) as old, open(new, "w") as file:
            value = int(old.read()) + 1
            file.write(str(value))
        try:
            os.setxattr(new, "ministry.replace", version + b" counter")
            break
        except OSError as error:
            if error.errno != errno.ECANCELED:
                raise
    os.write(1, b"%d\n" % value)
"#;

fn start() -> Cluster {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    cluster.add_mount_with("kernel_cache=attributes");
    cluster
}

/// Runs with a client's credentials, and leaves no process behind.
fn script(cluster: &Cluster, name: &str, text: &str) -> Program {
    let examples = ministry_tests::root().join("docs/examples").display().to_string();
    let path = format!("{}:{examples}:{}", binaries().display(), std::env::var("PATH").unwrap());
    Program::script(&format!("{PRELUDE}{text}"))
        .isolated()
        .dir(&cluster.scratch())
        .env("PATH", path)
        .env("TMPDIR", cluster.scratch())
        .env("MINISTRY_IDENTITY", cluster.new_client(name))
        .env("A", cluster.mount(0))
        .env("B", cluster.mount(1))
        .within(LIMIT)
}

#[test]
fn a_counter_and_an_election_hold_through_failovers_a_split_and_a_merge() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 2, ..Plan::default() });
    let text = r#"
        ephemeral $A/top/members; touch $B/top/members/b; printf 0 > $A/top/counter
        for mount in $A $B; do
            for _ in 1 2 3 4; do python3 -c "$COUNTER" $mount/top/counter $EACH >> values & all+=($!); done
            until [ -e stage-4 ]; do
                leader-election.sh $mount/top/election flock -n alone sh -c 'echo $MINISTRY_TOKEN >> tokens; sleep 0.3'
            done & all+=($!)
        done
        soon test -s tokens; touch stage-0
        for job in "${all[@]}"; do wait $job; done
        [ $(cat $B/top/counter) = $((8 * EACH)) ]
        sort -n values | diff - <(seq $((8 * EACH)))
        rmdir $A/top/election
        leader-election.sh $B/top/election printenv MINISTRY_TOKEN >> tokens
        [ $(wc -l < tokens) -gt 3 ]; sort --check --unique -n tokens
        [ -e $A/top/members/b ]
    "#;
    let each = size("MINISTRY_INCREMENTS", 80, 1_000) / 8;
    let contest =
        script(&cluster, "contest", text).env("COUNTER", COUNTER).env("EACH", each.to_string());
    let contest = std::thread::spawn(move || contest.ok());
    let scratch = cluster.scratch();
    let mut stages = (0..).map(|number| scratch.join(format!("stage-{number}")));
    let first = stages.next().unwrap();
    wait::until_true(LIMIT, "the contest begins", || first.exists() || contest.is_finished());
    upheaval::pass_with(&mut cluster, "/top", |_, _| {
        std::fs::write(stages.next().unwrap(), "").unwrap()
    });
    contest.join().unwrap();
    assert_eq!(cluster.ministries(), [1]);
}

#[test]
fn hold_ends_the_whole_command_before_another_one_starts() {
    let cluster = start();
    let text = r#"
        ephemeral $A/l
        exits 7 ministryctl hold $A/l/x --value me -- sh -c \
            'cat - $B/l/x > seen; getfattr -n ministry.sequence $B/l/x | grep -q $MINISTRY_TOKEN || exit; exit 7' <<< input
        [ "$(xargs < seen)" = 'input me' ]; [ ! -e $B/l/x ]
        ministryctl hold --json --fs-path /l/x -- true | grep '"token": *"[0-9]*"'
        exits 127 ministryctl hold $A/l/x -- /no/such/program
        fails_with 'ministry.ephemeral' ministryctl hold $A/x -- true
        fails_with 'no such file' ministryctl hold $A/none/x -- true

        # A daemon that ignores SIGTERM keeps a local lock, which the next holder must find free.
        command='exec 9> $0.lock; flock 9; (trap "" TERM; setsid sleep 600 &)
            trap "exit 9" USR1; echo $PPID > $0.watchdog; sleep 600 & wait'
        end_by() {
            setsid ministryctl hold $A/l/$1 -- sh -c "$command" $1 & local hold=$!
            soon test -s $1.watchdog
            case $1 in
                signal)
                    fails_with 'held already' ministryctl hold --no-wait $B/l/$1 -- true
                    exits 5 ministryctl hold --timeout 1s $B/l/$1 -- true
                    kill -USR1 $hold;;
                removal) rm $B/l/$1; soon flock -n $1.lock true;;
                kill) kill -KILL -- -$hold;;
                stop) kill -STOP $hold;;
                watchdog) kill -KILL $(cat $1.watchdog);;
            esac
            ministryctl hold $B/l/$1 -- flock -n $1.lock true
            if [ $1 = stop ]; then kill -CONT $hold; fi
            exits $2 wait $hold
        }
        for case in 'signal 9' 'removal 75' 'kill 137' 'stop 75' 'watchdog 137'; do end_by $case & all+=($!); done
        for job in "${all[@]}"; do wait $job; done
    "#;
    script(&cluster, "hold", text).ok();
}

#[test]
fn the_examples_work_and_bad_input_changes_nothing() {
    let cluster = start();
    let text = r#"
        ephemeral $A/queue
        for turn in 1 2 3; do
            fair-lock.sh $A/queue flock -n alone sh -c "until [ -e go ]; do sleep 0.05; done; echo $turn >> order" & all+=($!)
            soon has_entries $B/queue $turn
        done
        echo a=0 b=0 > $A/config
        config-reload.sh follow $B/config cat $B/config > loaded &
        soon test -s loaded; touch go
        config-reload.sh edit $A/config sh -c 'sleep 0.2; sed s/a=0/a=1/' & all+=($!)
        config-reload.sh edit $B/config sh -c 'sleep 0.2; sed s/b=0/b=1/'
        for job in "${all[@]}"; do wait $job; done
        [ "$(xargs < order)" = '1 2 3' ]
        soon grep -q 'a=1 b=1' loaded

        mkdir $B/d; cd $B/d; echo old > old; seq 90000 > new
        replace() { setfattr -n ministry.replace -v "$1" ${2:-new}; }
        stale=$(attribute version old); echo OLD 1<> $A/d/old; version=$(attribute version old)
        fails_with canceled replace "$stale old"
        fails_with canceled replace "$version missing"
        for value in "$version" "$version " "$version ../d/old" "1 old"; do fails_with Invalid replace "$value"; done
        fails_with 'Is a directory' replace "$version old" .
        fails_with 'not empty' setfattr -n ministry.ephemeral -v 1 .
        fails_with Invalid setfattr -n ministry.ephemeral -v yes .
        fails_with 'not supported' setfattr -n ministry.sequence -v 1 old
        [ $(cat old) = OLD ]; replace "$version old"
        [ ! -e new ]; seq 90000 | cmp - old
        touch $A/queue/x; [ -z "$(getfattr -d -m - $B/queue $B/queue/x)" ]
    "#;
    script(&cluster, "examples", text).ok();
}
