//! Cold data in a bucket of a real S3 server.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use ministry_tests::bucket::{BUCKET, Bucket, ENDPOINT};
use ministry_tests::sizes::size;
use ministry_tests::tiers::{PATIENCE, QUICK, SEGMENT, cool_all, create_cloud, status, tier};
use ministry_tests::{Cluster, Plan, Program, tree, wait};

use crate::{errno, exerciser};

const PLAN: fn() -> Plan = || Plan { nodes: 3, ..Plan::default() };

/// Defines `await_blocked`, which waits until all other threads are blocked in a call, and not on a lock of Python.
const AWAIT_BLOCKED: &str = r#"
import pathlib, threading, time
def await_blocked():
    for thread in set(threading.enumerate()) - {threading.current_thread()}:
        wchan = pathlib.Path(f"/proc/{thread.native_id}/wchan")
        while (function := wchan.read_text()) == "0" or "futex" in function:
            time.sleep(0.01)  # Sleep: the interval of a poll.
"#;

/// Returns Python with a script that can call `await_blocked`.
fn python(script: &str) -> Program {
    Program::new("python3").args(["-c", &format!("{AWAIT_BLOCKED}{script}")])
}

fn start() -> (Bucket, Cluster) {
    let bucket = Bucket::start();
    let cluster = bucket.cluster(PLAN());
    create_cloud(&cluster, &bucket);
    (bucket, cluster)
}

/// Returns the bytes that the replicas take.
pub fn hot_bytes(cluster: &Cluster) -> u64 {
    let data =
        cluster.objects().into_iter().filter(|of| of.extension().is_some_and(|of| of == "data"));
    data.filter_map(|path| path.metadata().ok()).map(|of| of.blocks() * 512).sum()
}

/// Writes files of one segment each, named by their numbers.
fn write_files(top: &Path, count: u64) -> Vec<Vec<u8>> {
    let write = |number: u64| {
        let bytes = tree::bytes(number, SEGMENT);
        fs::write(top.join(number.to_string()), &bytes).unwrap();
        File::open(top.join(number.to_string())).unwrap().sync_all().unwrap();
        bytes
    };
    (0..count).map(write).collect()
}

fn uncached(cluster: &mut Cluster) -> std::path::PathBuf {
    let number = cluster.add_mount_with("cache=none");
    cluster.mount(number).to_owned()
}

/// No timeout ends the waits on this mount.
fn hard(cluster: &mut Cluster) -> std::path::PathBuf {
    let number = cluster.add_mount_with("hard");
    cluster.mount(number).to_owned()
}

#[test]
fn files_go_to_a_bucket_and_back_and_programs_see_no_change() {
    let (bucket, mut cluster) = start();
    let (top, reader) = (cluster.mount(0).to_owned(), uncached(&mut cluster));
    fs::create_dir(top.join("kept")).unwrap();
    tier(&cluster, "set :/kept hot").ok();
    let text = b"a sentence that the bucket must not see. ".repeat(40_000);
    for name in ["text", "kept/text"] {
        fs::write(top.join(name), &text).unwrap();
    }
    let sparse = File::create_new(top.join("sparse")).unwrap();
    sparse.write_all_at(&tree::bytes(1, 300_000), 70 << 20).unwrap();
    drop(sparse);
    cluster.ctl(&["sync"]).arg(&top).ok();
    let look = || {
        let stat = Program::script("stat -c '%n %s %b %y %z' text sparse").dir(&reader).ok();
        (stat, tree::read(&reader))
    };
    let (before, hot) = (look(), hot_bytes(&cluster));
    cool_all(&cluster, "cloud");
    assert!(look() == before);
    assert!(hot_bytes(&cluster) < hot / 2, "{} of {hot}", hot_bytes(&cluster));
    let cold = |path: &str| cluster.json(&["where", path])["cold_bytes"]["cloud"].as_u64();
    assert_eq!(
        [":/text", ":/kept/text"].map(cold),
        [Some(text.len().next_multiple_of(4096) as u64), None]
    );
    for key in bucket.list("/pieces/") {
        assert!(
            key.starts_with("a/b/") && !bucket.get(&key).windows(8).any(|of| of == b"sentence")
        );
    }
    let all = status(&cluster)["cold_bytes"].as_u64().unwrap();
    assert_eq!(cluster.json(&["status"])["contents"]["cold_bytes"], all);
    assert!(cluster.page(0, "/").contains("<h2>Tiers</h2>"));
    let gauge = r#"ministry_president_tier_bytes{tier="cloud",state="cold"}"#;
    wait::until_true(PATIENCE, "the metric", || {
        cluster.page(cluster.president(), "/metrics").contains(&format!("{gauge} {all}\n"))
    });
    assert!(tier(&cluster, "remove cloud").fails().err.contains("uses the tier"));

    let settings = cluster.scratch().join("settings.toml");
    fs::write(&settings, cluster.ctl(&["settings", "export"]).ok()).unwrap();
    tier(&cluster, "set :/ hot --wait").ok();
    assert!(look() == before && hot_bytes(&cluster) >= hot);
    wait::until_true(PATIENCE, "the tier is empty", || {
        tier(&cluster, "remove cloud").run().status.success()
    });
    assert_eq!(bucket.list("/pieces/"), [""; 0]);

    cluster.ctl(&["settings", "apply"]).arg(&settings).ok();
    assert_eq!(cluster.ctl(&["settings", "export"]).ok(), fs::read_to_string(&settings).unwrap());
    tier(&cluster, "apply :/ --wait").ok();
    // This tier has segments of the usual size.
    assert_eq!([":/text", ":/sparse"].map(cold).map(|of| of.is_some()), [true, false]);
    assert!(look() == before);
}

#[test]
fn a_bucket_that_does_not_work_is_refused_with_its_cause_and_without_its_keys() {
    let bucket = Bucket::start();
    let cluster = bucket.cluster(Plan { settings: &[("log", "'debug'")], ..PLAN() });
    bucket.grant("owner", "owner");
    bucket.grant("reader", "reader");
    bucket.grant("stranger", "stranger");
    fs::write(
        bucket.keys().join("wrong"),
        "AWS_ACCESS_KEY_ID=owner-id\nAWS_SECRET_ACCESS_KEY=other-secret",
    )
    .unwrap();
    fs::write(bucket.keys().join("half"), "AWS_ACCESS_KEY_ID=owner-id").unwrap();
    let place = format!("--bucket s3://{BUCKET} --endpoint {ENDPOINT}");
    let mut said = String::new();
    for (words, cause) in [
        (format!("create absent {place}"), "keys/absent cannot be used: No such file"),
        (format!("create half {place}"), "lacks the line AWS_SECRET_ACCESS_KEY"),
        (format!("create wrong {place}"), "the server refuses the keys"),
        (format!("create stranger {place}"), "the server refuses the keys"),
        (format!("create reader {place}"), "cannot write to it: the keys lack the right"),
        (
            format!("create owner --bucket s3://none --endpoint {ENDPOINT}"),
            "the bucket does not exist",
        ),
        (
            format!("create owner --bucket s3://{BUCKET} --endpoint http://127.0.0.1:9"),
            "Connection refused",
        ),
        (
            format!("create owner --bucket s3://{BUCKET} --endpoint http://127.0.0.1:99999"),
            "no URL",
        ),
        (
            format!(
                "create owner --bucket s3://{BUCKET} --endpoint http://a:owner-secret@127.0.0.1"
            ),
            "without keys",
        ),
        (format!("create ../owner {place}"), "letters, digits"),
        ("create archive --code 4+2".to_owned(), "needs 6 storage nodes"),
        ("set :/ owner".to_owned(), "no tier has the name"),
        ("set :/ hot".to_owned(), "there is no tier"),
    ] {
        let ended = tier(&cluster, &words).fails();
        assert!(ended.err.contains(cause), "{words}: {ended}");
        said += &ended.err;
    }
    assert!(status(&cluster).is_null() && bucket.list("").is_empty());

    create_cloud(&cluster, &bucket);
    bucket.grant("cloud", "stranger");
    wait::until_true(PATIENCE, "doctor names the keys", || {
        cluster.ctl(&["doctor"]).ok().contains("3 nodes cannot use the tier cloud")
    });
    for words in ["doctor", "events", "tier status", "--json tier status", "settings export"] {
        said += &cluster.ctl(&[]).args(words.split(' ')).ok();
    }
    said.extend((0..3).flat_map(|node| {
        [cluster.log_of(node), cluster.page(node, "/"), cluster.page(node, "/metrics")]
    }));
    for key in ["-secret", "owner-id", "stranger-id"] {
        assert!(!said.contains(key), "{key}");
    }
    bucket.grant("cloud", "owner");
    wait::until_true(PATIENCE, "new keys need no restart", || {
        status(&cluster)["failures"] == serde_json::json!({})
    });
}

#[test]
fn a_missing_swapped_or_damaged_piece_gives_an_error_and_is_named() {
    let (bucket, mut cluster) = start();
    let (top, reader) = (cluster.mount(0).to_owned(), uncached(&mut cluster));
    let files = write_files(&top, 6);
    cool_all(&cluster, "cloud");
    tier(&cluster, "check cloud --read").ok();
    let keys = bucket.list("/pieces/");
    let mut pieces = Vec::from_iter(keys.iter().map(|key| bucket.get(key)));
    pieces.swap(0, 1);
    pieces[2][1000] ^= 1;
    pieces[3].truncate(100);
    (0..4).for_each(|at| bucket.set(&keys[at], Some(&pieces[at])));
    bucket.set(&keys[4], None);
    let lost = |flags: &str| {
        let ended = tier(&cluster, &format!("check cloud{flags}")).fails();
        Vec::from_iter(ended.out.lines().map(|path| path[1..].parse::<usize>().unwrap()))
    };
    assert_eq!(lost("").len(), 2);
    let lost = lost(" --read");
    assert_eq!(lost.len(), 5);
    for (number, bytes) in files.iter().enumerate() {
        let read = fs::read(reader.join(number.to_string()));
        match lost.contains(&number) {
            true => assert_eq!(errno(read.map(drop)), libc::EIO),
            false => assert!(read.unwrap() == *bytes),
        }
    }
    assert!(cluster.ctl(&["doctor"]).ok().contains("in the tier cloud cannot be read"));
    lost.iter().for_each(|number| fs::write(top.join(number.to_string()), "restored").unwrap());
    wait::until_true(PATIENCE, "nothing is unreadable", || {
        status(&cluster)["unreadable_bytes"] == 0
    });
}

#[test]
fn waiting_for_another_tier_ends_when_all_is_there() {
    let (bucket, cluster) = start();
    bucket.grant("other", "owner");
    tier(&cluster, &format!("create other --bucket s3://{BUCKET} --endpoint {ENDPOINT} {QUICK}"))
        .ok();
    write_files(cluster.mount(0), 3);
    for name in ["cloud", "other", "cloud", "other"] {
        cool_all(&cluster, name);
        assert_eq!(
            cluster.json(&["where", ":/2"])["cold_bytes"],
            serde_json::json!({ name: SEGMENT })
        );
    }
}

#[test]
fn a_tier_that_fails_keeps_no_other_from_cooling() {
    let (bucket, cluster) = start();
    bucket.grant("other", "owner");
    tier(
        &cluster,
        &format!(
            "create other --bucket s3://{BUCKET} --endpoint {ENDPOINT} --test-segment-bytes 262144"
        ),
    )
    .ok();
    let top = cluster.mount(0);
    fs::create_dir(top.join("failing")).unwrap();
    tier(&cluster, "set :/failing other --after 0s --wait").ok();
    bucket.grant("other", "reader");
    // Sleep: the nodes read the file with the keys again after a second.
    std::thread::sleep(Duration::from_millis(1500));
    write_files(&top.join("failing"), 12);
    write_files(top, 1);
    tier(&cluster, "set :/ cloud --after 0s").ok();
    wait::until_true(PATIENCE, "the last file cools", || status(&cluster)["cold_bytes"] == SEGMENT);
    bucket.grant("other", "owner");
    tier(&cluster, "apply :/failing --wait").ok();
}

#[test]
fn a_policy_brings_back_only_what_fits_and_can_be_taken_back() {
    let bucket = Bucket::start();
    let cluster = bucket.cluster(Plan { disk_bytes: Some(1 << 30), ..PLAN() });
    create_cloud(&cluster, &bucket);
    write_files(cluster.mount(0), 12);
    cool_all(&cluster, "cloud");
    // The reserve of a disk is a tenth.
    let script = "fallocate -l $(($(df -B1 --output=avail . | tail -1) - (150 << 20))) ballast";
    Program::script(script).dir(&cluster.data(1)).ok();
    let ended = cluster.ctl(&["--timeout", "4s", "tier", "set", ":/", "hot", "--wait"]).fails();
    assert!(ended.err.contains("3.0 MiB have yet to come back"), "{ended}");
    cool_all(&cluster, "cloud");
    assert_eq!(hot_bytes(&cluster), 0);
}

#[test]
fn the_other_segments_of_a_file_with_a_lost_piece_come_back() {
    let (bucket, cluster) = start();
    let file = File::create_new(cluster.mount(0).join("file")).unwrap();
    file.write_all_at(&tree::bytes(1, SEGMENT), 0).and_then(|()| file.sync_all()).unwrap();
    cool_all(&cluster, "cloud");
    bucket.set(&bucket.list("/pieces/")[0], None);
    file.write_all_at(&tree::bytes(2, 3 * SEGMENT), SEGMENT as u64).unwrap();
    drop(file);
    wait::until_true(PATIENCE, "all cool", || status(&cluster)["cold_bytes"] == 4 * SEGMENT);
    tier(&cluster, "set :/ hot").ok();
    wait::until_true(PATIENCE, "three come back", || status(&cluster)["cold_bytes"] == SEGMENT);
}

#[test]
fn the_piece_of_a_thaw_that_a_node_has_missed_stays_until_it_is_pruned() {
    let (bucket, mut cluster) = start();
    write_files(cluster.mount(0), 2);
    cool_all(&cluster, "cloud");
    tier(&cluster, "set :/ inherit").ok();
    cluster.kill_node(2);
    Program::script("echo new | dd of=0 conv=notrunc,fsync").dir(cluster.mount(0)).ok();
    wait::until_true(PATIENCE, "it is held", || status(&cluster)["held_bytes"] == SEGMENT);
    assert!(tier(&cluster, "prune cloud").fails().err.contains("not in sync"));
    cluster.bring_back(2);
    // Younger garbage shows that the waiting time has passed.
    tier(&cluster, "claim cloud").ok();
    fs::remove_file(cluster.mount(0).join("1")).unwrap();
    wait::until_true(PATIENCE, "the other piece is deleted", || {
        let now = status(&cluster);
        now["cold_bytes"] == 0 && now["garbage_bytes"] == now["held_bytes"]
    });
    tier(&cluster, "prune cloud --dry-run").ok();
    assert_eq!(bucket.list("/pieces/").len(), 1);
    tier(&cluster, "prune cloud").ok();
    wait::until_true(PATIENCE, "the tier is empty", || bucket.list("/pieces/").is_empty());
}

#[test]
fn a_bucket_that_can_be_listed_and_refuses_other_requests_is_reported() {
    let (bucket, cluster) = start();
    write_files(cluster.mount(0), 1);
    cool_all(&cluster, "cloud");
    // This user owns no object.
    bucket.grant("cloud", "reader");
    // Sleep: the nodes read the file with the keys again after a second.
    std::thread::sleep(Duration::from_millis(1500));
    tier(&cluster, "check cloud").fails();
    wait::until_true(PATIENCE, "doctor names the cause", || {
        cluster.ctl(&["doctor"]).ok().contains("the keys lack the right")
    });
    assert!((0..3).any(|node| cluster.log_of(node).contains("cannot read an object")));
}

#[test]
fn only_cold_bytes_wait_while_the_bucket_hangs_or_is_down() {
    let (mut bucket, mut cluster) = start();
    let (top, reader) = (cluster.mount(0).to_owned(), uncached(&mut cluster));
    let files = write_files(&top, 6);
    cool_all(&cluster, "cloud");
    for (round, bytes) in files.iter().enumerate().take(2) {
        bucket.gateway.signal(libc::SIGSTOP);
        if round == 1 {
            bucket.gateway.kill();
        }
        std::thread::scope(|scope| {
            let path = reader.join(round.to_string());
            let waiting = scope.spawn(|| fs::read(path));
            let script = format!(
                "head -c 3M /dev/urandom >../hot; cp ../hot hot; sync hot; cmp ../hot hot; ls -l; rm {}; cp hot {}; cmp ../hot {1}",
                round + 2,
                round + 4
            );
            Program::script(&script).dir(&top).ok();
            cluster.ctl(&["snapshot", "create", ":/", &format!("round-{round}")]).ok();
            assert!(!waiting.is_finished());
            if round == 0 {
                bucket.gateway.signal(libc::SIGCONT)
            } else {
                bucket.start_gateway()
            }
            assert!(waiting.join().unwrap().unwrap() == *bytes);
        });
    }
}

#[test]
fn mapped_cold_pages_hold_up_neither_ls_nor_other_mappings_while_the_bucket_hangs() {
    /// Changes the mtime with a hot page, and then each second one of the cold pages.
    const STORES: &str = r#"
import mmap, os, sys, time
def tell(step):
    open(f"{sys.argv[1]}/{step}", "w")
    while os.path.exists(f"{sys.argv[1]}/{step}"):
        # Sleep: the interval of a poll.
        time.sleep(0.1)
pages = mmap.mmap(os.open("cold", os.O_RDWR), 0)
pages[:]
pages[-1] = 1
pages.flush()
tell("loaded")
for at in range(0, len(pages) - 4096, 8192):
    pages[at] ^= 1
tell("stored")
pages.flush()"#;
    let (mut bucket, mut cluster) = start();
    let (top, reader) = (hard(&mut cluster), uncached(&mut cluster));
    let (mut bytes, scratch) = (tree::bytes(1, 16 * SEGMENT + 100), cluster.scratch());
    fs::write(top.join("cold"), &bytes).unwrap();
    cool_all(&cluster, "cloud");
    tier(&cluster, "set :/ inherit").ok();
    let stores = python(STORES).arg(&scratch).dir(&top);
    let at = |step: &str, act: &mut dyn FnMut()| {
        wait::until_true(PATIENCE, step, || scratch.join(step).exists());
        act();
        fs::remove_file(scratch.join(step)).unwrap();
    };
    let list = |script: &str| {
        let listing = Program::script(script).dir(&top).within(PATIENCE / 2).ok();
        assert!(listing.contains(&format!(" {} ", bytes.len())), "{listing}");
    };
    std::thread::scope(|scope| {
        let storing = scope.spawn(|| stores.within(PATIENCE).ok());
        at("loaded", &mut || bucket.gateway.signal(libc::SIGSTOP));
        at("stored", &mut || list("stat cold >/dev/null; ls -l"));
        list("sleep 1; cp /bin/ls program; ./program -l; rm program");
        assert!(!storing.is_finished());
        bucket.gateway.signal(libc::SIGCONT);
    });
    (0..16 * SEGMENT).step_by(8192).for_each(|at| bytes[at] ^= 1);
    *bytes.last_mut().unwrap() = 1;
    assert!(fs::read(reader.join("cold")).unwrap() == bytes);
}

#[test]
fn the_other_pages_of_a_file_stay_current_while_one_waits_for_the_bucket() {
    /// Its arguments are the file on another mount, the last hot byte before a cold one, and a file that it creates at the end.
    const READS: &str = r#"
import fcntl, mmap, os, sys, threading, time
file, other, edge = os.open("file", os.O_RDONLY), os.open(sys.argv[1], os.O_WRONLY | os.O_SYNC), int(sys.argv[2])
pages, copy = mmap.mmap(file, 0, prot=mmap.PROT_READ), os.memfd_create("copy")
pages.madvise(mmap.MADV_RANDOM)
places = [0, len(pages) - 1]
[pages[at] for at in places]
waiting = threading.Thread(target=os.sendfile, args=(copy, file, edge, 2))
waiting.start()
await_blocked()
for value in range(1, 7):
    for at in places + [edge]:
        os.pwrite(other, bytes([value]), at)
    if value % 3 == 1:
        assert os.fstat(file).st_mtime_ns == os.fstat(other).st_mtime_ns
    elif value % 3 == 2:
        fcntl.lockf(file, fcntl.LOCK_SH)
        fcntl.lockf(file, fcntl.LOCK_UN)
    assert value % 3 == 0 or [pages[at] for at in places] == [value] * 2
    while [pages[at] for at in places] != [value] * 2:
        # Sleep: the interval of a poll.
        time.sleep(0.1)
os.pwrite(other, b"more", len(pages))
assert os.fstat(file).st_size == len(pages) + 4
assert os.sendfile(os.memfd_create("tail"), file, len(pages), 9) == 4
for count in range(2, 8):
    os.pwrite(other, b"more", len(pages) + 4 * count - 4)
    assert os.stat("file").st_size == os.lseek(file, 0, os.SEEK_END) == len(pages) + 4 * count
assert waiting.is_alive()
open(sys.argv[3], "w")
waiting.join()
assert os.pread(copy, 1, 0) == bytes([value])"#;
    let (mut bucket, mut cluster) = start();
    let (other, sign) = (cluster.mount(0).join("file"), cluster.scratch().join("sign"));
    // Reading ahead at one place does not reach the next.
    let (file, edge) = (File::create_new(&other).unwrap(), 32 * SEGMENT as u64 - 1);
    file.write_all_at(&tree::bytes(1, SEGMENT), edge + 1).unwrap();
    file.set_len(2 * edge).and_then(|()| file.sync_all()).unwrap();
    drop(file);
    cool_all(&cluster, "cloud");
    tier(&cluster, "set :/ inherit").ok();
    for options in ["hard", "hard,cache=none"] {
        let number = cluster.add_mount_with(options);
        // The masters forget what they have fetched.
        cluster.kill_all(false);
        cluster.start_all();
        bucket.gateway.signal(libc::SIGSTOP);
        let reads = python(READS).arg(&other).arg(edge.to_string());
        let reads = reads.arg(&sign).dir(cluster.mount(number));
        std::thread::scope(|scope| {
            let reading = scope.spawn(|| reads.within(PATIENCE).ok());
            wait::until_true(PATIENCE, "the pages are current", || {
                sign.exists() || reading.is_finished()
            });
            bucket.gateway.signal(libc::SIGCONT);
        });
        fs::remove_file(&sign).unwrap();
    }
}

#[test]
fn ls_works_behind_the_first_store_to_a_cold_file_and_behind_the_loads_of_many() {
    /// Its arguments are another mount, and a file that it creates when `stat` has worked.
    const CALLS: &str = r#"
import mmap, os, sys, threading, time
null, stored = os.open("/dev/null", os.O_WRONLY), mmap.mmap(os.open("0", os.O_RDWR), 0)
if not os.fork():
    stored[0] ^= 1
    stored.flush()
    os._exit(0)
names = [str(number) for number in range(1, 140)]
for name in names:
    threading.Thread(target=os.sendfile, args=(null, os.open(name, os.O_RDONLY), 0, 1)).start()
await_blocked()
for name in names:
    os.utime(f"{sys.argv[1]}/{name}", (1, 1))
# Sleep: the mount handles the recalls meanwhile, which must not block the calls below.
time.sleep(1)
assert all(os.stat(name).st_mtime == 1 for name in names) and os.stat("0").st_size == len(stored)
os.mkdir(sys.argv[2])
os.wait()"#;
    let (mut bucket, mut cluster) = start();
    let (other, top) = (cluster.mount(0).to_owned(), hard(&mut cluster));
    (0..140).for_each(|name| {
        fs::write(other.join(name.to_string()), tree::bytes(name, SEGMENT / 4)).unwrap()
    });
    cool_all(&cluster, "cloud");
    tier(&cluster, "set :/ inherit").ok();
    fs::read(top.join("0")).unwrap();
    bucket.gateway.signal(libc::SIGSTOP);
    let sign = cluster.scratch().join("sign");
    let calls = python(CALLS).args([&other, &sign]).dir(&top);
    std::thread::scope(|scope| {
        let calling = scope.spawn(|| calls.within(PATIENCE).ok());
        wait::until_true(PATIENCE, "stat works", || sign.exists() || calling.is_finished());
        bucket.gateway.signal(libc::SIGCONT);
    });
}

#[test]
fn a_file_grows_behind_its_waiting_end_and_beside_the_waiting_stores_of_many() {
    /// Its arguments are another mount, and a file that it creates when the new bytes have arrived.
    const CALLS: &str = r#"
import mmap, os, sys, threading, time
names = [str(number) for number in range(40)]
stored = [mmap.mmap(os.open(name, os.O_RDWR), 0) for name in names]
if not os.fork():
    for pages in stored:
        for at in range(0, len(pages), 2 * mmap.PAGESIZE):
            pages[at] ^= 1
    [pages.flush() for pages in stored]
    os._exit(0)
# Sleep: the mount handles the stores of the child. It is right at any stage of them.
time.sleep(2)
for name in names:
    os.utime(f"{sys.argv[1]}/{name}")
file, other = os.open("file", os.O_RDONLY), os.open(f"{sys.argv[1]}/file", os.O_WRONLY | os.O_SYNC)
size, copy = os.fstat(file).st_size, os.memfd_create("copy")
waiting = threading.Thread(target=os.sendfile, args=(copy, file, 0, size))
waiting.start()
# Sleep: the read waits for longer than a session lasts.
time.sleep(6)
os.pwrite(other, b"x" * (1 << 20), size)
assert os.fstat(file).st_size == size + (1 << 20)
assert os.sendfile(os.memfd_create("tail"), file, size + (1 << 20) - 4, 9) == 4
assert waiting.is_alive()
os.mkdir(sys.argv[2])
waiting.join()
assert mmap.mmap(file, 0, prot=mmap.PROT_READ)[size - 1:size + 1] == b"tx"
os.wait()"#;
    let (mut bucket, mut cluster) = start();
    let (other, top) = (cluster.mount(0).to_owned(), hard(&mut cluster));
    let names = Vec::from_iter((0..40).map(|number| number.to_string()));
    names.iter().for_each(|name| fs::write(other.join(name), tree::bytes(1, SEGMENT)).unwrap());
    fs::write(other.join("file"), tree::bytes(2, SEGMENT / 4)).unwrap();
    cool_all(&cluster, "cloud");
    tier(&cluster, "set :/ inherit").ok();
    let file = File::options().write(true).open(other.join("file")).unwrap();
    file.write_all_at(b"hot", SEGMENT as u64).and_then(|()| file.sync_all()).unwrap();
    drop(file);
    names.iter().for_each(|name| drop(fs::read(top.join(name)).unwrap()));
    bucket.gateway.signal(libc::SIGSTOP);
    let sign = cluster.scratch().join("sign");
    let calls = python(CALLS).args([&other, &sign]).dir(&top);
    std::thread::scope(|scope| {
        let calling = scope.spawn(|| calls.within(PATIENCE).ok());
        wait::until_true(PATIENCE, "it has grown", || sign.exists() || calling.is_finished());
        bucket.gateway.signal(libc::SIGCONT);
    });
}

#[test]
fn a_sendfile_that_waits_for_the_bucket_ends_at_a_cut_of_another_mount() {
    /// Its arguments are another mount, and a file that it creates after the cuts.
    const SENDS: &str = r#"
import os, sys, time
from concurrent.futures import ThreadPoolExecutor
sizes = {name: 5000 + 3001 * int(name) ** 2 for name in os.listdir()}
def send(name):
    return name, os.sendfile(os.memfd_create("copy"), os.open(name, os.O_RDONLY), 0, 2 << 20)
sent = ThreadPoolExecutor(len(sizes)).map(send, sizes)
# The later cuts come just before the bucket returns.
for half in (0, 1):
    # Sleep: the cuts meet reads that have waited for different times.
    time.sleep(2)
    for name in list(sizes)[half::2]:
        os.truncate(f"{sys.argv[1]}/{name}", sizes[name])
os.mkdir(sys.argv[2])
print([(sizes[name], count) for name, count in sent if count != sizes[name]])"#;
    let (mut bucket, mut cluster) = start();
    let (other, top) = (cluster.mount(0).to_owned(), hard(&mut cluster));
    (0..16).for_each(|name| {
        fs::write(other.join(name.to_string()), tree::bytes(name, 4 * SEGMENT)).unwrap()
    });
    cool_all(&cluster, "cloud");
    bucket.gateway.signal(libc::SIGSTOP);
    let sign = cluster.scratch().join("sign");
    let sends = python(SENDS).args([&other, &sign]).dir(&top);
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| sends.within(PATIENCE).ok());
        wait::until_true(PATIENCE, "they are cut", || sign.exists() || sending.is_finished());
        bucket.gateway.signal(libc::SIGCONT);
        assert_eq!(sending.join().unwrap().trim(), "[]");
    });
}

#[test]
fn a_store_into_appended_bytes_stays_although_a_cold_page_was_waiting_at_the_open() {
    /// Its arguments are another mount, and the process of the gateway.
    const STORES: &str = r#"
import ctypes, mmap, os, signal, sys, threading, time
libc, null = ctypes.CDLL(None), os.open("/dev/null", os.O_WRONLY)
libc.mmap.restype, libc.mmap.argtypes = ctypes.c_void_p, [ctypes.c_long] * 6
def read_slowly(file, size):
    for at in range(0, size, 2 << 20):
        os.kill(int(sys.argv[2]), signal.SIGSTOP)
        threading.Timer(0.08, os.kill, (int(sys.argv[2]), signal.SIGCONT)).start()
        os.sendfile(null, file, at, 1)
for name in os.listdir():
    first, other = os.open(name, os.O_RDONLY), os.open(f"{sys.argv[1]}/{name}", os.O_RDWR | os.O_SYNC)
    size = os.fstat(first).st_size
    reading = threading.Thread(target=read_slowly, args=(first, size))
    reading.start()
    while reading.is_alive():
        os.pwrite(other, b"more", size)
        # The module mmap would call fstat.
        file = os.open(name, os.O_RDWR)
        pages = libc.mmap(0, size + 4, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, file, 0)
        ctypes.memmove(pages + size, b"mine", 4)
        os.fsync(file)
        assert os.pread(other, 9, size) == b"mine"
        size += 4"#;
    let (mut bucket, mut cluster) = start();
    let (other, top) = (cluster.mount(0).to_owned(), hard(&mut cluster));
    let write = |places: std::ops::Range<u64>, size: usize| {
        for name in 0..12 {
            let mut options = File::options();
            let file = options.write(true).create(true).open(other.join(name.to_string())).unwrap();
            places
                .clone()
                .for_each(|at| file.write_all_at(&tree::bytes(at, size), at << 21).unwrap());
            file.sync_all().unwrap();
        }
    };
    write(0..10, SEGMENT / 4);
    cool_all(&cluster, "cloud");
    tier(&cluster, "set :/ inherit").ok();
    write(10..11, 100);
    let stores = python(STORES).arg(&other);
    let ended = stores.arg(bucket.gateway.id().to_string()).dir(&top).within(PATIENCE).run();
    bucket.gateway.signal(libc::SIGCONT);
    assert!(ended.status.success(), "{ended:?}");
}

#[test]
fn a_store_into_appended_bytes_stays_while_a_cold_page_waits() {
    /// Its arguments are another mount, and a file that it creates after the stores.
    const STORES: &str = r#"
import ctypes, mmap, os, sys, threading, time
libc, null = ctypes.CDLL(None), os.open("/dev/null", os.O_WRONLY)
libc.mmap.restype, libc.mmap.argtypes = ctypes.c_void_p, [ctypes.c_long] * 6
file, other = os.open("file", os.O_RDWR), os.open(f"{sys.argv[1]}/file", os.O_RDWR | os.O_SYNC)
size, found = os.fstat(file).st_size, []
pages = libc.mmap(0, size + 99, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED, file, 0)
threading.Thread(target=os.sendfile, args=(null, file, 0, 1)).start()
await_blocked()
for at in range(size, size + 32, 4):
    os.pwrite(other, b"more", at)
    if at % 8:
        assert os.pread(file, 9, at) == b"more"
    while at % 8 == 0 and ctypes.string_at(pages + at, 4) != b"more":
        # Sleep: the interval of a poll.
        time.sleep(0.001)
    ctypes.memmove(pages + at, b"mine", 4)
    assert libc.msync(ctypes.c_long(pages + at - at % mmap.PAGESIZE), 1, 4) == 0
    found.append(os.pread(other, 9, at))
os.mkdir(sys.argv[2])
assert found == [b"mine"] * 8, found"#;
    let (mut bucket, mut cluster) = start();
    let (other, top) = (cluster.mount(0).to_owned(), hard(&mut cluster));
    fs::write(other.join("file"), tree::bytes(1, SEGMENT)).unwrap();
    cool_all(&cluster, "cloud");
    tier(&cluster, "set :/ inherit").ok();
    let file = File::options().write(true).open(other.join("file")).unwrap();
    file.write_all_at(b"tail", 64 * SEGMENT as u64).and_then(|()| file.sync_all()).unwrap();
    bucket.gateway.signal(libc::SIGSTOP);
    let sign = cluster.scratch().join("sign");
    let stores = python(STORES).args([&other, &sign]).dir(&top);
    std::thread::scope(|scope| {
        let storing = scope.spawn(|| stores.within(PATIENCE).ok());
        wait::until_true(PATIENCE, "all is stored", || sign.exists() || storing.is_finished());
        bucket.gateway.signal(libc::SIGCONT);
    });
}

#[test]
fn the_kernel_learns_each_cut_of_a_mapped_cold_file() {
    const ROUNDS: &str = r#"
import mmap, os, sys, threading
for _ in range(30):
    file = os.open("0", os.O_RDWR)
    pages = mmap.mmap(file, 0, prot=mmap.PROT_READ)
    os.pwrite(file, bytes(5000), len(pages))
    os.truncate(sys.argv[1], len(pages))
    pages[0]
    start = threading.Barrier(3)
    looks = [threading.Thread(target=lambda: (start.wait(), os.fstat(file))) for _ in range(3)]
    [look.start() for look in looks]
    [look.join() for look in looks]
    assert os.lseek(file, 0, os.SEEK_END) == len(pages)
    pages.close()
    os.close(file)"#;
    let (_bucket, mut cluster) = start();
    let (top, other) = (cluster.mount(0).to_owned(), uncached(&mut cluster));
    write_files(&top, 1);
    cool_all(&cluster, "cloud");
    python(ROUNDS).arg(other.join("0")).dir(&top).within(PATIENCE).ok();
}

#[test]
fn many_waiting_reads_of_pages_and_snapshots_hold_up_no_hot_file() {
    /// Its arguments are another mount, and a file that it creates when the hot files have worked.
    const READS: &str = r#"
import mmap, os, subprocess, sys, threading, time
other, null = sys.argv[1], os.open("/dev/null", os.O_WRONLY)
hot = mmap.mmap(os.open("hot", os.O_RDONLY), 0, prot=mmap.PROT_READ)
assert hot[0] == 0
for name in range(20):
    threading.Thread(target=os.sendfile, args=(null, os.open(str(name), os.O_RDONLY), 0, 1)).start()
await_blocked()
for name in range(2, 20):
    os.chmod(f"{other}/{name}", 0o600)
os.pwrite(os.open(f"{other}/hot", os.O_WRONLY | os.O_SYNC), b"\1", 0)
while hot[0] == 0:
    # Sleep: the interval of a poll.
    time.sleep(0.1)
assert os.stat("2").st_mode & 0o777 == 0o600
subprocess.run("cp /bin/true 1", shell=True, check=True)
fio = subprocess.Popen("fio --name=n --filename=.snapshots/s/0 --readonly --rw=randread --direct=1 --ioengine=libaio "
                       "--bs=512 --iodepth=300 --io_size=150k", shell=True)
# Sleep: fio fills its queue meanwhile. The program must run at any stage of that.
time.sleep(3)
subprocess.run("set -e; cp /bin/true program; ./program", shell=True, check=True)
assert fio.poll() is None
open(sys.argv[2], "w")
assert fio.wait() == 0"#;
    let (mut bucket, mut cluster) = start();
    let (top, other) = (hard(&mut cluster), uncached(&mut cluster));
    write_files(&top, 20);
    cool_all(&cluster, "cloud");
    tier(&cluster, "set :/ inherit").ok();
    cluster.ctl(&["snapshot", "create", ":/", "s"]).ok();
    fs::write(top.join("hot"), [0; SEGMENT]).unwrap();
    bucket.gateway.signal(libc::SIGSTOP);
    let sign = cluster.scratch().join("sign");
    let reads = python(READS).args([&other, &sign]).dir(&top);
    std::thread::scope(|scope| {
        scope.spawn(|| reads.within(PATIENCE).ok());
        wait::until_true(PATIENCE, "hot files work", || sign.exists());
        bucket.gateway.signal(libc::SIGCONT);
    });
}

#[test]
fn a_bucket_gets_another_address_and_is_removed_after_its_end() {
    let (mut bucket, mut cluster) = start();
    let (top, reader) = (cluster.mount(0).to_owned(), uncached(&mut cluster));
    let files = write_files(&top, 2);
    cool_all(&cluster, "cloud");
    for (flags, cause) in [
        (format!("--bucket s3://{BUCKET}/other"), "neither the tier's bucket nor a copy"),
        ("--endpoint http://127.0.0.1:9".to_owned(), "Connection refused"),
    ] {
        let ended = tier(&cluster, &format!("update cloud {flags}")).fails();
        assert!(ended.err.contains(cause), "{ended}");
    }
    tier(&cluster, "update cloud --endpoint http://localhost:7480").ok();
    assert!(cluster.ctl(&["settings", "export"]).ok().contains("http://localhost:7480"));
    assert!(fs::read(reader.join("0")).unwrap() == files[0]);

    bucket.gateway.kill();
    tier(&cluster, "set :/ inherit").ok();
    assert!(tier(&cluster, "remove cloud --leave-garbage").fails().err.contains("files use"));
    Program::script("rm 0 1").dir(&top).ok();
    wait::until_true(PATIENCE, "only garbage is left", || {
        tier(&cluster, "remove cloud --leave-garbage --dry-run").run().status.success()
    });
    tier(&cluster, "remove cloud").fails();
    assert!(tier(&cluster, "remove cloud --leave-garbage").ok().contains("512.0 KiB left"));
    assert!(status(&cluster).is_null());
}

#[test]
fn rescue_gives_cold_files_and_snapshots_from_stopped_nodes_and_the_bucket() {
    let (bucket, mut cluster) = start();
    let top = cluster.mount(0).to_owned();
    fs::write(top.join("large"), tree::bytes(9, 5 * SEGMENT + 70_000)).unwrap();
    write_files(&top, 2);
    cool_all(&cluster, "cloud");
    cluster.ctl(&["snapshot", "create", ":/", "then"]).ok();
    let then = tree::read(&top);
    let script = "echo new >0; truncate -s 300000 large; truncate -s 900000 large; echo new | dd of=1 conv=notrunc,fsync";
    Program::script(script).dir(&top).ok();
    cluster.ctl(&["sync"]).arg(&top).ok();
    let now = tree::read(&top);
    cluster.kill_all(true);
    let rescue = |name: &str| {
        let (folders, target) =
            ([0, 1, 2].map(|node| cluster.data(node)), cluster.scratch().join(name));
        (
            cluster.plain_ctl().args(["rescue", "--from"]).args(folders).arg("--to").arg(&target),
            target,
        )
    };
    for (name, flags, expected) in [("now", &[][..], now), ("then", &["--snapshot", "then"], then)]
    {
        let (program, target) = rescue(name);
        program.arg("--tier-keys").arg(bucket.keys()).args(flags).ok();
        tree::compare(&expected, &tree::read(&target));
    }
    let ended = rescue("none").0.arg("--tier-keys").arg(cluster.scratch()).fails();
    assert!(
        ended.out.contains("/large: lacks 303104 bytes in the tier cloud: the keys"),
        "{ended}"
    );
}

#[test]
fn the_beat_of_a_clone_stops_all_deletions_until_a_claim() {
    let (bucket, cluster) = start();
    write_files(cluster.mount(0), 2);
    cool_all(&cluster, "cloud");
    let own = bucket.list("/beats/").remove(0);
    bucket.set(&format!("{}/{}", own.rsplit_once('/').unwrap().0, "7".repeat(32)), Some(b""));
    wait::until_true(PATIENCE, "the pause", || status(&cluster)["paused"].is_string());
    Program::script("rm 0 1").dir(cluster.mount(0)).ok();
    wait::until_true(PATIENCE, "garbage", || status(&cluster)["garbage_bytes"] == 2 * SEGMENT);
    write_files(cluster.mount(0), 1);
    // Without the pause, garbage would stay for two beats. They go on, because the clone must notice this cluster too.
    for _ in 0..4 {
        let beats = bucket.list("/beats/");
        wait::until_true(PATIENCE, "a beat", || {
            bucket.list("/beats/").iter().any(|of| !beats.contains(of))
        });
    }
    assert_eq!(bucket.list("/pieces/").len(), 2);
    fs::remove_file(cluster.mount(0).join("0")).unwrap();
    assert!(cluster.ctl(&["doctor"]).ok().contains("ministryctl tier claim cloud"));
    tier(&cluster, "claim cloud").ok();
    wait::until_true(PATIENCE, "the tier is empty", || bucket.list("/pieces/").is_empty());
}

#[test]
fn young_files_cool_early_only_while_a_disk_is_short() {
    let bucket = Bucket::start();
    let cluster = bucket.cluster(Plan { disk_bytes: Some(1 << 30), ..PLAN() });
    create_cloud(&cluster, &bucket);
    write_files(cluster.mount(0), 2);
    tier(&cluster, "set :/ cloud --early-when-full --wait").ok();
    assert_eq!(status(&cluster)["cold_bytes"], 0);
    let script = "fallocate -l $(($(df -B1 --output=avail . | tail -1) - (170 << 20))) ballast";
    Program::script(script).dir(&cluster.data(1)).ok();
    wait::until_true(PATIENCE, "they cool", || status(&cluster)["cold_bytes"] == 2 * SEGMENT);
    fs::remove_file(cluster.data(1).join("ballast")).unwrap();
    wait::until_true(PATIENCE, "the shortage ends", || {
        cluster.json(&["tier", "status"])["shortage"] == false
    });
}

/// Runs programs in rounds. Before each, their files are cold, and the cooling goes on beside them.
pub fn exercise(cluster: &Cluster, name: &str) {
    const SCRIPT: &str = r#"
        mkdir -p work; cd work
        [[ -d .git ]] || git init -q
        head -c 400000 /dev/urandom >>grown
        git add grown; git -c user.name=n -c user.email=n@example.com commit -qm more; git gc -q; git fsck --strict
        sqlite3 ../base.db 'create table if not exists rows(id integer primary key, bytes);
            insert into rows(bytes) select randomblob(3000) from generate_series(1, 200);
            update rows set bytes = randomblob(3000) where id % 97 = 0;'
        [[ $(sqlite3 ../base.db 'pragma integrity_check; select count(*) from rows') == "ok
$((200 * ROUND))" ]]"#;
    let (top, scratch, is_done) = (cluster.mount(0), &cluster.scratch(), AtomicBool::new(false));
    cool_all(cluster, name);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut has_cooled = false;
            for seed in 1.. {
                let path = format!(":/fsx-{seed}");
                let fsx = scope.spawn(move || exerciser::exercise_with_pauses(top, scratch, seed));
                while !fsx.is_finished() {
                    let said = cluster.ctl(&["where", &path]).run().out;
                    has_cooled |= said.contains("in the tier") && !fsx.is_finished();
                    // Sleep: the interval of a poll.
                    std::thread::sleep(Duration::from_millis(500));
                }
                fsx.join().unwrap();
                assert!(has_cooled || seed < 20, "no file of fsx has cooled");
                if has_cooled && is_done.load(Relaxed) {
                    break;
                }
            }
        });
        let rounds = scope.spawn(|| {
            for round in 1..=size("MINISTRY_COLD_ROUNDS", 3, 40) {
                Program::script(SCRIPT)
                    .dir(top)
                    .env("ROUND", round.to_string())
                    .within(PATIENCE)
                    .ok();
                let is_cold = || cluster.json(&["where", ":/base.db"])["cold_bytes"][name].is_u64();
                wait::until_true(PATIENCE, "the database cools", is_cold);
            }
        });
        let ended = rounds.join();
        is_done.store(true, Relaxed);
        ended.unwrap();
    });
}

#[test]
fn fsx_git_and_sqlite_run_beside_the_cooling() {
    let bucket = Bucket::start();
    let cluster = bucket.cluster(PLAN());
    bucket.grant("cloud", "owner");
    let quick = QUICK.replace("262144", "65536");
    tier(&cluster, &format!("create cloud --bucket s3://{BUCKET} --endpoint {ENDPOINT} {quick}"))
        .ok();
    exercise(&cluster, "cloud");
}
