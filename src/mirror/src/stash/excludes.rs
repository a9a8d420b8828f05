//! The patterns for paths that do not sync. They are those of `.gitignore`, with braces.

mod syntax;

use std::path::Path;

use glob::{MatchOptions, Pattern};

use super::names::is_reserved;

/// One line.
#[derive(Debug, Clone)]
struct Rule {
    line: String,
    is_negated: bool,
    /// What it matches, each with whether that must be a directory.
    patterns: Vec<(Pattern, bool)>,
}

/// Patterns for paths that do not sync. The last one that matches a path decides.
#[derive(Debug, Clone, Default)]
pub struct Excludes(Vec<Rule>);

/// Returns a pattern for whole paths. One without a `/` before its end is a name in any directory.
fn anchored(pattern: &str) -> Result<Pattern, &'static str> {
    let path = match pattern.trim_end_matches('/') {
        path if path.contains('/') => {
            path.trim_start_matches("./").trim_start_matches('/').to_owned()
        }
        name => format!("**/{name}"),
    };
    Pattern::new(&path).map_err(|error| error.msg)
}

impl Rule {
    fn parse(line: &str, has_old_meaning: bool) -> Result<Rule, String> {
        if line.contains('\0') {
            return Err("patterns must be written in UTF-8".to_owned());
        }
        let (is_negated, text) = line.strip_prefix('!').map_or((false, line), |rest| (true, rest));
        let patterns = syntax::globs(text).and_then(|globs| {
            globs.iter().map(|glob| Ok((anchored(glob)?, glob.ends_with('/')))).collect()
        });
        let old = anchored(line.trim()).ok().filter(|_| has_old_meaning && !is_negated);
        let mut patterns: Vec<_> = match patterns {
            Err(why) if old.is_none() => return Err(format!("'{line}' is no pattern: {why}")),
            patterns => patterns.unwrap_or_default(),
        };
        patterns.extend(old.map(|pattern| (pattern, false)));
        Ok(Rule { line: line.to_owned(), is_negated, patterns })
    }

    /// Returns why it will hardly match what its author means.
    fn flaw(&self, folder: &Path) -> Option<&'static str> {
        let text = self.line.trim_start_matches('!');
        let mut names = text.trim_start_matches("./").trim_matches('/').split('/');
        if text.contains(" #") || text.contains("\t#") {
            Some("a comment needs a line of its own")
        } else if text.starts_with("~/") || Path::new(text).starts_with(folder) {
            Some("a path must begin at the top of the stash")
        } else {
            names.any(|name| matches!(name, "" | "." | "..")).then_some("no path has such a name")
        }
    }
}

impl Excludes {
    /// Reads one pattern from each line. Empty lines, and those that begin with `#`, are left out.
    pub fn parse(text: &str) -> Result<Excludes, String> {
        Excludes::parse_as(text, false)
    }

    /// With `has_old_meaning`, each line also excludes what it did in release 0.2.0.
    pub(super) fn parse_as(text: &str, has_old_meaning: bool) -> Result<Excludes, String> {
        let lines = text.trim_start_matches('\u{feff}').split(['\n', '\r']).map(syntax::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.map(|line| Rule::parse(line, has_old_meaning)).collect::<Result<_, _>>().map(Excludes)
    }

    /// Returns a warning for each pattern that matches nothing in a stash at this absolute path.
    pub(super) fn warnings(&self, folder: &Path) -> impl Iterator<Item = String> {
        self.0.iter().filter_map(move |rule| {
            Some(format!("the pattern '{}' matches nothing: {}", rule.line, rule.flaw(folder)?))
        })
    }

    /// Returns whether the rename of a directory could take a path below it out of the excluded ones.
    pub(super) fn would_uncover(&self, old: &Path, new: &Path) -> bool {
        self.0.iter().any(|rule| {
            let (from, to) = if rule.is_negated { (new, old) } else { (old, new) };
            rule.patterns.iter().map(|(pattern, _)| pattern.as_str()).any(|text| {
                let mut starts =
                    text.match_indices('/').flat_map(|(at, _)| Pattern::new(&text[..at]));
                starts.any(|start| {
                    start.matches(&from.to_string_lossy()) && !start.matches(&to.to_string_lossy())
                })
            })
        })
    }

    /// Returns whether an object is left alone, although its directory syncs.
    pub(super) fn ignores(&self, path: &Path, is_directory: bool) -> bool {
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        let text = path.to_string_lossy();
        let matches = |(pattern, needs_directory): &(Pattern, bool)| {
            (is_directory || !needs_directory) && pattern.matches_with(&text, options)
        };
        let last = self.0.iter().rfind(|rule| rule.patterns.iter().any(matches));
        is_reserved(path) || last.is_some_and(|rule| !rule.is_negated)
    }

    /// The same for any kind of object.
    pub(super) fn ignores_all(&self, path: &Path) -> bool {
        self.ignores(path, false) && self.ignores(path, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A `/` at the end makes a path a directory.
    fn ignores(excludes: &Excludes, path: &str) -> bool {
        excludes.ignores(path.trim_end_matches('/').as_ref(), path.ends_with('/'))
    }

    #[test]
    fn patterns_mean_what_they_do_for_git() {
        for (text, excluded, synced) in [
            ("\u{feff}*.aux \r\n# note\n", &["a.aux", "d/.aux"][..], &["a.auxx", "# note"][..]),
            ("build/", &["build/", "src/build/"], &["scripts/build"]),
            ("/build\n./doc/*.pdf", &["build", "doc/a.pdf"], &["d/build", "doc/d/a.pdf"]),
            ("a.[^t]*", &["a.log"], &["a.txt"]),
            ("[!]a-c][[:digit:]\\]]", &["d1", "d]"], &["b1", "]1", "dd"]),
            ("*.{aux,l{og,st}}", &["a.aux", "a.log", "a.lst"], &["a.tex"]),
            ("{/top,any/}", &["top", "d/any/"], &["d/top", "any"]),
            ("{a}\n\\{b,c}\n[{]d,e}", &["{a}", "{b,c}", "{d,e}"], &["a", "b", "d"]),
            (
                "my\\ notes.txt\nend\\ \n\\#1\n\\!\n\\*",
                &["my notes.txt", "end ", "#1", "!", "*"],
                &["end", "a"],
            ),
            ("*.log\n!keep.log", &["a.log"], &["keep.log", "d/keep.log"]),
            ("a/**/z\nb/**\nc**d", &["a/z", "a/1/2/z", "b/1", "c1d"], &["b/", "c/d"]),
        ] {
            let excludes = Excludes::parse(text).unwrap();
            excluded.iter().for_each(|path| assert!(ignores(&excludes, path), "{text}: {path}"));
            synced.iter().for_each(|path| assert!(!ignores(&excludes, path), "{text}: {path}"));
        }
        for wrong in ["[a", "[[:nothing:]]", &"{a,b}".repeat(20)] {
            Excludes::parse(wrong).expect_err(wrong);
        }
    }

    #[test]
    fn an_existing_stash_excludes_all_that_it_did() {
        let excludes = Excludes::parse_as("build/\na.[^t]*\n{x,y}\nb\\c", true).unwrap();
        for path in ["scripts/build", "a.txt", "a.log", "{x,y}", "x", "b\\c"] {
            assert!(ignores(&excludes, path), "{path}");
        }
    }

    #[test]
    fn a_pattern_that_never_matches_is_named() {
        let text = "*.aux # LaTeX\n/home/ann/paper/build\n~/x\n../y\na//b\n/home\n./z/\nc#";
        let excludes = Excludes::parse(text).unwrap();
        assert_eq!(excludes.warnings("/home/ann/paper".as_ref()).count(), 5);
    }

    #[test]
    fn a_rename_uncovers_what_only_the_old_path_has_excluded() {
        let excludes = Excludes::parse("*.aux\n./doc/*.pdf\n!public/*.aux").unwrap();
        let uncovers = [("doc", "text"), ("text", "doc"), ("a", "b"), ("a", "public")]
            .map(|(old, new)| excludes.would_uncover(old.as_ref(), new.as_ref()));
        assert_eq!(uncovers, [true, false, false, true]);
    }
}
