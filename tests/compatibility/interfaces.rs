//! What scripts and dashboards use. Each function lists what this build offers, a line each.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use ministry_telemetry::{dashboards, names};
use ministry_tests::cluster::binaries;
use ministry_tests::{Cluster, Plan, Program};
use serde_json::Value;

use crate::release::Release;
use crate::source;

type Lines = BTreeSet<String>;

/// Spellings and values that `--help` does not list as commands or flags.
const SPELLINGS: [&str; 18] = [
    "ministryctl generate",
    "ministryctl who",
    "ministryctl unmount",
    "ministryctl mount --log-format json",
    "ministryctl ministry merge --large-directories",
    "ministryctl ministry move --large-directories",
    "ministryctl ministry split --large-directories",
    "ministryctl ls -R",
    "ministryctl get -R",
    "ministryctl top --by client",
    "ministryctl top --by user",
    "ministryctl top --by ministry",
    "ministryctl top --by subtree",
    "ministryctl invite --for 1d --timeout 500ms",
    "ministryctl invite --for 2h --timeout 5m",
    "ministryd generate",
    "ministryd run --log-format text --metadata false",
    "ministryd join --timeout 1d",
];
const MOUNT_OPTIONS: &str = "ro rw allow_other noallow_other exec noexec suid nosuid dev nodev \
    atime relatime noatime strictatime diratime nodiratime sync async dirsync uid=1 gid=1 \
    subdir=/a name=a timeout=5s log=a log_format=text log_format=json trace slow=1s \
    metrics=127.0.0.1:1 cache=none cache=read cache=full cache_size=16 max_background=1 \
    read_ahead=128 readdirplus noreaddirplus nonempty remount defaults auto noauto nofail _netdev \
    user nouser users nousers owner noowner group nogroup comment=a silent loud lazytime \
    nolazytime nomand noiversion norelatime nostrictatime x-a X-a \
    kernel_cache=off kernel_cache=names kernel_cache=attributes kernel_cache=data io=auto io=direct \
    io=buffered allow_suid allow_dev cache_size=1G read_ahead=1M threads=2 snapshot=a \
    hard soft kernel_cache=full \
    permissions=auto permissions=minister permissions=kernel permissions=idmap \
    remount,user_id=0,group_id=0,rootmode=40000,fd=3,max_read=1,blksize=512";
/// The manual does not name this label, so only the exported series show that it remains.
const HIDDEN_LABEL: &str = "door";

fn help(command: &str) -> Program {
    let mut words = command.split(' ');
    Program::new(binaries().join(words.next().unwrap())).args(words).arg("--help")
}

fn add_command(lines: &mut Lines, command: &str) {
    let (text, mut section) = (help(command).ok(), "");
    for line in text.lines().filter(|line| !line.is_empty()) {
        let indent = line.len() - line.trim_start().len();
        let term = line.trim_start().split("  ").next().unwrap();
        if indent == 0 {
            section = line;
        } else if section.starts_with("Commands") && indent == 2 && term != "help" {
            add_command(lines, &format!("{command} {term}"));
        } else if indent <= 6 && term.starts_with('-') {
            let value = if term.contains('<') { " VALUE" } else { "" };
            let flags = term.split([' ', ',']).filter(|word| word.starts_with('-'));
            lines.extend(flags.map(|flag| format!("{command} {flag}{value}")));
        }
    }
    for rest in text.split("[env:").skip(1) {
        lines.insert(format!("{command} ${}", rest.split('=').next().unwrap().trim()));
    }
}

fn flags() -> Lines {
    let accepted = SPELLINGS.into_iter().filter(|line| help(line).run().status.success());
    let mut lines = accepted.map(str::to_owned).collect();
    add_command(&mut lines, "ministryctl");
    add_command(&mut lines, "ministryd");
    lines
}

/// Lists the metrics that are declared and that the code names once more, to record them.
fn metrics() -> Lines {
    let code = ["src", "raft", "roles"].map(source::code).concat();
    let literals: Vec<&str> = code.split('"').filter(|one| one.starts_with("ministry_")).collect();
    let mut lines = Lines::new();
    for names::Metric { name, kind, labels, .. } in names::ALL {
        lines.insert(format!("{name} is a {}", kind.word()));
        let labels = labels.iter().filter(|label| **label != HIDDEN_LABEL);
        lines.extend(labels.map(|label| format!("{name} has the label {label}")));
        if literals.iter().filter(|literal| *literal == name).count() > 1 {
            lines.insert(format!("{name} is recorded"));
        }
    }
    lines
}

fn mount_options(cluster: &Cluster) -> Lines {
    let (helper, place) = (cluster.top().join("mount.fuse.ministry"), cluster.top().join("place"));
    std::os::unix::fs::symlink(binaries().join("ministryctl"), &helper).unwrap();
    fs::create_dir(&place).unwrap();
    let is_accepted = |option: &&str| {
        // With -f, nothing is mounted.
        let fake = Program::new(&helper).arg("client:/").arg(&place).args(["-fnv", "-o"]);
        let options = format!("credentials=clients/client-0,{option}");
        fake.arg(options).dir(cluster.top()).run().status.success()
    };
    assert!(is_accepted(&"ro") && !is_accepted(&"unknown"));
    MOUNT_OPTIONS.split(' ').filter(is_accepted).map(|one| format!("mount -o {one}")).collect()
}

/// Returns the head and the body of the answer.
fn get(address: &str, path: &str) -> (String, String) {
    let (mut stream, mut answer) = (TcpStream::connect(address).unwrap(), String::new());
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}

fn assert_labels_are_exported(address: &str) {
    let page = get(address, "/metrics").1;
    assert!(page.contains("\nministry_"), "{page}");
    for series in page.lines() {
        let name = series.split(['{', ' ']).next().unwrap();
        let is_it =
            |metric: &&names::Metric| matches!(name.strip_prefix(metric.name), Some("" | "_count"));
        for label in names::ALL.iter().filter(is_it).flat_map(|metric| metric.labels) {
            let mut pairs = series.split(['{', ',']);
            assert!(pairs.any(|pair| pair.starts_with(&format!("{label}="))), "{label}: {series}");
        }
    }
}

fn routes(cluster: &Cluster) -> Lines {
    let mut paths = ["/", "/graphs/0", "/metrics", "/health", "/dashboards/node/NODE"]
        .map(String::from)
        .to_vec();
    paths.extend(["/nodes", "/volumes", "/mounts", "/history"].map(String::from));
    paths.extend(dashboards::all().iter().map(|one| format!("/dashboards/{}", one.id)));
    let mut lines = Lines::new();
    for (who, address) in
        [("node", cluster.ports().metrics(3)), ("mount", cluster.ports().spare(0))]
    {
        for path in &paths {
            let (head, _) = get(&address, &path.replace("NODE", &cluster.id(0)[..8]));
            let kind = head.lines().find_map(|line| line.strip_prefix("content-type: "));
            if let Some(kind) = kind.filter(|_| head.contains(" 200 ")) {
                lines.insert(format!("{who} GET {path}: {}", kind.split(';').next().unwrap()));
            }
        }
        lines.extend(fields(
            &format!("{who} /health"),
            &get(&address, "/health").1.parse().unwrap(),
        ));
        assert_labels_are_exported(&address);
    }
    let page = get(&cluster.ports().metrics(cluster.president()), "/metrics").1;
    for series in page.lines().filter(|series| series.contains(&format!("{HIDDEN_LABEL}=\""))) {
        let name = series.split('{').next().unwrap();
        lines.insert(format!("{name} is exported with the label {HIDDEN_LABEL}"));
    }
    assert_labels_are_exported(&cluster.ports().metrics(cluster.president()));
    assert_labels_are_exported(&cluster.ports().metrics(cluster.minister(1)));
    lines
}

/// Lists the outermost fields, which are the same in every state. `declarations` has the others.
fn fields(name: &str, document: &Value) -> Lines {
    document.as_object().unwrap().keys().map(|field| format!("{name} prints {field}")).collect()
}

fn documents(cluster: &Cluster) -> Lines {
    let mut lines = Lines::new();
    let mut run = |command: &str, arguments: &[&str]| {
        let words: Vec<&str> = command.split(' ').chain(arguments.iter().copied()).collect();
        // The exit code of `doctor` depends on the machine.
        let ended =
            cluster.ctl(&["--json", "--timeout", "60s"]).args(words).dir(cluster.top()).run();
        // A recorder prints a line for each batch, and their number depends on time.
        let last = ended.out.lines().last().filter(|_| command == "audit record");
        let document: Value =
            last.unwrap_or(&ended.out).parse().unwrap_or_else(|_| panic!("{ended}"));
        lines.extend(fields(command, &document));
        document
    };
    for command in ["status", "doctor", "roles", "top", "events", "ministries", "pools", "pgs"] {
        run(command, &[]);
    }
    fs::create_dir(cluster.mount(0).join("part")).unwrap();
    run("node list", &[]);
    run("where", &["--fs-path", "/part"]);
    run("leases", &["--fs-path", "/part"]);
    run("why", &["--node", cluster.id(0)]);
    run("profile", &["mounts/0", "--for", "50ms"]);
    run("scrub", &["--progress"]);
    run("pool set", &["0", "--replicas", "3"]);
    run("ministry create", &["--subtree", "/part", "--wait"]);
    for command in ["upgrade status", "upgrade finalize", "check", "du", "balance advise"] {
        run(command, &[]);
    }
    fs::create_dir_all(cluster.mount(0).join("team/far")).unwrap();
    run("volume create", &["--fs-path", "/team"]);
    run("quota set", &["/team", "--files", "100"]);
    run("trash set", &["/team", "--keep", "1d"]);
    run("ministry split", &["--fs-path", "/team/far", "--wait"]);
    run("ministry merge", &["--fs-path", "/team/far", "--wait"]);
    run("rm", &["/team/far"]);
    run("trash list", &["/team"]);
    run("trash restore", &["/team/far"]);
    for command in ["volume list", "quota list", "client list", "ministry list", "pool list"] {
        run(command, &[]);
    }
    fs::write(cluster.mount(0).join("team/file"), "content").unwrap();
    for command in ["snapshot create", "snapshot pin", "snapshot unpin"] {
        run(command, &[":/team", "one"]);
    }
    run("snapshot list", &[]);
    run("snapshot du", &[":/team"]);
    run("snapshot history", &[":/team/file"]);
    run("snapshot restore", &[":/team/file", "one"]);
    run("snapshot clone", &[":/team", "one", ":/clone"]);
    run("snapshot schedule", &[":/team", "--every", "1d", "--keep", "1"]);
    run("snapshot delete", &[":/team", "one"]);
    run("backup record", &[":/team"]);
    run("backup list", &[]);
    run("backup forget", &[":/team"]);
    run("tier create", &["archive", "--code", "2+2"]);
    run("tier set", &[":/team", "archive"]);
    run("tier apply", &[":/team"]);
    run("tier status", &[]);
    for command in ["tier check", "tier claim", "tier prune"] {
        run(command, &["archive"]);
    }
    run("tier set", &[":/team", "inherit"]);
    run("tier remove", &["archive"]);
    fs::write(cluster.top().join("settings.toml"), cluster.ctl(&["settings", "export"]).ok())
        .unwrap();
    run("settings apply", &["settings.toml"]);
    run("ls", &[":/team/file"]);
    run("get", &[":/team/file", "got"]);
    run("put", &["got", ":/team/put"]);
    run("node ok-to-stop", &[cluster.id(0)]);
    run("client list --all", &[]);
    run("operator list", &[]);
    run("authority status", &[]);
    run("key create", &["key"]);
    run("audit record", &[":/team", "audit.log", "--sign", "key", "--wait", "10ms"]);
    run("audit verify", &["audit.log"]);
    run("manifest create", &[":/team", "-o", "manifest.jsonl", "--sign", "key"]);
    run("mirror", &[":/team", "copy"]);
    run("stash create", &[":/team", "stash"]);
    for command in ["stash sync", "stash status", "stash forget"] {
        run(command, &["stash"]);
    }
    run("ministry spread", &[":/clone"]);
    run("ministry spread", &[":/clone", "--off"]);
    let invited = run("invite", &["--client"]);
    let token = invited["tokens"][0]["token"].as_str().unwrap();
    let joined = run("client join", &[token, "--identity", "clients/other"]);
    run("authority rotate", &["--yes", "--wait"]);
    run("certificate admit", &[joined["identity"].as_str().unwrap()]);
    run("client revoke", &[joined["identity"].as_str().unwrap()]);
    run("node replace", &[cluster.id(4), "--by", cluster.id(0)]);
    run("node drain", &[cluster.id(3), "--wait"]);
    run("node remove", &[cluster.id(3)]);
    let targets = cluster.json(&["monitoring", "targets"]);
    lines.extend(fields("monitoring targets", &targets[0]));
    lines.extend(fields("monitoring targets, in labels,", &targets[0]["labels"]));
    lines
}

fn served() -> Lines {
    let mut cluster = Cluster::with(Plan { mounts: 0, ..Plan::default() });
    // Dashboards need the setting, but no answers. The node itself gives the wrong ones at once.
    cluster.stop_node(3);
    cluster.set(3, "prometheus", &format!("'{}'", cluster.ports().metrics(3)));
    cluster.start_node(3);
    cluster.add_mount_with(&format!("metrics={}", cluster.ports().spare(0)));
    Program::script("seq 9999 >file; sync file").dir(cluster.mount(0)).ok();
    ministry_tests::wait::until_true(std::time::Duration::from_secs(60), "the node serves", || {
        let address = cluster.ports().metrics(3);
        TcpStream::connect(&address).is_ok() && get(&address, "/health").0.contains(" 200 ")
    });
    cluster.wait_until_healthy();
    [mount_options(&cluster), routes(&cluster), documents(&cluster)].into_iter().flatten().collect()
}

#[test]
fn commands_and_flags_remain() {
    let present = flags();
    Release::last().assert_kept("flags.txt", &present);
}

#[test]
fn metrics_and_labels_remain() {
    let present = metrics();
    Release::last().assert_kept("metrics.txt", &present);
}

#[test]
fn mount_options_routes_and_documents_remain() {
    ministry_tests::needs::root();
    let present = served();
    Release::last().assert_kept("served.txt", &present);
}

#[test]
fn settings_remain() {
    let cluster = Cluster::bare();
    let create = cluster.ctl(&["network", "create", "--listen", &cluster.ports().node(0)]);
    create.arg("--data").arg(cluster.data(0)).ok();
    let check = cluster.ministryd(&["check", "--data"]).arg(cluster.data(0)).arg("--config");
    for release in Release::all_and_legacy() {
        check.clone().arg(release.path("settings.toml")).ok();
    }
}

#[test]
#[ignore = "for a new release"]
fn write_fixture() {
    let release = Release::next();
    release.write_lines("flags.txt", &flags());
    release.write_lines("metrics.txt", &metrics());
    release.write_lines("served.txt", &served());
    // All settings of the sample file, also those in comments.
    let sed = r"sed -nE 's/^(# )?([a-z_]+ = .*|\[[a-z_]+\])$/\2/p' deploy/config/ministryd.toml";
    fs::write(release.path("settings.toml"), Program::script(sed).dir(source::root()).ok())
        .unwrap();
}
