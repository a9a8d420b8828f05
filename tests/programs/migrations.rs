//! Programs work on while their directory is split off and merged again.

use ministry_tests::migrator::Migrator;
use ministry_tests::{Cluster, Program};

use crate::postgres_server::Server;
use crate::{MINUTE, builds, postgres};

/// The scripts verify their own results. `ROUND` counts the runs of each, from 1.
const GIT: &str = r#"
    [[ -d clone ]] || git clone -q --no-local "$ORIGIN" clone
    cd clone
    mkdir -p "new/$ROUND"; seq "${ROUND}000" | tee "new/$ROUND/file" >last
    git add -A
    git -c user.name=Tester -c user.email=tester@example.org commit -q -m "$ROUND"
    git checkout -q origin/side; git checkout -q main
    ((ROUND % 3)) || git gc -q --prune=now
    git fsck --full --strict
    test -z "$(git status --porcelain)"
    test "$(git rev-list --count origin/main..main)" = "$ROUND""#;
/// `make` must see that the header is newer than the objects, and then that nothing is left to do.
const MAKE: &str = r#"
    mkdir -p project/{src,build}; cd project
    if ((ROUND == 1)); then
        for part in a b c d; do echo "int $part = ROUND;" >src/$part.c; done
        echo 'extern int a, b, c, d; int main(void) { printf("%d", a + b + c + d); }' >src/main.c
        echo 'sum: $(patsubst src/%.c,build/%.o,$(wildcard src/*.c)); cc -o $@ $^' >Makefile
        echo 'build/%.o: src/%.c round.h; cc -include round.h -c -o $@ $<' >>Makefile
    fi
    printf '#include <stdio.h>\n#define ROUND %d\n' "$ROUND" >round.h
    make -s -j4
    test "$(./sum)" = $((4 * ROUND))
    make -q"#;
/// The two databases take turns with a rest, in which they can move.
const SQLITE: &str = r#"
    for mode in delete wal; do
        sql() { sqlite3 -bail -cmd '.timeout 240000' $mode.db "$@"; }
        add() { for _ in 1 2 3; do sql 'INSERT INTO t VALUES(randomblob(3000))'; done; }
        ((ROUND > 1)) || sql "PRAGMA journal_mode=$mode; CREATE TABLE t(v); CREATE INDEX i ON t(v)"
        add & add; wait $!
        test "$(sql 'PRAGMA integrity_check')" = ok
        test "$(sql 'SELECT count(*) FROM t')" = $((6 * ROUND))
        sleep 1
    done"#;

#[test]
fn git_make_sqlite_and_postgres_see_no_error_in_splits_and_merges() {
    let mut cluster = Cluster::start();
    let (origin, top) = (cluster.scratch().join("origin"), cluster.mount(0).join("work"));
    [&origin, &top].into_iter().for_each(|folder| std::fs::create_dir(folder).unwrap());
    builds::history(&origin, 20);
    let mut server = Server::for_pgbench(&top.join("postgres"), &cluster.scratch());
    let run = |script, round: u64| {
        let program = Program::script(script).dir(&top).within(5 * MINUTE);
        program.env("ORIGIN", &origin).env("ROUND", round.to_string()).ok();
    };

    let migrator = Migrator::start(&cluster, &["work"], 256);
    let (mut scripts, mut transfers) = ([(GIT, 0), (MAKE, 0), (SQLITE, 0)], 0);
    std::thread::scope(|scope| {
        for (script, rounds) in &mut scripts {
            scope.spawn(|| {
                migrator.repeat(|| {
                    *rounds += 1;
                    run(*script, *rounds);
                });
            });
        }
        migrator.repeat(|| transfers += postgres::transfer(&server, 3));
    });
    println!("{transfers} transfers; runs of git, make and SQLite: {:?}", scripts.map(|one| one.1));
    server.stop();
    migrator.finish();
    assert_eq!(cluster.ministries(), [1]);

    scripts.into_iter().for_each(|(script, rounds)| run(script, rounds + 1));
    server.start();
    assert_eq!(postgres::balance(&server), transfers);
    postgres::whole(&mut server);
    cluster.assert_all_run();
}
