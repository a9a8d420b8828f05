//! Runs the commands of `docs/tutorial.md` in their order, and then restores its backup into a new cluster.
//!
//! Each machine is a folder and a host name, and all share the loopback device of a new network
//! namespace. `tests/install/debian` tests the package and systemd, which are replaced here.

use ministry_tests::{Program, cluster, sandbox};

use crate::MINUTE;

const PAGE: &str = include_str!("../../docs/tutorial.md");
const BACKUP_PAGE: &str = include_str!("../../docs/operations/backup.md");

/// What the page says, and what the test takes for it. `$HOME` is the folder of the machine.
const PLACES: [(&str, &str); 9] = [
    ("10.0.0.", "127.0.0."),
    ("TOKEN", "$(next_token)"),
    ("/usr/share/doc/ministry/examples", "$deploy/prometheus"),
    ("/etc/ministry", "$HOME/.config/ministry"),
    ("/etc/", "$HOME/etc/"),
    ("/var/lib/", "$HOME/var/lib/"),
    (" /mnt", " $HOME/mnt"),
    ("/srv/", "$HOME/srv/"),
    ("runuser", "runuser --preserve-environment"),
];

/// `systemctl` runs the command of the real unit, and returns when that is ready.
const MACHINES: &str = r#"
unset XDG_STATE_HOME XDG_CONFIG_HOME MINISTRY_ADMIN MINISTRY_IDENTITY
top=$PWD PATH=$bin:$deploy/backup:$PATH
chmod 755 "$top"
ip link set lo up
on() { export HOME=$top/$1; mkdir -p ~/{etc,var/lib/ministry}; hostname "$1"; }
next_token() { head -n 1 "$top/tokens"; sed -i 1d "$top/tokens"; }
get() { python3 -c 'import sys, urllib.request as r; print(r.build_opener(r.ProxyHandler({})).open(sys.argv[1]).read())' "$1"; }
ministryctl() {
    if [[ $1 == invite ]]; then command ministryctl "$@" >> "$top/tokens"; else command ministryctl "$@"; fi
}
apt() {
    case "$*" in
        'install ./ministry_*.deb' | 'install restic') ;;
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
            export OPTIONS=rw $(< ~/.config/ministry/mount-"$name")
            start "$(command_of ministry-mount@ "$place")" "mountpoint -q $place" ;;
        'start ministry-backup')
            env $(< ~/.config/ministry/backup) STATE_DIRECTORY=~/state $(command_of ministry-backup) > ~/backup.log ;;
        'enable --now ministry-backup.timer') test -e "$deploy/systemd/$3" ;;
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
export $(< ~/.config/ministry/backup)
test "$(restic dump latest /ministry/team/plan.txt)" = hello
on node1
runuser -u nobody -- test -r ~/etc/prometheus/nodes.json
until [[ $(ministryctl status) == *'all is well'* ]]; do sleep 0.5; done
until [[ $(get 'http://127.0.0.1:9090/api/v1/query?query=sum(up)') == *'"3"'* ]]; do sleep 0.5; done
[[ $(get http://127.0.0.1:9090/api/v1/rules) == *MinistryNodeDown* ]]
[[ $(get http://127.0.0.2:7500/dashboards/overview) == *'<svg'* ]]
"#;

/// Backs up beside a busy database, removes everything, backs up again, and destroys the cluster.
const DISASTER: &str = r#"
settings() { ministryctl settings export | grep -v '^client'; }
on node1
files=~/mnt/ministry
seq 300000 > $files/team/large; ln $files/team/{large,link}; ln -s nowhere $files/$'odd\e\xff'; mkfifo $files/fifo
setfacl -m u:9:r,g::- $files/team/large; setfacl -dm u:9:rx $files/team; setfattr -n user.colour -v red $files/team/large
chown 7:8 $files; ministryctl snapshot schedule $files/team --every 365d --keep 3
on vault
systemctl start ministry-backup; systemctl start ministry-backup
grep -E 'Files: +0 new, +0 changed, +[1-9]' ~/backup.log
mkdir $files/db; sqlite3 $files/db/db 'pragma journal_mode = wal; create table rows (number)'
python3 -u - $files/db/db > "$top/committed" <<'PYTHON' &
import itertools, sqlite3, sys, time
database = sqlite3.connect(sys.argv[1], isolation_level=None)
for number in itertools.count(1):
    database.execute("insert into rows values (?)", (number,))
    print(number)
    # Sleep: this paces the load.
    time.sleep(0.01)
PYTHON
writer=$!
until test -s "$top/committed"; do sleep 0.1; done
cp -a $files "$top/before"; committed=$(wc -l < "$top/committed"); wanted=$(settings)
systemctl start ministry-backup
first=$(sed -n 's/^snapshot \(.*\) saved/\1/p' ~/backup.log)
kill $writer; wait $writer || true
rm -r $files/*; systemctl start ministry-backup
[[ $(ministryctl backup list) == *current* && $(ministryctl snapshot list) != *backup-* ]]
# With the code 3, restic says that it has stored a state without some files.
mkdir ~/failing; printf '#!/bin/sh\n%s "$@" || exit 3\n[ "$1" != backup ] || exit 3\n' "$(command -v restic)" > ~/failing/restic
chmod +x ~/failing/restic; complete=$(restic snapshots --json --tag ministry)
if PATH=~/failing:$PATH systemctl start ministry-backup; then false; fi
[[ $(restic snapshots --json --tag ministry) == "$complete" && $(restic snapshots --json) == *incomplete* ]]
on desk; ministryctl umount ~/mnt/team
on node1; ministryctl umount $files
for node in node{1..3}; do on $node; systemctl stop ministryd; rm -rf ~/{var,.config}; done
"#;

const RESTORED: &str = r#"
test -z "$(rsync -aHAXcni -@-1 --delete --exclude /db "$top/before/" $files/)"
test "$(sqlite3 $files/db/db "pragma integrity_check; select count(*) = max(number) and count(*) >= $committed from rows" | xargs)" = 'ok 1'
count=0; ministryctl settings apply settings.toml | grep '^ministryctl invite' | bash | while read -r token; do
    ministryctl client join "$token" --identity "$top/client-$((++count))"
done
test "$(settings | sort)" = "$(sort <<< "$wanted")"
"#;

/// Returns the sections of a page from one heading to another.
fn between<'a>(page: &'a str, first: &str, end: &str) -> &'a str {
    &page[page.find(first).expect(first)..page.find(end).expect(end)]
}

/// Returns the commands of a text, each after a change to the machine that runs it.
fn commands(text: &str) -> String {
    let blocks = text.split("```").skip(1).step_by(2);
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
fn the_tutorial_leads_to_a_team_directory_with_monitoring_and_a_backup_that_brings_it_back() {
    sandbox::cover_system_folders();
    // SAFETY: no memory is involved; only this thread and its children get the new namespaces.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET | libc::CLONE_NEWUTS) }, 0);
    let top = sandbox::folder();
    // Nodes, mounts and Prometheus end with the process namespace, also after a failure.
    let new_cluster = commands(between(PAGE, "## 2.", "## 4."));
    let restore =
        commands(between(BACKUP_PAGE, "## Restore everything", "### What does not return"));
    let restore = restore.replace("BACKUP", "$first").replace("export RESTIC", ": ");
    Program::script(
        &[MACHINES, &commands(PAGE), RESULTS, DISASTER, &new_cluster, &restore, RESTORED].concat(),
    )
    .isolated()
    .dir(top.path())
    .env("bin", cluster::binaries())
    .env("deploy", ministry_tests::root().join("deploy"))
    .env("prometheus", cluster::tool("prometheus"))
    .within(5 * MINUTE)
    .ok();
}
