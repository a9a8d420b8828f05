//! Mounts of limited clients: their root, their ids, and what they cannot do.

use std::sync::atomic::Ordering;

use ministry_tests::{Cluster, Plan, Program, upheaval};

const SETUP: &str = r#"
cd "$full"; mkdir -m 1777 team; echo outside > outside
cd team; mkdir home; chown 100000:200000 home; mkdir -m 700 closed
echo secret > secret; chmod 600 secret; seq 100000 > public; touch -a -d 2001-01-01 public
"#;

const RULES: &str = r#"
user() { setpriv --reuid 5 --regid 6 --groups 7 "$@"; }
owner() { [ "$(stat -c %u:%g "$1")" = "$2" ]; }
team=$full/team
for mount in "$mapped" "$squashed" "$reader"; do
    cd "$mount"
    [ "$(ls)" = "$(ls "$team")" ]
    fails_with denied cat secret
    fails_with denied ls closed
done

cd "$reader"
seq 100000 | cmp - public
[ "$(stat -c %x "$team/public" | cut -c-4)" = 2001 ]
flock --shared public true
fails_with Read-only touch new
# The mount option is not what stops it.
mount -i -o remount,rw "$reader"
fails_with Read-only touch new
fails_with Read-only tee -a public < /dev/null

cd "$squashed"
seq 9000 > anonymous; owner "$team/anonymous" 65534:65534
user touch named; owner "$team/named" 5:6
fails_with permitted chown 0 anonymous
fails_with permitted rm -f named
fails_with permitted mknod node c 1 3
install -m 666 /dev/null "$team/open"; exec 3>> open; echo allowed >&3
chmod 644 "$team/open"
fails_with denied bash -c 'echo late >&3'
exec 3>&-; [ "$(cat open)" = allowed ]; rm "$team/open"

cd "$mapped"
owner home 0:0; owner secret 65534:65534
fails_with permitted chown 0 secret
cd home
seq 9000 > file; chmod 600 file; chown 8:9 file
owner file 8:9; owner "$team/home/file" 100008:200009
echo more >> file
fails_with Invalid chown 1000 file
fails_with Invalid setfacl -m u:1000:r file
fails_with denied user cat file
setfacl -m g:7:r,u:3:w file
[ "$(user tail -1 file)" = more ]
[ "$(getfacl -cn file | grep ':[0-9]' | xargs)" = 'user:3:-w- group:7:r--' ]
[ "$(getfacl -cn "$team/home/file" | grep ':[0-9]' | xargs)" = 'user:100003:-w- group:200007:r--' ]
fails_with denied cat "$reader/home/file"
setfacl -m u:42:r "$team/home/file"
cmp file "$reader/home/file"
rm file "$team/anonymous" "$team/named"
"#;

const WORK: &str = r#"
cd "$mapped/home"; mkdir new
for lines in 10 3000 60000; do seq $lines > new/$lines; done
chown -R 5:6 new; name=$(mktemp -u XXXXXXXX); mv new "$name"
seq 60000 | cmp - "$reader/home/$name/60000"
fails_with denied cat "$squashed/secret"
sleep 0.5
"#;

const RESULT: &str = r#"
cd "$full/team/home"
[ "$(find . -mindepth 1 -printf '%U:%G\n' | sort -u)" = 100005:200006 ]
for file in */*; do seq "${file#*/}" | cmp - "$file"; done
find . -type f | wc -l
"#;

#[test]
fn limited_mounts_keep_their_limits_through_failovers_and_migrations() {
    ministry_tests::needs::root();
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let mut mounts = vec![("full", cluster.mount(0).to_owned())];
    Program::script(SETUP).env("full", cluster.mount(0)).ok();
    for (name, flags) in [
        ("mapped", "--path /team --map-uids 0:100000:1000 --map-gids 0:200000:1000"),
        ("squashed", "--path /team --root-squash"),
        ("reader", "--path /team --read-only --all-squash 42:42"),
    ] {
        let number = cluster.add_limited_mount(&Vec::from_iter(flags.split(' ')));
        mounts.push((name, cluster.mount(number).to_owned()));
    }
    let run = |script| {
        mounts
            .iter()
            .fold(Program::script(script), |program, (name, path)| program.env(name, path))
            .ok()
    };
    run(RULES);
    let rounds = upheaval::beside(&mut cluster, "/team", |is_over| {
        let mut rounds = 0;
        while !is_over.load(Ordering::Relaxed) {
            run(WORK);
            rounds += 1;
        }
        rounds
    });
    assert_eq!(run(RESULT).trim(), (3 * rounds).to_string());
    run(RULES);
}
