//! Names that would control a terminal or a shell: in tables, messages, pages, logs and JSON.

use std::ffi::OsStr;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use ministry_tests::{Cluster, Plan, Program, sandbox, wait};

use crate::MINUTE;

const NAME: &[u8] = b"a\nZ\x1b[31m\xe2\x80\xae\xff'$x";
const SHOWN: &str = r"a\nZ\x1b[31m\u{202e}\xff'$x";
const IN_JSON: &str = "/a\nZ\u{1b}[31m\u{202e}\u{fffd}ff'$x";

fn assert_shows(text: &str, wanted: &str) {
    let is_raw = text.contains(['\u{1b}', '\u{202e}']) || text.contains("\nZ");
    assert!(!is_raw && text.contains(wanted), "{wanted} is wanted in {text:?}");
}

/// Runs a suggested command in a shell.
fn paste(cluster: &Cluster, command: &str) {
    Program::script(&format!("PATH=\"$BIN:$PATH\"; {command}"))
        .env("BIN", ministry_tests::cluster::binaries())
        .env("MINISTRY_ADMIN", cluster.top().join("admin"))
        .ok();
}

fn names_in_the_cluster(cluster: &Cluster) {
    let directory = cluster.mount(0).join(OsStr::from_bytes(NAME));
    fs::create_dir(&directory).unwrap();
    let locked = fs::File::create(directory.join("locked")).unwrap();
    locked.sync_all().unwrap();
    locked.lock().unwrap();
    let split = cluster.ctl(&["ministry", "split", "--wait"]).arg(&directory).ok();
    assert_shows(&split, &format!("{SHOWN}/locked"));
    let command = split.split_once("the rest later: ").unwrap().1.trim_end();
    paste(cluster, &format!("{command} --dry-run"));
    drop(locked);

    for command in ["where", "why"] {
        assert_shows(&cluster.ctl(&[command]).arg(&directory).ok(), SHOWN);
    }
    for command in ["status", "ministries", "events", "pools", "balance"] {
        assert_shows(&cluster.ctl(&[command]).ok(), SHOWN);
    }
    wait::until_true(MINUTE, "top shows the directory", || {
        let busy = Program::script("for _ in {1..15}; do echo >file; sync file; sleep 0.1; done");
        std::thread::scope(|scope| {
            scope.spawn(|| busy.dir(&directory).ok());
            cluster.ctl(&["top", "--by", "subtree"]).ok().contains(SHOWN)
        })
    });
    assert_shows(&cluster.ctl(&["ministries", "--json"]).ok(), r"\u202e");
    assert_eq!(cluster.json(&["ministries"])["ministries"][1]["path"], IN_JSON);
    assert_shows(&cluster.ctl(&["where"]).arg(directory.join("none")).fails().err, SHOWN);

    fs::create_dir(directory.join("sub")).unwrap();
    let inside = Path::new("/").join(OsStr::from_bytes(NAME)).join("sub");
    assert_shows(
        &cluster.ctl(&["ministry", "create", "--wait", "--subtree"]).arg(inside).ok(),
        SHOWN,
    );

    let mut stream = TcpStream::connect(cluster.ports().metrics(cluster.president())).unwrap();
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).unwrap();
    assert_shows(&page, SHOWN);
}

fn names_on_this_machine(cluster: &Cluster) {
    let (place, log) =
        (cluster.scratch().join(OsStr::from_bytes(NAME)), cluster.scratch().join("log"));
    assert_shows(
        &cluster.ministryd(&["check", "--data", "x", "--config"]).arg(&place).fails().err,
        SHOWN,
    );
    for program in [cluster.ministryd(&[]), cluster.plain_ctl()] {
        assert_shows(&program.arg("a\nZ\u{202e}").fails().err, r"a\nZ\u{202e}");
    }
    let mount = |format: &str| {
        let mount = cluster.plain_ctl().args(["mount", "--log-format", format, "--log"]);
        mount.args([&log, &place]).arg("--identity").arg(cluster.top().join("clients/client-0"))
    };
    let follow_advice = || {
        let advice = mount("text").fails().err;
        assert_shows(&advice, SHOWN);
        paste(cluster, advice.split('`').nth(1).unwrap());
    };
    // The advice is first `mkdir`, then `umount`.
    follow_advice();
    for (format, wanted) in [("text", SHOWN), ("json", r"\u202e")] {
        mount(format).ok();
        follow_advice();
        assert_shows(&fs::read_to_string(&log).unwrap(), wanted);
    }
}

#[test]
fn names_are_escaped_and_suggested_commands_work() {
    sandbox::cover_system_folders();
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    names_in_the_cluster(&cluster);
    names_on_this_machine(&cluster);

    cluster.kill_node(2);
    cluster.set(2, "failure_domain", "\"r\u{202e}\"");
    cluster.start_node(2);
    wait::until_true(MINUTE, "the node's label is shown", || {
        cluster.ctl(&["node", "list"]).ok().contains(r"r\u{202e}")
    });
}
