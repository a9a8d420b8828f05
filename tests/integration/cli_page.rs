//! Generates the page of commands from the help of the programs.

use ministry_tests::Program;
use ministry_tests::cluster::binaries;
use ministry_tests::pages::assert_current;

const INTRODUCTION: &str = "\
# Commands

This page is made from the help of the programs, which also has examples;
`MINISTRY_UPDATE_DOCS=1 tests/run integration cli_page` writes it anew.

A `TIME` has units: `500ms`, `30s`, `1m30s`, `2h`, `1d`. Scripts should use `--json`, whose fields stay in
later releases; tables and messages may change. In JSON, ids are hexadecimal, times RFC 3339 in UTC, sizes bytes, and absent values
`null`. `status` and `doctor` also exit with 0 when they report problems.

If a command fails with `--json`, the last line on standard error is a document with the fields `error` (the message),
`exit_code` and `kind`. The kinds of the codes 1 to 5 are `failed`, `usage`, `unreachable`, `credentials` and `unknown`.
Text is wrapped only on a terminal. In a pipe or a file, each row of a table is one line.

| variable | meaning |
|---|---|
| `MINISTRY_ADMIN`, `MINISTRY_IDENTITY` | defaults of `--admin`, and of a mount's `--identity` |
| `MINISTRY_LOG` | log filter, such as `info,ministry_raft=debug` |
| `MINISTRY_MAX_LEVEL` | highest feature level that a node or mount announces; holds off the end of an [upgrade](../operations/upgrade.md) |
| `TMPDIR` | where a mount keeps copies of mapped pages; by default `/var/tmp` |
| `TOKIO_WORKER_THREADS` | worker threads of a node or mount; by default one for every two cores |
| `XDG_CONFIG_HOME`, `XDG_STATE_HOME` | replace `~/.config` and `~/.local/state` |
";

/// A command, argument or option with its description.
type Entry = (String, String);

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the paragraph that begins with this title, without the title.
fn section<'a>(help: &'a str, title: &str) -> Option<&'a str> {
    help.split("\n\n").find_map(|paragraph| paragraph.strip_prefix(title))
}

/// Returns the entries of all paragraphs whose headings begin with this title.
fn entries(help: &str, title: &str) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    let paragraphs = help.split("\n\n").filter(|paragraph| paragraph.starts_with(title));
    for line in paragraphs.flat_map(|paragraph| paragraph.lines().skip(1)) {
        // Names are indented by at most six blanks, wrapped descriptions by more.
        if let Some(more) = line.strip_prefix("       ") {
            let (_, text) = entries.last_mut().expect("a description follows a name");
            *text = one_line(&format!("{text} {more}"));
        } else {
            let (name, text) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
            entries.push((name.to_owned(), one_line(text)));
        }
    }
    entries.retain(|(name, _)| name != "help" && name != "-h, --help");
    entries
}

/// Describes a command and all below it, without the options that it inherits.
fn describe(command: &[&str], about: &str, inherited: &[Entry]) -> String {
    // The help shows the values of variables.
    let program = Program::new("env").arg("-i").arg(binaries().join(command[0]));
    let help = program.args(&command[1..]).arg("-h").ok();
    let options =
        ["Arguments:", "Options:", "Global options:"].map(|title| entries(&help, title)).concat();
    let subcommands = entries(&help, "Commands");
    let mut text = if let [program] = command {
        let codes = one_line(section(&help, "Exit codes:").expect("exit codes"));
        format!("\n## {program}\n\nExit codes: {codes}\n")
    } else if subcommands.is_empty() {
        let usage = one_line(section(&help, "Usage:").expect("a line of usage"));
        format!("\n### `{}`\n\n{about}.\n", usage.replace(" [OPTIONS]", ""))
    } else {
        String::new()
    };
    let own = options.iter().filter(|option| !inherited.contains(option));
    let list: Vec<String> = own.map(|(name, meaning)| format!("* `{name}`: {meaning}")).collect();
    if !list.is_empty() {
        text += &format!("\n{}\n", list.join("\n"));
    }
    for (name, about) in &subcommands {
        text += &describe(&[command, &[name.as_str()]].concat(), about, &options);
    }
    text
}

#[test]
fn the_page_of_commands_says_what_the_programs_accept() {
    let programs = ["ministryctl", "ministryd"].map(|program| describe(&[program], "", &[]));
    assert_current("docs/reference/cli.md", &[INTRODUCTION, &programs.concat()].concat());
}
