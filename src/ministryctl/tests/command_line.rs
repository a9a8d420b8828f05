//! `ministryctl` as a process: one-line errors, exit codes, no side effects of a refused command.

use std::process::{Command, Output};
use std::time::Instant;

fn ministryctl(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_ministryctl"))
        .args(arguments)
        .env_remove("MINISTRY_ADMIN")
        .output()
        .unwrap()
}

fn code(output: &Output) -> Option<i32> {
    output.status.code()
}

/// Returns the only line on standard error.
fn line(output: &Output) -> String {
    let text = String::from_utf8(output.stderr.clone()).unwrap();
    assert_eq!(text.trim_end().lines().count(), 1, "one line: {text}");
    assert!(text.starts_with("ministryctl: "), "{text}");
    text
}

const COMMANDS: &[&[&str]] = &[
    &["network", "create"],
    &["invite"],
    &["client", "join"],
    &["operator", "join"],
    &["status"],
    &["roles"],
    &["events"],
    &["ministries"],
    &["ministry", "create"],
    &["pgs"],
    &["where"],
    &["node", "list"],
    &["mount"],
    &["umount"],
];

#[test]
fn every_command_explains_itself_within_a_hundred_columns() {
    for command in COMMANDS.iter().copied().chain([&[][..]]) {
        let output = ministryctl(&[command, &["--help"]].concat());
        assert_eq!(code(&output), Some(0), "{command:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        for line in text.lines() {
            assert!(line.chars().count() <= 100, "{command:?}: {line}");
        }
    }
}

#[test]
fn wrong_usage_ends_with_two() {
    for arguments in [
        &[][..],
        &["fly"],
        &["status", "--timeout", "soon"],
        &["status", "--address", "nowhere"],
        &["invite"],
        &["invite", "--node", "--operator"],
        &["where"],
        &["client", "join", "hello", "--identity", "/nonexistent/x"],
        &["where", "--fs-path", "a/b"],
    ] {
        assert_eq!(code(&ministryctl(arguments)), Some(2), "{arguments:?}");
    }
}

#[test]
fn missing_credentials_end_with_four_and_say_what_to_do() {
    for command in [&["status"][..], &["invite", "--node"], &["events"], &["pgs"]] {
        let output = ministryctl(&[&["--admin", "/nonexistent/admin"], command].concat());
        assert_eq!(code(&output), Some(4), "{command:?}");
        let line = line(&output);
        assert!(line.contains("/nonexistent/admin") && line.contains("--admin"), "{line}");
    }
}

#[test]
fn a_path_outside_of_every_mount_is_refused() {
    let output = ministryctl(&["where", "/etc/passwd"]);
    assert_eq!(code(&output), Some(1));
    assert!(line(&output).contains("--fs-path"));
}

#[test]
fn a_cluster_that_does_not_answer_ends_with_three_in_time() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let (data, admin) = (at("data"), at("admin"));
    // A free port: nothing listens there after the listener is dropped.
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let listen = port.to_string();
    let made = ministryctl(&[
        "--admin", &admin, "network", "create", "--data", &data, "--listen", &listen,
    ]);
    assert_eq!(code(&made), Some(0), "{}", String::from_utf8_lossy(&made.stderr));
    for command in [&["status"][..], &["invite", "--node"]] {
        let begun = Instant::now();
        let flags = ["--admin", &admin, "--timeout", "300ms"];
        let output = ministryctl(&[&flags[..], command].concat());
        assert_eq!(code(&output), Some(3), "{command:?}");
        assert!(line(&output).contains(&listen), "it names the node");
        // The default is 10 s.
        assert!(begun.elapsed().as_secs() < 9, "{command:?} took {:?}", begun.elapsed());
    }
}

#[test]
fn the_help_groups_the_commands_and_keeps_global_options_apart() {
    for (command, heading, inside, outside) in [
        ("--help", "Commands to set up a cluster:", "\n  network ", "\n  mount "),
        ("help", "Commands to use the file system:", "\n  mount ", "\n  status "),
        ("node drain -h", "Options:", "--lost", "--json"),
        ("node drain -h", "Global options:", "--json", "--lost"),
    ] {
        let help =
            String::from_utf8(ministryctl(&Vec::from_iter(command.split(' '))).stdout).unwrap();
        let part = help.split("\n\n").find(|part| part.starts_with(heading));
        assert!(part.is_some_and(|it| it.contains(inside) && !it.contains(outside)), "{help}");
    }
}

#[test]
fn with_json_an_error_is_a_document_on_standard_error() {
    for (command, exit_code, kind, text) in [
        ("where /etc/passwd --json", 1, "failed", "--fs-path"),
        ("fly --json", 2, "usage", "'fly'"),
        ("--json node", 2, "usage", "subcommand"),
        ("--json where", 2, "usage", "<PATH>"),
        ("--json status --admin /nonexistent/a\nb", 4, "credentials", "/nonexistent/a"),
    ] {
        let output = ministryctl(&Vec::from_iter(command.split(' ')));
        assert_eq!((code(&output), output.stdout.len()), (Some(exit_code), 0), "{command}");
        let line = String::from_utf8(output.stderr).unwrap();
        let error: serde_json::Value = line.parse().expect(&line);
        assert!(line.lines().count() == 1 && error["schema"] == 1, "{line}");
        assert!(error["kind"] == kind && error["exit_code"] == exit_code, "{line}");
        assert!(error["error"].as_str().unwrap().contains(text), "{line}");
    }
    assert!(ministryctl(&["--json", "--help"]).status.success());
    assert!(ministryctl(&["hold", "--fly", "--", "--json"]).stderr.starts_with(b"error: "));
}
