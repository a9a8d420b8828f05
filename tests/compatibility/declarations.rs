//! The declarations of stored types, of messages and of JSON documents.
//!
//! Many records are private, and bytes show neither a wider integer nor a swap of equal values.
//! So this reads the source, as rustfmt lays it out. A type may move within its crate. Its name
//! and those of its fields stay, because a rename cannot be told from another meaning.

use std::collections::{BTreeMap, BTreeSet};

use crate::release::Release;
use crate::source;

/// All serialized types of these crates are stored, and so is whatever they contain.
const STORING: [&str; 2] = ["src/namespace", "roles"];
/// Crates with types that those of other crates contain.
const SHARED: [&str; 2] = ["src/types", "src/wire"];
/// Other stored types, with the index of a stash and what a mount hands to its next process.
const ROOTS: [(&str, &str); 8] = [
    ("raft", "Kind"),
    ("src/fuse", "Carried"),
    ("src/fuse", "Setup"),
    ("src/mirror", "Record"),
    ("src/types", "Event"),
    ("src/wire", "Applied"),
    ("src/wire", "Entry"),
    ("src/wire", "Vote"),
];

/// Several modules have an alias of this name, and the parser cannot tell them apart.
const AMBIGUOUS: (&str, &str) = ("src/fuse", "Key");
/// Where the types of JSON and TOML documents are: of outputs, of local files, and of messages between local processes.
const JSON: [&str; 13] = [
    "src/report",
    "src/telemetry/src/http.rs",
    "src/ministryctl/src/commands/cluster/balance",
    "src/mirror/src/manifest",
    "src/mirror/src/mirror/moments.rs",
    "src/mirror/src/trees/tree.rs",
    "src/mirror/src/signing.rs",
    "src/mirror/src/stash",
    "src/admin/src/settings/file.rs",
    "src/admin/src/watchdog/order.rs",
    "src/audit/src/log",
    "src/mount/src/channel.rs",
    "src/csi/src/mounter.rs",
];

struct Declaration {
    is_enum: bool,
    is_alias: bool,
    /// Attributes of serde on the whole type.
    attributes: String,
    /// Fields or variants.
    members: Vec<String>,
}

impl Declaration {
    /// Returns lines that all remain as long as an encoding by position does.
    fn positional(&self, name: &str) -> Vec<String> {
        let name = format!("{name}{}", self.attributes);
        if !self.is_enum {
            return vec![format!("{name}: {}", self.members.join(", "))];
        }
        let variants = self.members.iter().enumerate();
        variants.map(|(index, variant)| format!("{name} {index:02}: {variant}")).collect()
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// A skipped variant still takes a number, but a skipped field leaves no trace.
fn is_skipped_field(member: &str) -> bool {
    member.strip_prefix("#[serde(skip)]").is_some_and(|rest| rest.starts_with(char::is_lowercase))
}

/// Drops the last field of a tuple struct, if it is skipped.
fn without_skipped_end(fields: &str) -> String {
    match fields.split_once(", #[serde(skip)]") {
        Some((stored, last)) if !last.contains(',') => format!("{stored});"),
        _ => fields.to_owned(),
    }
}

/// A field in an `Arc` is encoded as it is without one.
fn without_arc(member: &str) -> String {
    match member.strip_suffix('>').and_then(|rest| rest.split_once(":Arc<")) {
        Some((name, inner)) => format!("{name}:{inner}"),
        None => member.to_owned(),
    }
}

/// Splits at the outermost commas. Drops layout, module paths and attributes other than serde's.
fn members(body: &str) -> Vec<String> {
    let lines = body.lines().map(|line| line.split("//").next().unwrap().trim());
    let lines = lines.filter(|line| !line.starts_with("#[") || line.contains("serde"));
    let text = lines.collect::<String>().replace(' ', "").replace(",}", "}").replace(",)", ")");
    let mut parts: Vec<&str> = text.split("::").collect();
    for part in parts.iter_mut().rev().skip(1) {
        *part = part.trim_end_matches(|c: char| c.is_alphanumeric() || c == '_');
    }
    let mut depth = 0;
    let is_separator = |c: char| {
        depth += i32::from("{(<[".contains(c)) - i32::from("})>]".contains(c));
        c == ',' && depth == 0
    };
    let is_stored = |one: &&str| !one.is_empty() && !is_skipped_field(one);
    parts.concat().split(is_separator).filter(is_stored).map(without_arc).collect()
}

/// Finds the type aliases and the types that are serialized or have explicit discriminants.
fn parse(code: &str) -> BTreeMap<String, Declaration> {
    let code = code.replace("pub(crate) ", "").replace("pub(super) ", "").replace("pub ", "");
    let (mut found, mut before, mut lines) = (BTreeMap::new(), Vec::<&str>::new(), code.lines());
    while let Some(line) = lines.next() {
        let Some((keyword @ ("struct" | "enum" | "type"), rest)) = line.split_once(' ') else {
            if line.is_empty() || line.ends_with([';', '}']) {
                before.clear();
            } else {
                before.push(line);
            }
            continue;
        };
        let name = words(rest).next().unwrap();
        let body = match rest.ends_with('{') {
            true => lines.by_ref().take_while(|line| *line != "}").collect::<Vec<_>>().join("\n"),
            false => without_skipped_end(&rest[name.len()..]),
        };
        let is_alias = keyword == "type";
        let is_encoded =
            before.iter().any(|line| line.contains("Serialize") || line.starts_with("#[repr(u"));
        let attributes = before.drain(..).filter(|line| line.starts_with("#[serde")).collect();
        if is_encoded || (is_alias && !found.contains_key(name)) {
            let (is_enum, members) = (keyword == "enum", members(&body));
            let new = Declaration { is_enum, is_alias, attributes, members };
            let other = found.insert(name.to_owned(), new);
            assert!(other.is_none_or(|other| other.is_alias), "two serialized types are {name}");
        }
    }
    found
}

fn stored() -> BTreeSet<String> {
    reachable(&STORING, &ROOTS)
}

/// Returns the types on the wire, and the methods of the services. tarpc numbers these like variants.
fn sent() -> BTreeSet<String> {
    let (mut lines, code) = (reachable(&SHARED[1..], &[]), source::code("src/wire"));
    let types = parse(&source::code("src/types"));
    let mut roots = Vec::new();
    for service in code.split("#[tarpc::service]\npub trait ").skip(1) {
        let (name, body) = service.split_once("\n}").unwrap().0.split_once(" {").unwrap();
        let methods = members(&body.replace("async fn ", "").replace("->", "=").replace(';', ","));
        lines.extend(methods.iter().enumerate().map(|(at, one)| format!("{name} {at:02}: {one}")));
        roots.extend(
            words(body).filter(|word| types.contains_key(*word)).map(|word| ("src/types", word)),
        );
    }
    &lines | &reachable(&[], &roots)
}

/// Returns all serialized types of some crates, some other types, and whatever they contain.
fn reachable(whole: &[&str], roots: &[(&str, &str)]) -> BTreeSet<String> {
    let folders = STORING.into_iter().chain(SHARED).chain(["raft", "src/fuse", "src/mirror"]);
    let crates: BTreeMap<_, _> = folders.map(|one| (one, parse(&source::code(one)))).collect();
    let mut todo = roots.to_vec();
    for &folder in whole {
        let types = crates[folder].iter().filter(|(_, declaration)| !declaration.is_alias);
        todo.extend(types.map(|(name, _)| (folder, name.as_str())));
    }
    let (mut seen, mut lines) = (BTreeSet::new(), BTreeSet::new());
    while let Some((folder, name)) = todo.pop() {
        if (folder, name) == AMBIGUOUS || !seen.insert((folder, name)) {
            continue;
        }
        let declaration = &crates[folder][name];
        lines.extend(declaration.positional(&format!("{folder} {name}")));
        for member in &declaration.members {
            // The name of a variant is no type.
            for word in words(member).skip(declaration.is_enum.into()) {
                let mut homes = [folder].into_iter().chain(SHARED);
                let home = homes.find(|home| crates[home].contains_key(word));
                todo.extend(home.map(|home| (home, word)));
            }
        }
    }
    lines
}

/// Includes the fields that only a cluster in trouble prints.
fn json() -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for path in JSON {
        for (name, Declaration { attributes, members, .. }) in parse(&source::code(path)) {
            lines.extend(members.iter().map(|field| format!("{name}{attributes} {field}")));
        }
    }
    lines
}

#[test]
fn stored_types_only_gain_variants_at_their_end() {
    Release::all().for_each(|release| release.assert_kept("stored-types.txt", &stored()));
}

#[test]
fn messages_only_gain_variants_and_methods_at_their_end() {
    let sent = sent();
    for line in ["Admin 00: status()=Status", "src/wire WireVersions: min:u32, max:u32"] {
        assert!(sent.contains(line), "{line}");
    }
    Release::last().assert_kept("messages.txt", &sent);
}

#[test]
fn json_documents_only_gain_fields() {
    Release::last().assert_kept("json-fields.txt", &json());
}

#[test]
fn edits_are_noticed_if_they_change_an_encoding() {
    let old = "#[derive(Serialize)]\npub struct S {\n a: u32,\n b: E,\n}\n\n\
               #[derive(Serialize)]\nenum E {\n A,\n B { x: u8, y: u8 },\n}\n";
    let lines = |code: &str| -> BTreeSet<String> {
        parse(code).iter().flat_map(|(name, one)| one.positional(name)).collect()
    };
    for (from, to, is_compatible) in [
        ("u8 },", "u8 },\n C(S),", true),
        ("b: E", "pub(crate) b: crate::other::E", true),
        ("{ x: u8, y: u8 }", "{\n  x: u8,\n  y: u8,\n }", true),
        (" A,", " #[default]\n A,", true),
        (" A,", " A,\n C,", false),
        (" A,", "", false),
        (" A,", " A,\n #[serde(skip)]\n C,", false),
        ("b: E,", "b: E,\n #[serde(skip)]\n c: bool,", true),
        ("x: u8, y: u8", "y: u8, x: u8", false),
        ("y: u8", "y: u8, z: u8", false),
        ("b: E,", "b: E,\n c: bool,", false),
        ("u32", "u64", false),
        ("u32", "Arc<u32>", true),
        ("u32", "Arc<u64>", false),
        (" a:", " #[serde(skip)]\n a:", false),
        ("enum", "#[serde(untagged)]\nenum", false),
    ] {
        assert!(old.contains(from));
        assert_eq!(lines(old).is_subset(&lines(&old.replace(from, to))), is_compatible, "{to}");
    }
}

#[test]
#[ignore = "for a new release"]
fn write_fixture() {
    Release::next().write_lines("stored-types.txt", &stored());
    Release::next().write_lines("messages.txt", &sent());
    Release::next().write_lines("json-fields.txt", &json());
}
