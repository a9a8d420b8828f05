//! The tools of an operator: `ministryctl`, the metrics, the health page.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};

use ministry_tests::{Cluster, Plan, Program, tree, wait};
use serde_json::Value;

use crate::{MINUTE, healthy, text};

const COLUMNS: usize = 100;

/// Sends an HTTP request. Returns the status line and the body.
pub(crate) fn get(address: &str, path: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(MINUTE)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.lines().next().unwrap().to_owned(), body.to_owned())
}

fn busy() -> Cluster {
    let cluster = Cluster::with_two_mounts();
    let top = cluster.mount(0);
    std::fs::create_dir(top.join("a-folder-with-quite-a-long-name-for-a-table")).unwrap();
    let made = cluster.create_ministry("/a-folder-with-quite-a-long-name-for-a-table");
    assert!(made.status.success(), "{made}");
    std::fs::write(top.join("small"), "small").unwrap();
    std::fs::write(top.join("large"), tree::bytes(1, 300_000)).unwrap();
    std::os::unix::fs::symlink("small", top.join("link")).unwrap();
    cluster
}

#[test]
fn every_table_fits_a_hundred_columns_and_every_json_parses() {
    let mut cluster = busy();
    let top = cluster.mount(0).to_owned();
    let first = cluster.json(&["events"])["events"][0]["index"].to_string();
    let mut questions: Vec<Vec<&str>> = vec![
        vec!["status"],
        vec!["roles"],
        vec!["events"],
        vec!["ministries"],
        vec!["pgs"],
        vec!["node", "list"],
        vec!["where", "--fs-path", "/"],
        vec!["where", "--fs-path", "/small"],
        vec!["why", "--order", &first],
        vec!["leases", "--fs-path", "/small"],
        vec!["doctor"],
        vec!["top"],
        vec!["balance"],
        vec!["why", "--ministry", "2"],
        vec!["ministry", "merge", "2", "--dry-run"],
    ];
    let paths = ["large", "small", "link", "."].map(|name| top.join(name));
    questions.extend(paths.iter().map(|path| vec!["where", text(path)]));
    questions.extend(paths.iter().map(|path| vec!["why", text(path)]));
    questions.extend(paths.iter().map(|path| vec!["leases", text(path)]));
    for question in &questions {
        let piped = cluster.ctl(question).ok();
        assert!(!piped.contains('\u{1b}'), "no colours into a file: {piped:?}");
        let line =
            format!("stty cols {COLUMNS} rows 50; {} 2>/dev/null", cluster.ctl(question).line());
        let table = match question[0] {
            // On a terminal, it is a live view.
            "top" => piped,
            _ => Program::new("script").args(["-qec", &line, "/dev/null"]).ok(),
        };
        assert!(!table.trim().is_empty(), "{question:?}");
        for line in table.lines() {
            let width = line.chars().count();
            assert!(width <= COLUMNS, "{question:?}: {width} columns: {line}");
        }
        let answer = cluster.json(question);
        assert_eq!(answer["schema"], 1, "{question:?}");
    }
    healthy(&mut cluster);
}

#[test]
fn piped_tables_have_one_line_a_row_with_addresses_and_settings() {
    let cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let ctl = |line: &str| cluster.ctl(&Vec::from_iter(line.split(' '))).ok();
    let (events, table) = (cluster.json(&["events"]), ctl("events"));
    let mut rows = table.lines().skip(1);
    for event in events["events"].as_array().unwrap() {
        let row = rows.next().unwrap();
        for field in ["text", "reason"] {
            assert!(row.contains(event[field].as_str().unwrap()), "{event}: {row}");
        }
    }
    assert_eq!(ctl("why --ministry 1 --last 2").lines().count(), 2);

    let name = format!("{} at {}", &cluster.id(1)[..8], cluster.ports().node(1));
    for line in
        ["status", "ministry list", "pgs", "where :/", "balance", "scrub --progress", "events"]
    {
        // Some need a president, or list only the nodes that are alive.
        wait::until_true(MINUTE, &format!("{line} shows {name}"), || {
            cluster.ctl(&[]).args(line.split(' ')).run().out.contains(&name)
        });
    }
    assert_eq!(cluster.json(&["pool", "list"])["pools"][0]["replicas"], 3);
    let first_node = |words: &[&str]| cluster.json(words)["nodes"][0]["node"].clone();
    assert_eq!(first_node(&["upgrade", "status"]), first_node(&["node", "list"]));

    ctl("quota set :/ --bytes 2G --files 500");
    ctl("trash set :/ --keep 7d");
    let table = ctl("volume list");
    assert!(table.contains("2.0 GiB, 500 files  7d "), "{table}");
    let volume = &cluster.json(&["volume", "list"])["volumes"][0];
    let settings = ["limit_bytes", "limit_files", "keep_seconds"].map(|name| volume[name].as_u64());
    assert_eq!(settings, [2 << 30, 500, 7 * 86_400].map(Some));
}

#[test]
fn the_answers_agree_with_each_other_and_with_the_cluster() {
    let mut cluster = busy();
    let status = cluster.wait_until_healthy();
    assert_eq!(status["problems"].as_array().unwrap().len(), 0);
    assert_eq!(status["placement_groups"]["total"], status["placement_groups"]["whole"]);
    assert_eq!(status["nodes"].as_array().unwrap().len(), 5);
    let roles = cluster.json(&["roles"]);
    let roles = roles["roles"].as_array().unwrap();
    let count = |what: &dyn Fn(&Value) -> u64| roles.iter().map(what).sum::<u64>();
    let length = |value: &Value| value.as_array().unwrap().len() as u64;
    assert_eq!(count(&|role| u64::from(role["president"] == true)), 1);
    assert_eq!(count(&|role| length(&role["minister_of"])), 2);
    assert_eq!(count(&|role| length(&role["clerk_of"])), 4);
    let groups = status["placement_groups"]["total"].as_u64().unwrap();
    assert_eq!(count(&|role| role["master_of_pgs"].as_u64().unwrap()), groups);
    assert_eq!(count(&|role| role["slave_in_pgs"].as_u64().unwrap()), 2 * groups);
    // The data is on the nodes that `where` shows.
    let path = cluster.mount(0).join("large");
    let told = cluster.json(&["where", text(&path)]);
    let inode = told["inode"].as_u64().unwrap();
    let mut said: Vec<usize> = told["chunks"][0]["replicas"]
        .as_array()
        .unwrap()
        .iter()
        .map(|replica| cluster.node_of(replica["node"].as_str().unwrap()))
        .collect();
    said.sort_unstable();
    let objects = cluster.objects_of(inode);
    let found: Vec<usize> = (0..cluster.nodes())
        .filter(|node| objects.iter().any(|path| path.starts_with(cluster.data(*node))))
        .collect();
    assert_eq!(said, found);
    // Every appointment is among the events, with its reason.
    let events = cluster.json(&["events"]);
    let events = events["events"].as_array().unwrap();
    let appointed = events.iter().filter(|event| event["order"] == "appoint");
    assert!(appointed.clone().count() >= 2);
    assert!(appointed.into_iter().all(|event| !event["reason"].as_str().unwrap().is_empty()));
    let indices: Vec<u64> = events.iter().map(|event| event["index"].as_u64().unwrap()).collect();
    assert!(indices.is_sorted());
    let later = cluster.json(&["events", "--from", &indices[5].to_string()]);
    assert_eq!(later["events"][0]["index"], indices[5]);
    healthy(&mut cluster);
}

#[test]
fn each_node_serves_metrics_and_health() {
    let mut cluster = busy();
    cluster.wait_until_healthy();
    let mut masters = 0;
    for node in 0..cluster.nodes() {
        let address = cluster.ports().metrics(node);
        let (status, body) = get(&address, "/health");
        assert!(status.contains("200"), "node {node}: {status} {body}");
        let health: Value = serde_json::from_str(&body).unwrap();
        assert_eq!(health["healthy"], true, "node {node}: {health}");
        assert_eq!(health["node"], cluster.id(node));
        // The load of the process is sampled every few seconds.
        let sampled = |(_, text): &(String, String)| text.contains("ministry_process_");
        let (status, metrics) =
            wait::until(MINUTE, "a sample", || Some(get(&address, "/metrics")).filter(sampled));
        assert!(status.contains("200"), "{status}");
        check_metrics(&metrics);
        masters += usize::from(metrics.contains("ministry_storage"));
        let (status, page) = get(&address, "/");
        assert!(status.contains("200"), "{status}");
        for part in ["Ministry is well", "/a-folder-with-quite-a-long-name", "is minister"] {
            assert!(page.contains(part), "node {node}: {part} is missing in {page}");
        }
        assert!(get(&address, "/nodes").1.contains(r#"src="/graphs/0""#));
        wait::until_true(MINUTE, "the page shows the load, with graphs", || {
            let (_, page) = get(&address, "/");
            page.contains("<meter") && page.contains(r#"class="line" d="M"#)
        });
        let (_, image) = get(&address, "/graphs/0");
        assert!(image.contains("name operations"), "{image}");
        let (status, _) = get(&address, "/nothing");
        assert!(status.contains("404"), "{status}");
    }
    // The role can move while the nodes are asked.
    wait::until_true(MINUTE, "one node says that it is president", || {
        let is_president = |node: &usize| {
            let (_, body) = get(&cluster.ports().metrics(*node), "/health");
            let health: Value = serde_json::from_str(&body).unwrap();
            health["role"] == "president"
        };
        (0..cluster.nodes()).filter(is_president).count() == 1
    });
    assert!(masters > 0, "somebody stored the file");
    healthy(&mut cluster);
}

/// Checks the Prometheus text format: every sample belongs to a declared metric and has a number.
fn check_metrics(text: &str) {
    let mut described: Vec<&str> = Vec::new();
    let mut samples = 0;
    for line in text.lines().filter(|line| !line.is_empty()) {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            described.push(rest.split(' ').next().unwrap());
        } else if !line.starts_with('#') {
            let name = line.split(['{', ' ']).next().unwrap();
            let base = ["_bucket", "_sum", "_count"]
                .iter()
                .find_map(|end| name.strip_suffix(end))
                .filter(|base| described.contains(base))
                .unwrap_or(name);
            assert!(described.contains(&base), "{line}: no type");
            assert!(name.starts_with("ministry_"), "{line}");
            let value = line.rsplit(' ').next().unwrap();
            assert!(value.parse::<f64>().is_ok(), "{line}");
            samples += 1;
        }
    }
    assert!(samples > 30, "only {samples} samples");
    for wanted in ["ministry_process_", "ministry_transport_connections"] {
        assert!(text.contains(wanted), "{wanted} is missing");
    }
}

#[test]
fn a_node_that_is_gone_is_a_problem_that_status_names() {
    let mut cluster = Cluster::start();
    let victim = (0..cluster.nodes()).find(|node| *node != cluster.president()).unwrap();
    cluster.kill_node(victim);
    let id = cluster.id(victim)[..8].to_owned();
    wait::until_true(MINUTE, "status names the node", || {
        let status = cluster.json(&["status"]);
        // Until its silence is noticed, it only lags.
        let mut problems = status["problems"].as_array().unwrap().iter().map(Value::to_string);
        status["healthy"] == false && problems.any(|text| text.contains(&format!("node {id}")))
    });
    // Four nodes are left, so the cluster can do without it.
    let doctor = cluster.ctl(&["doctor"]).ok();
    assert!(doctor.split("\n\n").nth(1).unwrap().starts_with("HEALS BY ITSELF"), "{doctor}");
    assert!(doctor.contains(&id) && doctor.contains("$ systemctl start ministryd"), "{doctor}");
    cluster.start_all();
    wait::until_true(MINUTE, "all is well again", || cluster.json(&["status"])["healthy"] == true);
}

#[test]
fn clients_and_their_locks_are_seen_while_they_work() {
    let cluster = Cluster::start();
    let path = cluster.mount(0).join("locked");
    let mut file = std::fs::File::create(&path).unwrap();
    file.lock().unwrap();
    let who = cluster.json(&["who", text(&path)]);
    let lock = &who["locks"][0];
    assert_eq!((&lock["kind"], &lock["mode"]), (&"flock".into(), &"exclusive".into()), "{who}");
    assert_eq!(lock["pid"], std::process::id(), "{who}");
    assert!(cluster.ctl(&["who", text(&path)]).ok().contains("flock, exclusive"));
    let client = lock["client"].as_str().unwrap().to_owned();
    let is_open_at = |clients: &[&str]| {
        wait::until_true(MINUTE, "who shows where the file is open", || {
            cluster.json(&["who", text(&path)])["open"] == serde_json::json!(clients)
        })
    };
    is_open_at(&[&client]);
    let is_working = AtomicBool::new(true);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while is_working.load(Ordering::Relaxed) {
                file.write_all(&[7; 100_000]).unwrap();
                file.sync_all().unwrap();
            }
        });
        let load = wait::until(MINUTE, "top shows what the client writes", || {
            let top = cluster.json(&["top"]);
            let clients = top["clients"].as_array().unwrap().clone();
            let ours = clients.into_iter().find(|one| one["client"] == client.as_str())?;
            (ours["written_bytes"].as_f64()? > 0.0).then_some(ours)
        });
        let by_ministry = cluster.ctl(&["top", "--by", "ministry"]).run();
        is_working.store(false, Ordering::Relaxed);
        assert_eq!(load["address"], "127.0.0.1");
        assert!(by_ministry.out.contains("1 (/)"), "{by_ministry}");
    });
    drop(file);
    is_open_at(&[]);
    live_view(&cluster);
}

#[test]
fn top_finds_the_user_and_the_directory_that_write() {
    let cluster = Cluster::start();
    Program::script("mkdir -p home/ann/results; chown 1234 home/ann/results")
        .dir(cluster.mount(0))
        .ok();
    let writes = Program::script(
        "until [ -e stop ]; do dd if=/dev/zero of=data bs=8k count=50 conv=notrunc status=none; done",
    );
    let place = cluster.mount(0).join("home/ann/results");
    let writes = writes.dir(&place).user(1234, 1234, &[]);
    let writer = std::thread::spawn(move || writes.ok());
    wait::until_true(MINUTE, "all written bytes are those of the user, in her directory", || {
        let top = cluster.json(&["top"]);
        let [client, user, subtree] = ["clients", "users", "subtrees"].map(|rows| &top[rows][0]);
        let bytes = &client["written_bytes"];
        bytes.as_f64() > Some(1e6)
            && (user["id"] == 1234 && user["written_bytes"] == *bytes)
            && (subtree["path"] == "/home/ann" && subtree["written_bytes"] == *bytes)
    });
    std::fs::write(place.join("stop"), "").unwrap();
    writer.join().unwrap();
}

/// A live view needs a terminal, and ends with a key.
fn live_view(cluster: &Cluster) {
    let refused = cluster.ctl(&["status", "--watch"]).run();
    assert_eq!(refused.status.code(), Some(2), "{refused}");
    assert!(refused.err.contains("needs a terminal"), "{refused}");
    let command = format!("{:?}", cluster.ctl(&["status", "--watch"]).line());
    let line = format!(
        "(until grep -qs president screen; do sleep 0.05; done; printf q) | script -qefc {command} screen"
    );
    let shown = Program::script(&line).dir(&cluster.scratch()).env("TERM", "xterm").ok();
    assert!(shown.contains("president") && shown.contains("q: end"), "{shown:?}");
    let lines = Program::script(&format!(
        "{} | head -2",
        cluster.ctl(&["roles", "--watch", "--json"]).line()
    ))
    .ok();
    let documents =
        lines.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    assert_eq!(documents.filter(|document| document["roles"].is_array()).count(), 2);
}

#[test]
fn errors_end_with_the_code_of_their_kind() {
    let cluster = Cluster::start();
    let code = |program: Program| {
        let ended = program.run();
        assert!(!ended.err.trim().is_empty(), "{ended}");
        assert!(!ended.err.contains("panicked"), "{ended}");
        ended.status.code()
    };
    assert_eq!(code(cluster.ctl(&["fly"])), Some(2));
    assert_eq!(code(cluster.plain_ctl().args(["status"])), Some(4));
    let nobody = cluster.ports().spare(0);
    assert_eq!(code(cluster.ctl(&["--address", &nobody, "--timeout", "1s", "status"])), Some(3));
    assert_eq!(code(cluster.ctl(&["where", "/etc/passwd"])), Some(1), "not on a mount");
    assert_eq!(code(cluster.ctl(&["where", "--fs-path", "/missing"])), Some(1));
    assert_eq!(code(cluster.ctl(&["umount"]).arg(cluster.scratch())), Some(2), "not a mount");
    let full = cluster.scratch().join("full");
    std::fs::create_dir(&full).unwrap();
    std::fs::write(full.join("f"), "").unwrap();
    let identity = cluster.new_client("another");
    let mount = cluster.ctl(&["mount", "--identity"]).arg(&identity);
    assert_eq!(code(mount.clone().arg(&full)), Some(2), "not empty");
    assert_eq!(code(mount.arg(cluster.scratch().join("missing"))), Some(2));
}

#[track_caller]
fn refused(program: Program, code: i32, cause: &str) {
    let ended = program.run();
    assert!(ended.status.code() == Some(code) && ended.err.contains(cause), "{cause}: {ended}");
}

#[test]
fn migrations_refuse_bad_input_and_name_what_stays() {
    let mut cluster = Cluster::start();
    let top = cluster.mount(0).to_owned();
    Program::script("mkdir -p tree/deep other; touch tree/db tree/deep/{1..40}").dir(&top).ok();
    let ministry =
        |cluster: &Cluster, line: &str| cluster.ctl(&["ministry"]).args(line.split(' ')).dir(&top);
    let [one, two] = [0, 1].map(|node| cluster.id(node).to_owned());
    for (line, code, cause) in [
        ("split missing", 1, "no such file"),
        ("split tree/db", 1, "only a directory"),
        ("split /", 1, "root"),
        ("split /tree/../other", 2, "'..'"),
        ("split tree --nodes x,y,z", 1, "no node 'x'"),
        (&format!("split tree --nodes {one},{two},{one}"), 1, "different"),
        ("move tree --to 9", 1, "no ministry 9"),
        ("merge 1", 1, "ministry 1"),
        ("merge tree", 1, "no ministry begins at /tree"),
        ("cancel 1", 1, "migrat"),
        ("clerks 1 3", 1, "nodes"),
    ] {
        refused(ministry(&cluster, line), code, cause);
    }
    let json =
        |program: Program| serde_json::from_str::<Value>(&program.arg("--json").ok()).unwrap();
    assert_eq!(json(ministry(&cluster, "split tree --dry-run"))["inodes"], 43);
    assert_eq!(cluster.json(&["ministries"])["ministries"].as_array().unwrap().len(), 1);

    // The stopped mount holds the split up until the president is dead.
    cluster.wait_until_healthy();
    let split = cluster.ctl(&["ministry", "split", "/tree", "--wait", "--batch-inodes", "4"]);
    cluster.mount_process(0).process().signal(libc::SIGSTOP);
    let waiting = std::thread::spawn(move || json(split));
    wait::until_true(MINUTE, "status shows the split", || {
        cluster.json(&["status"])["migrations"][0]["path"] == "/tree"
    });
    let second = cluster.ctl(&["ministry", "merge", "2", "--into", "1"]).run();
    cluster.kill_node(cluster.president());
    cluster.mount_process(0).process().signal(libc::SIGCONT);
    assert!(second.status.code() == Some(1) && second.err.contains("is migrating"), "{second}");
    let done = waiting.join().unwrap();
    assert!(done["state"] == "done" && done["moved_inodes"] == 43, "{done}");
    cluster.start_all();
    cluster.wait_until_healthy();
    refused(ministry(&cluster, "merge tree/deep"), 1, "no ministry begins");

    let database = std::fs::File::open(top.join("tree/db")).unwrap();
    database.lock().unwrap();
    let merge = ministry(&cluster, "merge tree --wait").run();
    assert!(merge.status.code() == Some(1) && merge.out.contains("  /tree/db\n"), "{merge}");
    assert!(merge.err.contains("ministry 2 could not be removed"), "{merge}");
    drop(database);
    assert_eq!(json(ministry(&cluster, "merge tree --wait"))["state"], "done");
    let history = cluster.ctl(&["why", "--ministry", "2", "--last", "99"]).ok();
    assert!(history.contains(" split ") && history.contains(" remove-ministry "), "{history}");
    for node in 0..cluster.nodes() {
        wait::until_true(MINUTE, "the series of the removed ministry are gone", || {
            let (_, page) = get(&cluster.ports().metrics(node), "/metrics");
            !page.contains("group=\"2\"") && !page.contains("ministry=\"2\"")
        });
    }
}

#[test]
fn rm_removes_only_a_tree_that_is_named_beyond_doubt() {
    let cluster = Cluster::start();
    let (top, local) = (cluster.mount(0), cluster.scratch());
    let make = format!(
        "mkdir -p a/b/c b twice .{0}/twice .{1}/local {1}/local {1}/bound; touch file; ln -s a/b link",
        text(top),
        text(&local)
    );
    Program::script(&make).dir(top).ok();
    rustix::mount::mount_bind(top.join("a"), local.join("bound")).unwrap();
    let rm = |path: &str| cluster.ctl(&["rm", path]).dir(top);
    let list = || Program::script("find | sort").dir(top).ok();
    let before = list();
    for (path, code, cause) in [
        ("/", 2, "the root"),
        (text(top), 2, "mount point"),
        ("a/.", 2, "'.'"),
        ("a/b/..", 2, "'..'"),
        ("missing", 1, "o such file"),
        ("/missing/a", 1, "o such file"),
        ("file", 1, "only a directory"),
        ("link/", 1, "only a directory"),
        (text(&top.join("twice")), 2, "could mean /twice"),
        (text(&local.join("local")), 2, "outside of a Ministry mount"),
    ] {
        refused(rm(path), code, cause);
    }
    assert!(
        rm(text(&local.join("bound/b"))).arg("--dry-run").ok().starts_with("would remove /a/b:")
    );
    ministry_tests::sandbox::detach(&local.join("bound"));
    assert_eq!(list(), before);

    // `..` follows the link, as for rm(1).
    assert!(rm("link/../b").ok().starts_with("removed /a/b;"));
    assert!(!top.join("a/b").exists() && top.join("b").exists());
    assert_eq!(cluster.json(&["rm", text(&top.join("a"))])["path"], "/a");
    rm(text(&top.join("twice"))).arg("--fs-path").ok();
    rm("/twice").ok();
    assert!(!list().contains("twice"));
}
