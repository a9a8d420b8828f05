//! The tests that start programs depend on real time only where they say so.

use std::path::Path;

use ministry_tests::Program;

use crate::root;

/// The benchmark measures time, and that of the simulation is virtual.
const EXEMPT: [&str; 3] = ["tests/architecture", "tests/bench", "tests/simulation"];

/// Returns the text of a line's comment, in Rust or Python.
fn comment(line: &str) -> Option<&str> {
    line.split_once("// ").or(line.split_once("# ")).map(|(_, text)| text)
}

fn is_comment(line: &str) -> bool {
    ["//", "# "].iter().any(|mark| line.trim_start().starts_with(mark))
}

fn gives_reason(line: &str) -> bool {
    comment(line)
        .and_then(|text| text.strip_prefix("Sleep:"))
        .is_some_and(|why| !why.trim().is_empty())
}

/// Returns the numbers of the lines that sleep without a reason, on the line or in the comment above it.
fn unexplained(code: &str) -> Vec<usize> {
    let lines = Vec::from_iter(code.lines());
    let sleeps = |line: &str| {
        !is_comment(line) && ["sleep(", "sleep_until("].iter().any(|call| line.contains(call))
    };
    let is_explained = |at: usize| {
        let mut above = lines[..at].iter().rev().take_while(|line| is_comment(line));
        gives_reason(lines[at]) || above.any(|line| gives_reason(line))
    };
    (0..lines.len())
        .filter(|at| sleeps(lines[*at]) && !is_explained(*at))
        .map(|at| at + 1)
        .collect()
}

#[test]
fn each_sleep_gives_its_reason() {
    let files = Program::script("find tests src/csi/tests -name '*.rs' -o -name '*.py'");
    let files = files.dir(&root()).ok();
    let is_checked = |file: &&str| !EXEMPT.iter().any(|folder| Path::new(file).starts_with(folder));
    let files = Vec::from_iter(files.lines().filter(is_checked));
    assert!(files.len() > 100, "the sources were found");
    let mut found = Vec::new();
    for file in files {
        let code = std::fs::read_to_string(root().join(file)).unwrap();
        found.extend(unexplained(&code).iter().map(|line| format!("{file}:{line}")));
    }
    assert!(
        found.is_empty(),
        "wait for a condition, or give the reason in a comment that begins with `Sleep:`: {found:#?}"
    );
}

#[test]
fn a_reason_counts_only_for_the_sleep_next_to_it() {
    for (code, expected) in [
        ("a();\nsleep(A);", &[2][..]),
        ("// Sleep: why.\nsleep(A);\nsleep(B);", &[3]),
        ("// Sleep: why,\n// and more.\nthread::sleep(A);", &[]),
        ("// Sleep: why.\n\nsleep_until(A);", &[3]),
        ("// Sleep:\nsleep(A);", &[2]),
        ("// Another comment.\nsleep(A);", &[2]),
        ("time.sleep(1)  # Sleep: why.\ntime.sleep(2)", &[2]),
        ("    # Sleep: why.\n    time.sleep(1)", &[]),
        ("// It calls sleep(A).", &[]),
    ] {
        assert_eq!(unexplained(code), expected, "{code}");
    }
}

/// A renamed test would silently leave the list.
#[test]
fn each_line_of_the_timed_list_names_an_integration_test() {
    let list = std::fs::read_to_string(root().join("tests/timed")).unwrap();
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (module, name) = line.rsplit_once("::").expect("a module");
        let file = format!("tests/integration/{}.rs", module.replace("::", "/"));
        let code = std::fs::read_to_string(root().join(file)).unwrap_or_default();
        assert!(code.contains(&format!("#[test]\nfn {name}")), "no test begins with {line}");
    }
}
