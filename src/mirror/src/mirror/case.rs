//! Rules for a target that takes names which differ only in case for one name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::source::Source;
use crate::entry::parent;
use crate::error::{Error, Locate, Result};
use crate::path_list::PathList;

fn folded(path: &Path) -> String {
    path.to_string_lossy().to_uppercase()
}

/// The names of one directory of the source. Of those that collide, the first is copied.
#[derive(Default)]
pub struct Claims(BTreeMap<String, PathBuf>);

impl Claims {
    /// A pass may visit only some of the names, so all of a live directory are entered first.
    pub async fn of(source: &Source, directory: &Path) -> Result<Claims> {
        let mut claims = Claims::default();
        if let Some(live) = source.live() {
            let mut names = live.list(directory).await.at_live(live.name(), directory)?;
            while let Some(name) = names.pop() {
                let _reported_when_visited = claims.claim(&directory.join(name));
            }
        }
        Ok(claims)
    }

    /// Fails if another path has the place of this one.
    pub fn claim(&mut self, path: &Path) -> Result<()> {
        match self.0.entry(folded(path)).or_insert_with(|| path.to_owned()) {
            first if first == path => Ok(()),
            first => Err(Error::Collision(path.to_owned(), first.clone())),
        }
    }
}

/// Returns those of these paths that the source has in another case, each with that spelling. They name its copy.
pub async fn aliases(source: &Source, paths: &PathList) -> Result<BTreeMap<PathBuf, PathBuf>> {
    let paths = || (0..).map_while(|at| paths.get(at));
    let mut spellings = BTreeMap::from_iter(paths().map(|path| (folded(path), None)));
    let mut note = |path: PathBuf| {
        if let Some(spelling) = spellings.get_mut(&folded(&path)) {
            spelling.get_or_insert(path);
        }
    };
    if let Some(live) = source.live() {
        for directory in BTreeSet::from_iter(paths().map(parent)) {
            let mut names = match live.list(directory).await.at_live(live.name(), directory) {
                Err(Error::Changed(_)) => continue,
                names => names?,
            };
            while let Some(name) = names.pop() {
                note(directory.join(name));
            }
        }
    } else if let Some(manifest) = &source.manifest {
        let mut reader = manifest.read()?;
        while let Some(entry) = reader.next_entry()? {
            note(entry.path);
        }
    }
    Ok(paths()
        .filter_map(|path| Some((path.to_owned(), spellings[&folded(path)].clone()?)))
        .collect())
}
