//! Runs the commands of `docs/tutorial.md` in their order.
//!
//! Each machine is a folder and a host name, and all share the loopback device of a new network
//! namespace. `tests/install/debian` tests the package and systemd, which are replaced here.

use ministry_tests::{Program, cluster, sandbox};

use crate::MINUTE;

const PAGE: &str = include_str!("../../docs/tutorial.md");

/// What the page says, and what the test takes for it. `$HOME` is the folder of the machine.
const PLACES: [(&str, &str); 9] = [
    ("10.0.0.", "127.0.0."),
    ("TOKEN", "$(next_token)"),
    ("/usr/share/doc/ministry/examples", "$deploy/prometheus"),
    ("/etc/ministry", "$HOME/.config/ministry"),
    ("/etc/", "$HOME/etc/"),
    ("/var/lib/", "$HOME/var/lib/"),
    ("/mnt/", "$HOME/mnt/"),
    ("/backup", "$HOME/backup"),
    ("runuser", "runuser --preserve-environment"),
];

/// `systemctl` runs the command of the real unit, and returns when that is ready.
const MACHINES: &str = r#"
unset XDG_STATE_HOME XDG_CONFIG_HOME MINISTRY_ADMIN MINISTRY_IDENTITY
top=$PWD PATH=$bin:$PATH
chmod 755 "$top"
ip link set lo up
on() { export HOME=$top/$1; mkdir -p ~/{etc/cron.d,var/lib/ministry}; hostname "$1"; }
next_token() { head -n 1 "$top/tokens"; sed -i 1d "$top/tokens"; }
get() { python3 -c 'import sys, urllib.request as r; print(r.build_opener(r.ProxyHandler({})).open(sys.argv[1]).read())' "$1"; }
ministryctl() {
    if [[ $1 == invite ]]; then command ministryctl "$@" >> "$top/tokens"; else command ministryctl "$@"; fi
}
apt() {
    case "$*" in
        'install ./ministry_*.deb') ;;
        'install prometheus') mkdir ~/etc/prometheus ;;
        *) false ;;
    esac
}
command_of() { sed -n "s,/var/lib,$HOME&,; s,%f,${2:-},; s,^ExecStart=/usr/bin/,,p" "$deploy/systemd/$1.service"; }
start() {
    unshare --uts bash -c "exec $1" >> ~/log 2>&1 &
    until eval "$2"; do kill -0 $! || { cat ~/log >&2; exit 1; }; sleep 0.2; done
}
systemctl() {
    case "$*" in
        'enable --now ministryd' | 'start ministryd')
            start "$(command_of ministryd)" "(: < /dev/tcp/127.0.0.${HOME##*node}/7400) 2> /dev/null"
            echo $! > ~/pid ;;
        'stop ministryd') kill "$(< ~/pid)"; wait "$(< ~/pid)" ;;
        'enable --now ministry-mount@'*)
            local name=${3#*@}
            local place=~/${name//-//}
            mkdir -p "$place"
            export OPTIONS=rw "$(< ~/.config/ministry/mount-"$name")"
            start "$(command_of ministry-mount@ "$place")" "mountpoint -q $place" ;;
        'restart prometheus')
            start "$prometheus --config.file ~/etc/prometheus/prometheus.yml --storage.tsdb.path ~/series" true ;;
        *) false ;;
    esac
}
trap 'echo "failed on $(hostname): $BASH_COMMAND" >&2' ERR
set -E
"#;

/// What the page promises beside its commands.
const RESULTS: &str = r#"
on desk
test "$(df -h --output=size ~/mnt/team | tail -n 1)" = ' 100G'
fails touch ~/mnt/team/by-root
on vault
test "$(< ~/backup/ministry/team/plan.txt)" = hello
sh -c "$(cut -d ' ' -f 7- ~/etc/cron.d/ministry)"
test "$(< ~/backup/ministry/team/plan.txt)" = $'hello\nstill here'
on node1
runuser -u nobody -- test -r ~/etc/prometheus/nodes.json
until [[ $(ministryctl status) == *'all is well'* ]]; do sleep 0.5; done
until [[ $(get 'http://127.0.0.1:9090/api/v1/query?query=sum(up)') == *'"3"'* ]]; do sleep 0.5; done
[[ $(get http://127.0.0.1:9090/api/v1/rules) == *MinistryNodeDown* ]]
[[ $(get http://127.0.0.2:7500/dashboards/overview) == *'<svg'* ]]
"#;

/// Returns the commands of the page, each after a change to the machine that runs it.
fn commands() -> String {
    let blocks = PAGE.split("```").skip(1).step_by(2);
    let blocks = blocks.map(|block| block.strip_prefix("sh\n# on ").expect("a machine"));
    let mut script = String::new();
    for step in blocks.flat_map(|block| block.split("# on ")) {
        let (machines, lines) = step.split_once('\n').expect("commands");
        let lines = PLACES.iter().fold(lines.to_owned(), |it, (page, test)| it.replace(page, test));
        for machine in machines.split(", ") {
            script += &format!("on {machine}\n{lines}");
        }
    }
    script
}

#[test]
fn the_tutorial_leads_to_a_team_directory_with_a_backup_and_monitoring() {
    sandbox::cover_system_folders();
    // SAFETY: no memory is involved; only this thread and its children get the new namespaces.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET | libc::CLONE_NEWUTS) }, 0);
    let top = sandbox::folder();
    // Nodes, mounts and Prometheus end with the process namespace, also after a failure.
    Program::script(&[MACHINES, &commands(), RESULTS].concat())
        .isolated()
        .dir(top.path())
        .env("bin", cluster::binaries())
        .env("deploy", ministry_tests::root().join("deploy"))
        .env("prometheus", cluster::tool("prometheus"))
        .within(3 * MINUTE)
        .ok();
}
