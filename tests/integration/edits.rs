//! Private copies: `ministryctl edit` and `Client::open_session`.

use std::fs;

use ministry_client::{Caller, InodeId, Published};
use ministry_tests::library::connect;
use ministry_tests::{Cluster, Plan};

use crate::story::story;

const EDITS: &str = r#"
    echo old > m/f; chown 7:8 m/f; setfacl -m u:9:r m/f; before=$(getfacl -n m/f)
    begin() {
        ministryctl edit m/f -- bash -c 'echo $0 >> "$1"; touch $0.runs; until [ -e $0.go ]; do sleep 0.05; done' $1 2> $1.said &
        soon [ -e $1.runs ]
    }
    begin one; one=$!; begin two; two=$!; begin killed
    kill -9 $!; touch killed.go; is "$(< m/f)" old
    touch one.go; wait $one; touch two.go; exits 6 wait $two
    is "$(xargs < m/f)" 'old one'; is "$(xargs < "$(sed 's/.* kept in //' two.said)")" 'old two'
    fails_with 'is kept in' ministryctl edit :/f -- sh -c 'echo bad > "$MINISTRY_FILE"; false'
    fails_with 'no longer exists' ministryctl edit :/f -- rm
    fails_with 'cannot run' ministryctl edit :/f -- ./missing
    says '"unchanged"' ministryctl --json edit :/f -- cat
    is "$(xargs < m/f) $(ls -A m/)" 'old one f'; is "$(getfacl -n m/f)" "$before"
    ministryctl edit :/new -- cp m/f {}; cmp m/f m/new
    echo x > m/f-wal; fails_with 'its -wal file' ministryctl edit :/f -- true; rm m/f-wal
    for n in {1..20}; do flock m/f true; done; exec 3< m/f; flock 3
    fails_with 'has locked it' ministryctl edit :/f -- true; flock -u 3; ministryctl edit :/f -- true; exec 3<&-
    mkdir m/d; fails_with 'no regular file' ministryctl edit m/d -- true
"#;

#[test]
fn of_two_private_copies_one_is_published_and_the_other_is_kept() {
    ministry_tests::needs::root();
    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    story(&cluster, EDITS).ok();
    let (mount, old) = (cluster.mount(0), vec![b'.'; 100_000]);
    fs::write(mount.join("a.txt"), &old).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = connect(&cluster, "library").await;
        let begin = async |text: &'static str| {
            let session =
                client.open_session(&Caller::root(), InodeId::ROOT, b"a.txt").await.unwrap();
            client.write(session.file(), 0, text.into()).await.unwrap();
            session
        };
        let (one, two, _dropped) = (begin("one").await, begin("2").await, begin("three").await);
        assert!(fs::read(mount.join("a.txt")).unwrap() == old);
        assert_eq!(one.publish().await, Ok(Published::Replaced));
        assert_eq!(client.read(two.file(), 0, 3).await.unwrap(), "2..");
        let Ok(Published::Conflict(kept)) = two.publish().await else { panic!("no conflict") };
        for (name, start) in [("a.txt", b"one"), (str::from_utf8(&kept).unwrap(), b"2..")] {
            assert!(fs::read(mount.join(name)).unwrap() == [start, &old[3..]].concat(), "{name}");
        }
        assert_eq!(fs::read_dir(mount).unwrap().count(), 5);
        story(&cluster, "chmod 777 m/; chmod 600 m/f; setfacl -m u:9:rw,g::- m/f").ok();
        let colleague = Caller { uid: 9, gid: 8, groups: Vec::new() };
        let session = client.open_session(&colleague, InodeId::ROOT, b"f").await.unwrap();
        assert_eq!(session.publish().await, Ok(Published::Replaced));
        story(&cluster, "cd m; says 9 stat -c %u f; as 7 cat f; fails as 8 cat f").ok();
        client.shutdown().await.ok();
    });
}
