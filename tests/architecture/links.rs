//! Finds broken links in Markdown, and broken references to the manual in all other text.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use crate::root;

/// The text of each file, by its path from the root. It is empty for folders and binary files.
type Tree = BTreeMap<PathBuf, String>;

const FOLDERS: [&str; 9] =
    [".cargo", ".ci", ".config", "deploy", "docs", "raft", "roles", "src", "tests"];

fn read_tree(folder: &Path, tree: &mut Tree) {
    for entry in std::fs::read_dir(root().join(folder)).expect("a folder").flatten() {
        let path = folder.join(entry.file_name());
        if entry.path().is_dir() && FOLDERS.iter().any(|top| path.starts_with(top)) {
            read_tree(&path, tree);
        }
        tree.insert(path, std::fs::read_to_string(entry.path()).unwrap_or_default());
    }
}

/// Returns the lines outside of code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2).flat_map(str::lines)
}

/// Returns the anchors of the headings, as GitHub forms them.
fn anchors(page: &str) -> impl Iterator<Item = String> {
    prose(page).filter(|line| line.starts_with('#')).map(|heading| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    })
}

/// Returns the targets of inline links, pictures and link definitions.
fn links(page: &str) -> impl Iterator<Item = &str> {
    let inline = prose(page).flat_map(|line| line.split("](").skip(1));
    let defined = prose(page).filter_map(|line| Some(line.strip_prefix('[')?.split_once("]: ")?.1));
    inline.chain(defined).filter_map(|rest| rest.split([')', ' ']).next())
}

/// Returns the words that name a page, or anything else in the manual's folder.
fn mentions(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_alphanumeric() && !"/.-_#:".contains(c));
    let words = words.filter(|word| !word.contains("://")).flat_map(|word| word.split(':'));
    words.map(|word| word.trim_matches(['.', '/'])).filter_map(|word| {
        let word = word.strip_prefix("usr/share/doc/ministry/").unwrap_or(word);
        let word = word.find("/docs/").map_or(word, |slash| &word[slash + 1..]);
        (word.starts_with("docs/") || word.ends_with(".md") || word.contains(".md#"))
            .then_some(word)
    })
}

/// Returns the path to which a relative link on this page leads, unless it leaves the tree.
fn resolve(page: &Path, link: &str) -> Option<PathBuf> {
    let mut path = if link.is_empty() { page } else { page.parent()? }.to_owned();
    for part in Path::new(link).components() {
        match part {
            Component::ParentDir => path = path.parent()?.to_owned(),
            Component::CurDir => {}
            name => path.push(name),
        }
    }
    Some(path)
}

fn broken(tree: &Tree) -> Vec<String> {
    let has = |text: &str, anchor: &str| anchor.is_empty() || anchors(text).any(|it| it == anchor);
    let mut found = Vec::new();
    for (file, text) in tree {
        let page = if file.extension().is_some_and(|it| it == "md") { text.as_str() } else { "" };
        for link in links(page).filter(|link| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = resolve(file, path).and_then(|path| tree.get(&path));
            if !target.is_some_and(|text| has(text, anchor)) {
                found.push(format!("{}: {link}", file.display()));
            }
        }
        // Running text may leave out the first folders of a path.
        for mention in mentions(text) {
            let (end, anchor) = mention.split_once('#').unwrap_or((mention, ""));
            if !tree.iter().any(|(path, text)| path.ends_with(end) && has(text, anchor)) {
                found.push(format!("{}: {mention}", file.display()));
            }
        }
    }
    found.sort();
    found.dedup();
    found
}

#[test]
fn links_and_references_to_the_manual_lead_somewhere() {
    let mut tree = Tree::new();
    read_tree(Path::new(""), &mut tree);
    // The examples below are broken on purpose.
    tree.get_mut(Path::new(file!())).expect("the sources were found").clear();
    let broken = broken(&tree);
    assert!(broken.is_empty(), "these lead nowhere:\n{}", broken.join("\n"));
}

#[test]
fn each_kind_of_broken_reference_is_found() {
    for (file, template, good, bad) in [
        ("README.md", "[a](@)", "docs/a.md", "a.md"),
        ("README.md", "[a]: @", "docs", "../docs"),
        ("docs/b.md", "[a](../docs/a.md#@)", "the-fsync-call", "comment"),
        ("docs/b.md", "# Top\n[up](#@)", "top", "bottom"),
        ("src/lib.rs", "//! See `docs/@`.", "a.md", "gone/0009"),
        ("src/lib.rs", "bail!(\"see @.\")", "a.md#the-fsync-call", "a.md#gone"),
        ("alerts.yml", "runbook_url: @", "docs/a.md", "docs/b.md"),
        ("a.service", "Documentation=file:/usr/share/doc/ministry/docs/@", "a.md", "b.md"),
    ] {
        for (target, is_good) in [(good, true), (bad, false)] {
            let tree = Tree::from([
                ("docs".into(), String::new()),
                ("docs/a.md".into(), "## The `fsync` call\n```\n# comment\n```\n".into()),
                (file.into(), template.replace('@', target)),
            ]);
            assert_eq!(broken(&tree).is_empty(), is_good, "{template} with {target}");
        }
    }
}
