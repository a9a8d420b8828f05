//! Generates docs/semantics.md from the cases and checks that it is up to date.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::PathBuf;

use crate::cases;
use crate::differences::DIFFERENCES;

/// Maximum line length of the page.
const COLUMNS: usize = 118;

const OPENING: &str = "\
# Semantics

The behaviour of the file system, sentence by sentence. Each sentence has a name, and a test case of that name in
`tests/semantics` checks it. On a mount every sentence must hold. On a local ext4 every sentence must hold except those listed
under [Differences](#differences-from-a-local-file-system). `tests/run semantics` runs all cases as root and as three ordinary
users (one with a supplementary group); `MINISTRY_CASES=rename tests/run semantics` runs those whose names begin with `rename`.

This page is generated from the cases: run the test `the_page_says_what_the_cases_run` with `MINISTRY_WRITE_PAGE=1`. A call
that is not mentioned behaves as on a local disk under Linux. The [limits](limits-today.md) and the
[differences from POSIX](reference/posix-differences.md) take precedence.
";

const DIFFERENCES_INTRO: &str = "\
These sentences do not hold on ext4. The tests fail if another sentence does not hold there, or if one of these does.
";

const SPLITS: &str = "\
The president [splits and merges](operations/balancing.md) the tree while programs use it. Inode numbers, file handles, open
files, locks and listings under way stay valid. A program can notice a split in four ways:

* Calls pause shortly while their inodes move.
* A rename, link or removal that involves two ministries is slower.
* Processes that wait for each other's locks on files of different ministries get no `EDEADLK` (`lock-11`). They wait.
* A client machine that loses power loses the last of its [unsynced changes](durability.md) in each ministry. So a later change in one
  ministry can survive an earlier change in another.

`ministryctl ministry pin` exempts a ministry from automatic splits.
";

fn path() -> PathBuf {
    ministry_tests::root().join("docs/semantics.md")
}

fn wrapped(text: &str, indent: &str) -> String {
    let mut lines = String::new();
    let mut column = 0;
    for word in text.split_whitespace() {
        if column > 0 && column + 1 + word.chars().count() > COLUMNS {
            let _ = write!(lines, "\n{indent}");
            column = indent.len();
        } else if column > 0 {
            lines.push(' ');
            column += 1;
        }
        lines.push_str(word);
        column += word.chars().count();
    }
    lines
}

fn rendered() -> String {
    let mut page = String::from(OPENING);
    for section in cases::SECTIONS {
        let _ = write!(page, "\n## {}\n\n", section.title);
        if !section.intro.is_empty() {
            let _ = write!(page, "{}\n\n", wrapped(section.intro, ""));
        }
        for case in section.cases {
            let sentence = wrapped(&format!("* `{}` {}", case.id, case.says), "  ");
            let _ = writeln!(page, "{sentence}");
        }
    }
    let _ = write!(page, "\n## Differences from a local file system\n\n{DIFFERENCES_INTRO}\n");
    let _ = write!(page, "| sentence | on ext4 | reason |\n|---|---|---|\n");
    for one in DIFFERENCES {
        let _ = writeln!(page, "| `{}` | {} | {} |", one.sentence, one.there, one.reason);
    }
    let _ = write!(page, "\n## Splits and merges\n\n{SPLITS}");
    page
}

#[test]
fn the_page_says_what_the_cases_run() {
    let wanted = rendered();
    if std::env::var_os("MINISTRY_WRITE_PAGE").is_some() {
        std::fs::write(path(), &wanted).unwrap();
    }
    let found = std::fs::read_to_string(path()).expect("docs/semantics.md is there");
    for (number, (found, wanted)) in found.lines().zip(wanted.lines()).enumerate() {
        assert_eq!(found, wanted, "docs/semantics.md, line {}", number + 1);
    }
    assert_eq!(found.lines().count(), wanted.lines().count(), "docs/semantics.md");
}

#[test]
fn every_sentence_has_a_name_of_its_own_and_every_difference_a_sentence() {
    let mut ids = BTreeSet::new();
    for case in cases::all() {
        assert!(ids.insert(case.id), "two sentences are called {}", case.id);
        assert!(case.says.ends_with('.') && !case.says.contains("  "), "{}", case.id);
    }
    assert!(ids.len() >= 300, "{} sentences", ids.len());
    let mut listed = BTreeSet::new();
    for difference in DIFFERENCES {
        assert!(ids.contains(difference.sentence), "{}", difference.sentence);
        assert!(listed.insert(difference.sentence), "{} is listed twice", difference.sentence);
    }
}
