//! The name space as a tree of ministries, with their load and the running migrations. Pure functions.

use std::path::Path;

use maud::{Html, html};
use ministry_report::node_names::NodeNames;
use ministry_report::schema::{MigrationOut, MinistryOut};
use ministry_report::text::percent;

/// Levels that are indented. Deeper ones would push the other columns out.
const INDENTED_MAX: usize = 8;

/// A subtree, below `depth` others.
struct Row<'a> {
    path: &'a Path,
    depth: usize,
    ministry: &'a MinistryOut,
}

/// Returns the subtrees, each before those inside it.
fn rows(all: &[MinistryOut]) -> Vec<Row<'_>> {
    let mut rows = Vec::from_iter(all.iter().flat_map(|ministry| {
        ministry.labels().iter().map(move |path| Row { path: Path::new(path), depth: 0, ministry })
    }));
    rows.sort_by_key(|row| row.path);
    let mut above: Vec<&Path> = Vec::new();
    for row in &mut rows {
        above.retain(|outer| row.path.starts_with(outer) && row.path != *outer);
        row.depth = above.len();
        above.push(row.path);
    }
    rows
}

fn state(ministry: &MinistryOut) -> String {
    match (ministry.condition.as_str(), ministry.serving) {
        ("governed", Some(false)) => "appointed".to_owned(),
        ("governed", _) => "serves".to_owned(),
        (word, _) => format!("{word}: {}", ministry.reason.as_deref().unwrap_or_default()),
    }
}

/// Draws the tree and the migrations.
pub fn section(ministries: &[MinistryOut], migrations: &[MigrationOut], names: &NodeNames) -> Html {
    html! {
        h2 { "Ministries" }
        div .table { table {
            tr { @for heading in ["Subtree", "Ministry", "State", "Load", "Inodes", "Minister", "Clerks"] { th { (heading) } } }
            @for Row { path, depth, ministry } in rows(ministries) {
                tr {
                    td .path style={ "padding-left:" (depth.saturating_sub(1).min(INDENTED_MAX)) "rem" } {
                        @if depth > 0 { small { "└ " } }
                        (path.display())
                    }
                    td { (ministry.ministry) }
                    td { (state(ministry)) }
                    td .load { @match ministry.load {
                        Some(load) => { meter value=(load.minister) high="0.85" {} " " (percent(load.minister)) },
                        None => "-",
                    } }
                    td { @match ministry.inodes { Some(inodes) => (inodes), None => "-" } }
                    td .node { @match &ministry.minister { Some(node) => (names.of(node)), None => "-" } }
                    td .node { @for clerk in names.clerks(ministry) { div { (clerk) } } }
                }
            }
        } }
        p { small {
            "Load and inodes are those of the whole ministry. Paths do not follow renames. "
            "A clerk with + was added for reads."
        } }
        @for one in migrations {
            p .path {
                progress value=(one.moved_inodes) max=(one.moved_inodes.saturating_add(one.left_inodes).max(1)) {}
                " " (one.title()) ": " (one.progress())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ministry_report::sample::{sample, split};
    use ministry_report::{migrations, status};

    use super::*;

    #[test]
    fn subtrees_stand_below_those_that_contain_them() {
        let mut all = status::ministries(&sample(3));
        all[0].subtrees = ["/", "/a/b/c"].map(String::from).into();
        all[1].subtrees = ["/a-z", "/a"].map(String::from).into();
        let shown = rows(&all)
            .into_iter()
            .map(|row| (row.path.to_str().unwrap(), row.depth, row.ministry.ministry));
        assert_eq!(
            Vec::from_iter(shown),
            [("/", 0, 1), ("/a", 1, 2), ("/a/b/c", 2, 1), ("/a-z", 1, 2)]
        );
        let page = section(&all, &[migrations::running(&split())], &NodeNames::new(&sample(3)))
            .into_string();
        for text in [
            "42 %",
            "01010101 at 10.0.0.1",
            "03030303 at 10.0.0.3",
            r#"<progress value="300" max="1000">"#,
            "split of /home from ministry 1 to 2",
        ] {
            assert!(page.contains(text), "{text} is missing in {page}");
        }
    }
}
