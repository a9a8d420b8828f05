//! Checks the direction of dependencies between the crates, and rules for the whole source.

mod configuration;
mod cycles;
mod limits;
mod links;
mod monitoring;
mod mutants;
mod scripts;
mod shell;
mod timing;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use ministry_tests::pages::assert_current;

fn root() -> PathBuf {
    ministry_tests::root().to_owned()
}

/// Returns the dependencies of each crate, without those of its tests.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline"])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let short = |name: &str| name.strip_prefix("ministry-").unwrap_or(name).to_owned();
    let packages = metadata["packages"].as_array().expect("packages");
    packages
        .iter()
        .map(|package| {
            let dependencies = package["dependencies"].as_array().expect("dependencies");
            let used = dependencies
                .iter()
                .filter(|dependency| dependency["kind"].is_null())
                .filter_map(|dependency| dependency["name"].as_str())
                .map(str::to_owned);
            (short(package["name"].as_str().expect("name")), used.collect())
        })
        .collect()
}

/// Returns the dependencies between our own crates.
fn arrows() -> BTreeMap<String, BTreeSet<String>> {
    let ours = |name: String| name.strip_prefix("ministry-").map(str::to_owned);
    let only_ours = |uses: BTreeSet<String>| uses.into_iter().filter_map(ours).collect();
    dependencies().into_iter().map(|(name, uses)| (name, only_ours(uses))).collect()
}

#[test]
fn dependencies_point_in_one_direction() {
    let allowed: BTreeMap<&str, &[&str]> = BTreeMap::from([
        ("types", &[][..]),
        ("balance", &["types"]),
        ("wire", &["types"]),
        ("transport", &["types", "wire"]),
        ("namespace", &["types"]),
        ("storage", &["types", "telemetry"]),
        ("cold", &["types"]),
        ("bucket", &["types", "cold"]),
        ("telemetry", &["types"]),
        ("report", &["types", "wire"]),
        ("check", &["types", "wire", "transport"]),
        ("raft", &["types", "wire", "transport", "namespace", "storage", "telemetry"]),
        (
            "roles-node",
            &[
                "types",
                "wire",
                "transport",
                "namespace",
                "storage",
                "raft",
                "telemetry",
                "balance",
                "roles-common",
                "roles-government",
                "roles-ministry",
                "roles-president",
                "roles-storekeeper",
                "cold",
            ],
        ),
        (
            "roles-common",
            &["types", "wire", "transport", "namespace", "storage", "raft", "balance"],
        ),
        (
            "roles-president",
            &[
                "cold",
                "types",
                "wire",
                "transport",
                "storage",
                "raft",
                "balance",
                "roles-common",
                "roles-government",
            ],
        ),
        ("roles-government", &["types", "wire", "transport", "raft", "roles-common"]),
        (
            "roles-ministry",
            &[
                "cold",
                "types",
                "wire",
                "transport",
                "namespace",
                "raft",
                "balance",
                "roles-common",
                "roles-government",
            ],
        ),
        (
            "roles-storekeeper",
            &["types", "wire", "transport", "storage", "cold", "raft", "roles-common"],
        ),
        ("client", &["types", "wire", "transport", "namespace", "telemetry"]),
        ("mirror", &["types", "client"]),
        (
            "admin",
            &["types", "wire", "transport", "telemetry", "report", "client", "fuse", "mirror"],
        ),
        ("local", &["types", "transport", "report", "client", "fuse", "admin", "mount"]),
        ("audit", &["types", "report", "client", "mirror", "admin"]),
        (
            "mount",
            &["types", "wire", "transport", "telemetry", "report", "client", "fuse", "admin"],
        ),
        ("csi", &["types", "transport", "client", "fuse", "telemetry", "admin"]),
        ("fuse", &["types", "wire", "client", "telemetry"]),
        (
            "ministryd",
            &[
                "types",
                "wire",
                "transport",
                "storage",
                "raft",
                "roles-node",
                "telemetry",
                "report",
                "check",
                "bucket",
            ],
        ),
        (
            "ministryctl",
            &[
                "types",
                "wire",
                "transport",
                "client",
                "fuse",
                "telemetry",
                "storage",
                "report",
                "balance",
                "check",
                "mirror",
                "admin",
                "audit",
                "local",
                "mount",
            ],
        ),
    ]);
    for (name, uses) in arrows() {
        if name == "tests" {
            continue;
        }
        let allowed = allowed.get(name.as_str());
        let allowed = allowed.unwrap_or_else(|| panic!("{name} is not in the table of arrows"));
        for other in uses {
            assert!(allowed.contains(&other.as_str()), "{name} must not use {other}");
        }
    }
}

fn sources(folder: &Path, found: &mut Vec<(PathBuf, String)>) {
    for entry in std::fs::read_dir(folder).expect("a folder").flatten() {
        let path = entry.path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push((path.clone(), std::fs::read_to_string(&path).expect("text")));
        }
    }
}

fn all_sources() -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for folder in ["src", "raft", "roles"] {
        sources(&root().join(folder), &mut found);
    }
    assert!(found.len() > 50, "the sources were found");
    found
}

#[test]
fn the_raft_crate_alone_uses_openraft() {
    for (name, uses) in dependencies() {
        let uses_openraft = uses.iter().any(|dependency| dependency.starts_with("openraft"));
        assert_eq!(uses_openraft, name == "raft", "{name}");
    }
}

#[test]
fn clock_and_network_are_passed_into_the_state_machines_and_the_offices() {
    let forbidden = ["SystemTime::now", "std::time::Instant::now", "tokio::net::", "thread_rng"];
    for (path, text) in all_sources() {
        let pure = ["src/namespace", "src/types", "src/balance", "roles", "raft"];
        if !pure.iter().any(|folder| path.starts_with(root().join(folder))) {
            continue;
        }
        for word in forbidden {
            assert!(!text.contains(word), "{} names {word}", path.display());
        }
    }
}

/// The functions of these two modules take a proof, so no repair can do without one.
#[test]
fn the_storekeeper_destroys_copies_in_two_modules_alone() {
    let calls = ["store.purge", "store.discard", "store.reset(", "store.adopt("];
    let orders =
        ["DataAction::Purge", "Mend::Reset {", "SnapshotAction::Discard(", "Alignment::Absent"];
    let mut files = Vec::new();
    sources(&root().join("roles/storekeeper/src"), &mut files);
    let is_test = |path: &Path| path.iter().any(|part| part == "tests" || part == "tests.rs");
    files.retain(|(path, _)| !is_test(path));
    for (words, folder) in [(calls, "disk"), (orders, "recovery")] {
        // The other layers only carry orders out.
        let is_searched = |path: &Path| words == calls || path.iter().any(|part| part == folder);
        for word in words {
            let found =
                files.iter().filter(|(path, text)| is_searched(path) && text.contains(word));
            let found = Vec::from_iter(found.map(|(path, _)| path));
            assert!(
                matches!(found[..], [only] if only.ends_with("destruction.rs")),
                "{word}: {found:?}"
            );
        }
    }
}

#[test]
fn every_metric_in_the_code_is_declared() {
    let declared: BTreeSet<&str> =
        ministry_telemetry::names::ALL.iter().map(|metric| metric.name).collect();
    for (path, text) in all_sources() {
        for macro_name in ["counter!(", "gauge!(", "histogram!("] {
            for use_of in text.split(macro_name).skip(1) {
                let Some(rest) = use_of.trim_start().strip_prefix('"') else { continue };
                let name = rest.split('"').next().unwrap_or_default();
                assert!(declared.contains(name), "{}: {name} is not declared", path.display());
            }
        }
    }
}

/// Generates the reference page of the metrics.
fn metrics_page() -> String {
    let mut page = String::from(
        "# Metrics\n\nEvery node and, with `--metrics`, every mount shows them at `/metrics` for Prometheus; `/health` \
         says in JSON\nwhether the process serves. Later releases keep these names. When a ministry leaves a node, its series leave that page.\n\n\
         This page is made from `src/telemetry/src/names.rs`; \
         `MINISTRY_UPDATE_DOCS=1 tests/run unit` writes it anew.\n\n\
         | name | kind | unit | labels | stability | meaning |\n|---|---|---|---|---|---|\n",
    );
    for metric in ministry_telemetry::names::ALL {
        page.push_str(&format!(
            "| `{}` | {} | {} | {} | {} | {} |\n",
            metric.name,
            metric.kind.word(),
            metric.unit.as_str(),
            // The label `door` only repeats `service`.
            metric.labels.join(", ").replace(", door", ""),
            metric.stability.word(),
            metric.help,
        ));
    }
    page
}

#[test]
fn the_metrics_page_says_what_the_code_declares() {
    assert_current("docs/reference/metrics.md", &metrics_page());
}
