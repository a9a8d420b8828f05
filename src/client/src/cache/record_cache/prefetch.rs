//! Chooses the records that a query brings along, because programs often use many files of a directory.
//!
//! A needless lease can cost another client a recall. So a prefetch grows only with the misses in a directory, and
//! begins anew when that is recalled.

use std::ops::ControlFlow;

use bytes::Bytes;
use ministry_types::leases::Prefetch;
use ministry_types::limits::LISTING_ENTRIES_MAX;
use ministry_types::operations::Query;
use ministry_types::{FileKind, InodeId, mutant};

use super::{Inner, RecordCache, View};

/// Objects that the first miss in a directory brings. Also the growth while lookups follow the order of the listing.
const FIRST_WINDOW: usize = 8;
/// Objects that a miss in another order brings at most, and the start of a listing.
const SCATTERED_WINDOW: usize = 64;
/// Lookups of unknown names before all names are fetched, at least.
const MISSES_BEFORE_NAMES: u64 = 4;
/// Fetching so many names costs about as much as one more query.
const NAMES_PER_MISS: u64 = 256;
/// Room in the cache that each prefetched name and object needs, so that they do not displace each other.
const ROOM_BYTES: usize = 512;
/// Listings that bring attributes, before the next ones show whether programs still want them.
const LISTINGS_BETWEEN_PROBES: u32 = 32;

/// The lookups in one directory that the cache could not answer.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Misses {
    unknown_names: u64,
    /// Size of the last prefetch of objects.
    window: usize,
    /// The cookie that caused it, and that of the next missing object.
    last: u64,
    next: u64,
    has_missed_file: bool,
}

/// Whether programs look up the files that they list.
#[derive(Debug, Default)]
pub(super) struct ListingUse {
    /// Rises by two with each directory in which they do, and falls by one with each plain listing.
    score: u32,
    listings_left: u32,
}

impl ListingUse {
    fn note_lookups(&mut self) {
        self.score += 2;
        if self.score > 2 {
            (self.score, self.listings_left) = (2, LISTINGS_BETWEEN_PROBES);
        }
    }

    /// Records a listing. Returns whether it brings attributes.
    fn note_listing(&mut self) -> bool {
        let is_wanted = self.listings_left > 0;
        match is_wanted {
            true => self.listings_left -= 1,
            false => self.score = self.score.saturating_sub(1),
        }
        is_wanted
    }
}

impl RecordCache {
    /// Records that a query is sent, and returns what it should bring. `is_remote` selects the inodes of other ministries.
    pub fn prefetch(&self, query: &Query, is_remote: impl Fn(InodeId) -> bool) -> Option<Prefetch> {
        if !self.is_on || mutant!("nothing-is-prefetched") {
            return None;
        }
        match query {
            Query::List { after: 0, attributes: false, .. } => {
                let mut inner = self.inner.lock();
                let listed = SCATTERED_WINDOW.min(inner.size() / ROOM_BYTES) as u32;
                inner.listing_use.note_listing().then(|| Prefetch { listed, ..Prefetch::default() })
            }
            Query::Lookup { parent, name } => {
                let mut inner = self.inner.lock();
                let directory = inner.inodes.get(parent).filter(|cached| cached.changes == 0)?;
                let before = directory.more.as_ref()?.misses;
                let mut misses = before;
                let wanted = match self.rules.find(&View::new(&self.rules, &inner), *parent, name) {
                    Ok(found) => self.objects(&inner, *parent, found?.0, &mut misses, is_remote),
                    Err(_) => self.names(&inner, *parent, &mut misses),
                };
                if misses.has_missed_file && !before.has_missed_file {
                    inner.listing_use.note_lookups();
                }
                inner.inodes.get_mut(parent)?.more.as_mut()?.misses = misses;
                wanted
            }
            _ => None,
        }
    }

    /// Chooses the next unknown names.
    fn names(&self, inner: &Inner, directory: InodeId, misses: &mut Misses) -> Option<Prefetch> {
        misses.unknown_names += 1;
        let count = self.rules.name_count(&View::new(&self.rules, inner), directory).ok()?;
        if misses.unknown_names < MISSES_BEFORE_NAMES + count / NAMES_PER_MISS
            || count > (inner.size() / ROOM_BYTES) as u64
        {
            return None;
        }
        let (first, _) = self.rules.name_keys(directory);
        let from = inner.inodes.get(&directory)?.more.as_ref()?.parts.known_until(&first);
        Some(Prefetch { names_from: Some(Bytes::copy_from_slice(from)), ..Prefetch::default() })
    }

    /// Chooses missing objects whose names follow the cookie `missed`.
    fn objects(
        &self,
        inner: &Inner,
        directory: InodeId,
        missed: u64,
        misses: &mut Misses,
        is_remote: impl Fn(InodeId) -> bool,
    ) -> Option<Prefetch> {
        if std::mem::replace(&mut misses.last, missed) == missed {
            return None;
        }
        misses.window = match missed == misses.next {
            true => (misses.window * FIRST_WINDOW).min(LISTING_ENTRIES_MAX),
            false => (misses.window * 2).clamp(FIRST_WINDOW, SCATTERED_WINDOW),
        };
        let window = misses.window.min(inner.size() / ROOM_BYTES);
        let (mut objects, mut visited) = (Vec::new(), 0);
        let visit = |cookie, inode, kind| {
            // A plain `find` looks up only directories.
            misses.has_missed_file |= cookie == missed && kind != FileKind::Directory;
            let is_wanted = misses.has_missed_file || kind == FileKind::Directory;
            if cookie != missed
                && is_wanted
                && !inner.inodes.contains_key(&inode)
                && !is_remote(inode)
            {
                if objects.len() == window {
                    misses.next = cookie;
                    return ControlFlow::Break(());
                }
                objects.push(inode);
            }
            visited += 1;
            if visited > 4 * window { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        // It fails where the known names end.
        drop(self.rules.visit_children(&View::new(&self.rules, inner), directory, missed, visit));
        (!objects.is_empty()).then(|| Prefetch { objects, ..Prefetch::default() })
    }
}
