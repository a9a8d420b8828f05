//! Finds the paths of many names at once, with one round of probes for each level of the tree.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::InodeId;
use ministry_types::check::{Link, Probe, Probed};

/// Why a name has no path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoPath {
    /// It or a directory above it is removed.
    Removed,
    /// A ministry has not answered, or the answers do not fit together.
    Unknown,
}

/// The entries from some names up to the root.
#[derive(Debug)]
pub struct Paths(BTreeMap<Link, Probed>);

impl Paths {
    /// Reads each entry once. `ask` returns an answer for each probe.
    pub async fn read(
        mut level: BTreeSet<Link>,
        mut ask: impl AsyncFnMut(Vec<Probe>) -> Vec<Probed>,
    ) -> Paths {
        let mut entries = BTreeMap::new();
        while !level.is_empty() {
            let answers = ask(level.iter().copied().map(Probe::Entry).collect()).await;
            let above =
                answers.iter().filter_map(|of| of.facts()?.backlinks.first().copied()).collect();
            entries.extend(std::mem::replace(&mut level, above).into_iter().zip(answers));
            level.retain(|link| !entries.contains_key(link));
        }
        Paths(entries)
    }

    /// Returns the path of one of these names, without the first slash.
    pub fn get(&self, mut link: Link) -> Result<Vec<u8>, NoPath> {
        let mut names = Vec::new();
        // Answers of different ages can form a loop.
        while names.len() < self.0.len() {
            let directory = self.0.get(&link).and_then(Probed::facts).ok_or(NoPath::Unknown)?;
            names.push(directory.entry.as_ref().ok_or(NoPath::Unknown)?.0.as_slice());
            if link.directory == InodeId::ROOT {
                names.reverse();
                return Ok(names.join(&b'/'));
            }
            link = *directory.backlinks.first().ok_or(NoPath::Removed)?;
        }
        Err(NoPath::Unknown)
    }
}
