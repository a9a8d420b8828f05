//! Generates the page of settings from the example file, which a test of `ministryd` compares with
//! the defaults in the code.

use ministry_tests::pages::assert_current;

const INTRODUCTION: &str = "\
# Settings of a node

A node reads `ministryd.toml` in its data folder when it starts, and refuses unknown keys. [Flags](cli.md#ministryd) override
the file. The times of leases and elections are [fixed](limits.md). Mounts have [options](../operations/mount.md#options) instead.

This page is made from `deploy/config/ministryd.toml`; `MINISTRY_UPDATE_DOCS=1 tests/run unit` writes it anew.
";

const TABLE_HEAD: &str = "\n| setting | default | meaning |\n|---|---|---|\n";

/// Converts a comment and the setting or section below it.
fn entry(paragraph: &str) -> String {
    let (comment, last) = paragraph.trim().rsplit_once('\n').expect("each setting has a comment");
    let lines = comment.lines().map(|line| line.strip_prefix("# ").expect("a line of comment"));
    let meaning = lines.collect::<Vec<_>>().join(" ");
    let Some((name, value)) = last.split_once(" = ") else {
        return format!("\n## `{last}`\n\n{meaning}\n{TABLE_HEAD}");
    };
    match name.strip_prefix("# ") {
        Some(name) => format!("| `{name}` | none | {meaning} Example: `{value}` |\n"),
        None => format!("| `{name}` | `{value}` | {meaning} |\n"),
    }
}

#[test]
fn the_page_of_settings_says_what_the_example_file_has() {
    let paragraphs = include_str!("../../deploy/config/ministryd.toml").split("\n\n");
    // The first paragraph is about the file itself.
    let entries: String = paragraphs.skip(1).map(entry).collect();
    assert_current(
        "docs/reference/configuration.md",
        &[INTRODUCTION, TABLE_HEAD, &entries].concat(),
    );
}
