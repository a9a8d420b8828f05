//! Commands act on the place that a path means, through whatever mount it leads.

use std::time::Duration;

use ministry_tests::{Cluster, Plan, Program, cluster::binaries};

use crate::text;

/// Runs a script in the scratch folder. `$A` is the first mount, and `ministryctl` has the operator's credentials.
fn shell(cluster: &Cluster, script: &str) -> Program {
    let path = format!("{}:{}", text(&binaries()), std::env::var("PATH").unwrap());
    let script = Program::script(script).dir(&cluster.scratch()).within(Duration::from_secs(120));
    script
        .env("PATH", path)
        .env("MINISTRY_ADMIN", cluster.top().join("admin"))
        .env("A", cluster.mount(0))
}

const THROUGH_MOUNTS: &str = r#"
names() { ministryctl trash list --json "$@" | grep '"names"' | tr -dc 0-9; }
mkdir bound; mount --bind "$A/team" bound; trap 'umount "$PWD/bound"' EXIT
ln -s "$A" link
for path in "$TEAM" bound link/team :/team "$A/current/.." :/current/; do
    if [ "$path" = :/current/ ]; then place=/team/real; else place=/team; fi
    ministryctl du --json "$path" | grep -q "\"path\": \"$place\""
done
ministryctl where "$TEAM/real" | grep -q /team/real
ministryctl invite --client --path bound 2>&1 >/dev/null | grep -qx 'the client gets /team'
ministryctl quota set bound --files 1000 | grep -q /team

rm "$A/outside" "$A/current/f" "$A/team/g"
fails_with 'another cluster' ministryctl trash purge "$OTHER"
fails_with 'another cluster' ministryctl rm "$OTHER/team"
fails_with 'depends on the machine' ministryctl du :/absolute/sub
ministryctl trash restore link/current/f
(cd "$A/team/real"; rm f; ministryctl trash restore ../real/f)
rm "$A/current/f"
ministryctl trash purge "$TEAM" --dry-run | grep -q '^would purge 2 names, .* /team$'
ministryctl trash purge "$TEAM" --older-than 1h | grep -q '^purged 0 names'
[ "$(names /)" = 3 ]
ministryctl trash purge "$TEAM" --limit 1 | grep -q 'all selected names were purged'
[ "$(names /)" = 1 ]

ministryctl rm bound/real --dry-run | grep -q '^would remove /team/real'
ministryctl rm "$TEAM/real" | grep -q '^removed /team/real'
[ -d "$A/real" ]
"#;

#[test]
fn commands_act_on_the_place_that_a_mount_shows() {
    let [mut cluster, other] =
        [(); 2].map(|()| Cluster::with(Plan { nodes: 3, ..Plan::default() }));
    let make = r#"cd "$A"; mkdir -p team/real real; touch outside team/g team/real/f
        ln -s team/real current; ln -s /etc absolute; ministryctl trash set / --keep 1d"#;
    [&cluster, &other].into_iter().for_each(|cluster| drop(shell(cluster, make).ok()));
    let team = cluster.add_limited_mount(&["--path", "/team"]);
    shell(&cluster, THROUGH_MOUNTS)
        .env("TEAM", cluster.mount(team))
        .env("OTHER", other.mount(0))
        .ok();
}

const RESTORES: &str = r#"
rows() { python3 -c 'import sqlite3, sys
db = sqlite3.connect(sys.argv[1])
db.execute("create table if not exists t (x)")
for row in sys.argv[2:]:
    db.execute("insert into t values (?)", [row]); db.commit()
print(db.execute("select count(*) from t").fetchone()[0])' "$@"; }
mkdir -p "$A/team"/{slow,quick,live,m/s}; ministryctl trash set /team --keep 1d; cd "$A/team"
mkdir crashed; echo > crashed/db; echo > crashed/db-wal
rows slow/db 1 2; touch slow/lock; rm slow/lock; sleep 2.5; rm -r slow
rm -r crashed; ministryctl trash restore crashed/db
fails ministryctl trash restore crashed; ministryctl trash restore crashed/db-wal
rows quick/db 1 2; rm -r quick
rows live/db 1 2
ministryctl trash restore /team --since 10m | grep -q 'stay in the trash'
for name in slow quick live; do [ "$(ls $name)" = db ]; [ "$(rows $name/db)" = 2 ]; done
ministryctl trash restore slow/lock

commit() { git -C repo -c user.name=a -c user.email=a@localhost commit -q "$@"; }
git init -q repo; touch repo/f; git -C repo add f; commit -m 1
ministryctl trash restore repo --since 10m; commit --allow-empty -m 2

mkdir -p tight/links; ministryctl quota set tight --bytes 1M
head -c 600K /dev/zero > tight/links/a; ln tight/links/a tight/links/b; rm -r tight/links
ministryctl trash restore tight/links --all; [ tight/links/a -ef tight/links/b ]

touch m/s/f; rm -r m; mkdir -p m/s
ministryctl trash restore m/s/f; [ -e m/s/f ]
rm -r m; mkdir m; rmdir m
ministryctl trash restore m | grep -q 'in the trash'

user() { setpriv --reuid 5 --regid 6 --clear-groups "$@"; }
install -d -o 5 -g 6 -m 700 own; user touch own/f; user rm own/f
# The user may not reach the folder of the programs.
cp "$(command -v ministryctl)" "$OLDPWD/ctl"; cp -r "$IDENTITY" "$OLDPWD/identity"; chown -R 5 "$OLDPWD/identity"
user "$OLDPWD/ctl" trash restore "$A/team/own/f" --identity "$OLDPWD/identity"; [ -e own/f ]
"#;

#[test]
fn a_restore_gives_a_tree_as_it_was_when_its_removal_began() {
    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    shell(&cluster, r#"mkdir "$A/team""#).ok();
    let identity = cluster.new_client_with("user", &["--path", "/team", "--root-squash"]);
    shell(&cluster, RESTORES).env("IDENTITY", identity).ok();
}

#[test]
fn a_mirror_follows_the_path_of_its_source() {
    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let script = r#"
        mkdir "$A"/{site,new}; echo old | tee "$A"/site/{a,b}; echo new > "$A/new/a"
        ministryctl mirror :/site copy --follow & trap "kill $!" EXIT
        until [ -e copy/b ]; do sleep 0.1; done
        mv "$A/site" "$A/old"; mv "$A/new" "$A/site"; rm "$A"/old/*
        while [ -e copy/b ]; do sleep 0.1; done
        [ "$(cat copy/a)" = new ]"#;
    shell(&cluster, script).ok();
}

#[test]
fn the_lines_under_share_it_in_the_readme_work() {
    let readme = include_str!("../../README.md");
    let table = readme.split("## Share it").nth(1).unwrap().split("\n## ").next().unwrap();
    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let mut script = String::from(
        r#"mkdir -p "$A/team/inbox" backup; touch "$A"/team/{file,report.odt}
        for program in import scheduler; do printf '#!/bin/sh\ntouch %s.ran\n' $program > $program; chmod +x $program; done
        in_background() { "${@:2}" & until eval "$1"; do kill -0 $!; sleep 0.1; done; kill $!; wait $! || true; }
        "#,
    );
    for line in table.split('`').skip(1).step_by(2).filter(|line| *line != "rm -r") {
        let line = line.replace("/mnt/ministry", "\"$A\"").replace("/backup", "./backup");
        script += &match line.split(' ').take(3).collect::<Vec<_>>()[1..] {
            ["watch", _] => format!(
                "in_background 'touch \"$A/team/inbox/$RANDOM\"; [ -e import.ran ]' {line}\n"
            ),
            ["mirror", _] => format!("in_background '[ -e backup/team/file ]' {line}\n"),
            ["audit", _] => format!("in_background 'grep -s checkpoint team.audit' {line}\n"),
            ["trash", "restore"] => format!("rm \"$A/team/file\"; {line}\n"),
            _ => format!("{line}\n"),
        };
    }
    shell(&cluster, &(script + "ls import.ran scheduler.ran backup/team/file paper/file")).ok();
}
