//! The shell scripts in the tests have no checks that cannot fail.
//!
//! `bash -e` ignores the result of `! a`, and that of `a` in `a && b`. Both count at the very end
//! of a script, but only until a line is added. So they are allowed in conditions alone.

use ministry_tests::Program;

use crate::{root, sources};

/// Returns the string literals of Rust code, with their escapes.
fn literals(mut code: &str) -> Vec<&str> {
    let mut found = Vec::new();
    while let Some(first) = code.chars().next() {
        let hashes = code.strip_prefix('r').map(|rest| rest.trim_start_matches('#'));
        code = if code.starts_with("//") {
            code.split_once('\n').unwrap_or_default().1
        } else if let Some(rest) = code.strip_prefix("'\"'").or(code.strip_prefix("'\\\"'")) {
            rest
        } else if let Some(raw) = hashes.and_then(|rest| rest.strip_prefix('"')) {
            let end = format!("\"{}", "#".repeat(code.len() - raw.len() - 2));
            let (literal, rest) = raw.split_once(&end).expect("the string ends");
            found.push(literal);
            rest
        } else if let Some(plain) = code.strip_prefix('"') {
            let mut is_escaped = false;
            let end = plain.split_once(|next| {
                let ends = next == '"' && !is_escaped;
                is_escaped = next == '\\' && !is_escaped;
                ends
            });
            let (literal, rest) = end.expect("the string ends");
            found.push(literal);
            rest
        } else {
            &code[first.len_utf8()..]
        };
    }
    found
}

fn is_unchecked(command: &str) -> bool {
    let words = command.split(|next: char| next.is_whitespace() || next == '(');
    let words: Vec<&str> = words
        .filter(|word| !word.is_empty())
        .take_while(|word| !["if", "elif", "while", "until", "[[", "#"].contains(word))
        .collect();
    let before_command = ["then", "else", "do", "{", "{{", "||", "&"];
    matches!(words[..], ["!", _, ..])
        || words.windows(2).any(|pair| pair[1] == "!" && before_command.contains(&pair[0]))
        || words.iter().skip(1).any(|word| *word == "&&")
}

fn unchecked(code: &str) -> Vec<&str> {
    let lines = literals(code).into_iter().flat_map(|script| script.split("\\n"));
    lines.flat_map(|line| line.split(['\n', ';'])).filter(|command| is_unchecked(command)).collect()
}

#[test]
fn no_script_has_a_command_whose_result_is_ignored() {
    let mut files = Vec::new();
    sources(&root().join("tests"), &mut files);
    files.retain(|(path, _)| !path.ends_with("architecture/shell.rs"));
    let found = files.iter().map(|(path, code)| (path, unchecked(code)));
    let found: Vec<_> = found.filter(|(_, commands)| !commands.is_empty()).collect();
    assert!(found.is_empty(), "write `fails a` for `! a`, and `a; b` for `a && b`: {found:#?}");
}

#[test]
fn ignored_results_are_found_only_in_scripts_and_outside_of_conditions() {
    for script in ["! a", "a \"b\"; ! c", "a\n  ! b", "f() { ! a; }", "do ! a", "a && b; c"] {
        assert_eq!(
            unchecked(&format!("f('\"', {script:?}, r#\"{script}\"#)")).len(),
            2,
            "{script}"
        );
    }
    for script in ["if ! a && b; then c; fi", "[ ! -e a ]", "find ! -user 1", "[[ a && b ]]"] {
        assert_eq!(unchecked(&format!("// \"! a\"\na && f({script:?})")), [""; 0]);
    }
}

#[test]
fn a_script_ends_if_a_command_does_not_fail_as_it_must() {
    Program::script("fails false; fails_with 'Not a directory' ls /dev/null/a").ok();
    for check in [
        "fails true",
        "fails /no/such/program",
        "echo a | fails grep a",
        "false | fails grep a",
        "fails_with a echo a",
        "fails_with a false",
        "a=$(false; true)",
    ] {
        Program::script(&format!("{check}; true")).fails();
    }
}
