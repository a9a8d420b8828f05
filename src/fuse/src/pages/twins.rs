//! Keeps a *twin* of each page that a mapping may change: its bytes as the kernel got or last sent them.
//!
//! The kernel writes back whole pages. Comparing one with its twin shows what this machine has stored there.
//!
//! # Invariants
//!
//! The kernel does not say which pages it drops. So a twin stays until no open file allows a writable mapping.
//!
//! # Failure modes
//!
//! A page gets no twin if memory and the spill file are full. All its bytes then count as changed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use ministry_types::InodeId;

use super::spill::{PAGE, Page, Spill};

/// Maximum number of twins in memory: 32 MiB.
const IN_MEMORY_MAX: usize = 1 << 13;
/// Maximum number of all twins: 2 GiB. Each takes about 85 bytes of memory.
const TWINS_MAX: usize = 1 << 19;

type Key = (InodeId, u64);
/// Twins for another process. Those of zeros are empty.
pub(crate) type CarriedTwins = Vec<(Key, Bytes)>;

#[derive(Debug)]
enum Twin {
    Zeros,
    InMemory(Box<Page>),
    /// In this slot of the spill file.
    Spilled(usize),
}

/// The twins of one mount. Calls can wait for the local disk.
#[derive(Debug, Default)]
pub(super) struct Twins {
    index: BTreeMap<Key, Twin>,
    in_memory: usize,
    spill: Option<Spill>,
}

impl Twins {
    /// `mounted`: the mount point, where the spill file must not lie.
    pub(super) fn new(mounted: &Path) -> Twins {
        let folder = std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into());
        if Path::new(&folder).starts_with(mounted) {
            return Twins::default();
        }
        let spill = Spill::new(folder.as_ref()).inspect_err(|error| {
            tracing::info!(%error, ?folder, "copies of mapped pages are kept only in memory");
        });
        Twins { spill: spill.ok(), ..Twins::default() }
    }

    /// Records the reply to a read of `length` bytes. The kernel fills a short one with zeros.
    pub(super) fn filled(&mut self, inode: InodeId, offset: u64, length: usize, data: &[u8]) {
        for (number, at, part) in pages(offset, length) {
            let old = if part.len() < PAGE { self.get((inode, number)) } else { None };
            let mut page = old.unwrap_or([0; PAGE]);
            page[at..at + part.len()].fill(0);
            let read = &data[part.start.min(data.len())..part.end.min(data.len())];
            page[at..at + read.len()].copy_from_slice(read);
            self.put((inode, number), &page);
        }
    }

    /// Records bytes that the kernel has sent from its pages. Returns `false` if a whole page is left without a twin:
    /// new ones are not spilled, or each large `write` would go to the local disk too.
    pub(super) fn written(&mut self, inode: InodeId, offset: u64, data: &[u8]) -> bool {
        let mut is_complete = true;
        for (number, at, part) in pages(offset, data.len()) {
            let is_new = part.len() == PAGE && self.in_memory < IN_MEMORY_MAX;
            match self.get((inode, number)).or(is_new.then_some([0; PAGE])) {
                Some(mut page) => {
                    page[at..at + part.len()].copy_from_slice(&data[part]);
                    self.put((inode, number), &page);
                }
                None => is_complete &= part.len() < PAGE,
            }
        }
        is_complete
    }

    /// Returns the ranges of `data` that differ from the twins, and the number of pages without a twin.
    pub(super) fn changes(
        &self,
        inode: InodeId,
        offset: u64,
        data: &[u8],
    ) -> (Vec<Range<usize>>, u64) {
        let (mut runs, mut missing) = (Vec::<Range<usize>>::new(), 0);
        let mut add = |run: Range<usize>| match runs.last_mut() {
            Some(last) if last.end == run.start => last.end = run.end,
            _ => runs.push(run),
        };
        for (number, at, part) in pages(offset, data.len()) {
            let Some(twin) = self.get((inode, number)) else {
                missing += 1;
                add(part);
                continue;
            };
            let (old, new) = (&twin[at..at + part.len()], &data[part.clone()]);
            let mut end = 0;
            while end < new.len() {
                let (start, differs) = (end, old[end] != new[end]);
                end += run_length(&old[end..], &new[end..], differs);
                if differs {
                    add(part.start + start..part.start + end);
                }
            }
        }
        (runs, missing)
    }

    /// Returns those that are not spilled.
    pub(super) fn export(&self) -> CarriedTwins {
        let carried = self.index.iter().filter_map(|(key, twin)| match twin {
            Twin::Zeros => Some((*key, Bytes::new())),
            Twin::InMemory(page) => Some((*key, Bytes::copy_from_slice(&page[..]))),
            Twin::Spilled(_) => None,
        });
        carried.collect()
    }

    pub(super) fn import(&mut self, (inode, number): Key, twin: &[u8]) {
        self.filled(inode, number * PAGE as u64, PAGE, twin);
    }

    /// Removes the twins of some bytes.
    pub(super) fn forget_range(&mut self, inode: InodeId, offset: u64, length: usize) {
        pages(offset, length).for_each(|(number, ..)| self.remove((inode, number)));
    }

    /// Removes the twins of a file.
    pub(super) fn forget(&mut self, inode: InodeId) {
        while let Some((&key, _)) = self.index.range((inode, 0)..=(inode, u64::MAX)).next() {
            self.remove(key);
        }
        if let Some(spill) = &mut self.spill {
            spill.shrink_if_unused();
        }
    }

    fn get(&self, key: Key) -> Option<Page> {
        match self.index.get(&key)? {
            Twin::Zeros => Some([0; PAGE]),
            Twin::InMemory(twin) => Some(**twin),
            Twin::Spilled(slot) => self.spill.as_ref()?.get(*slot),
        }
    }

    fn put(&mut self, key: Key, page: &Page) {
        self.remove(key);
        let twin = if self.index.len() >= TWINS_MAX {
            None
        } else if *page == [0; PAGE] {
            Some(Twin::Zeros)
        } else if self.in_memory < IN_MEMORY_MAX {
            self.in_memory += 1;
            Some(Twin::InMemory(Box::new(*page)))
        } else {
            self.spill.as_mut().and_then(|spill| spill.put(page)).map(Twin::Spilled)
        };
        self.index.extend(twin.map(|twin| (key, twin)));
    }

    fn remove(&mut self, key: Key) {
        match (self.index.remove(&key), &mut self.spill) {
            (Some(Twin::InMemory(_)), _) => self.in_memory -= 1,
            (Some(Twin::Spilled(slot)), Some(spill)) => spill.remove(slot),
            _ => {}
        }
    }
}

/// Returns how many leading bytes all differ, or are all equal.
fn run_length(old: &[u8], new: &[u8], differs: bool) -> usize {
    let continues = |(old, new): (&u8, &u8)| (old != new) == differs;
    // Without an early exit, the compiler compares a group in one instruction.
    let groups =
        old.as_chunks::<16>().0.iter().zip(new.as_chunks::<16>().0).take_while(|(old, new)| {
            old.iter().zip(*new).fold(true, |all, pair| all & continues(pair))
        });
    let skipped = 16 * groups.count();
    skipped + old[skipped..].iter().zip(&new[skipped..]).take_while(|pair| continues(*pair)).count()
}

/// Splits `length` bytes at the borders of pages: the page's number, the offset in it, and the range of the bytes.
fn pages(offset: u64, length: usize) -> impl Iterator<Item = (u64, usize, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let (start, position) = (done, offset + done as u64);
        let at = (position % PAGE as u64) as usize;
        done = length.min(start + PAGE - at);
        (start < done).then_some((position / PAGE as u64, at, start..done))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: InodeId = InodeId(5);

    #[test]
    fn only_bytes_that_differ_from_the_last_exchange_are_changes() {
        let (mut twins, mut data) = (Twins::default(), vec![7; 5000]);
        twins.filled(FILE, 0, 2 * PAGE, &data);
        data.resize(2 * PAGE + 10, 0);
        data[4090..4100].fill(1);
        let expected = (vec![4090..4100, 8192..8202], 1);
        assert_eq!(twins.changes(FILE, 0, &data), expected);
        assert!(twins.written(FILE, 4090, &data[4090..4100]));
        data[4090..4100].fill(7);
        assert_eq!(twins.changes(FILE, 0, &data), expected, "the first bytes are stored again");
    }

    #[test]
    fn twins_beyond_the_memory_are_spilled_or_missing() {
        for (mut twins, missing) in [(Twins::new("/mnt".as_ref()), 0), (Twins::default(), 1)] {
            let offsets = (0..=IN_MEMORY_MAX).map(|number| (number * PAGE) as u64);
            offsets.for_each(|offset| twins.filled(FILE, offset, PAGE, &[1; PAGE]));
            assert_eq!(twins.in_memory, IN_MEMORY_MAX);
            let (runs, whole) = twins.changes(FILE, (IN_MEMORY_MAX * PAGE) as u64, &[1; PAGE]);
            assert_eq!((runs.len() as u64, whole), (missing, missing));
            assert!(!twins.written(InodeId(6), 0, &[1; PAGE]));
            twins.forget(FILE);
            assert_eq!((twins.in_memory, twins.index.len()), (0, 0));
            assert!(twins.spill.is_none_or(|spill| spill.on_disk().is_empty()));
        }
    }
}
