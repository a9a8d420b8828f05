//! Where a watch is, in a form that can be stored.

use std::fmt;
use std::str::FromStr;

use ministry_namespace::hash_of_name;
use ministry_types::feed::Reach;
use ministry_types::volumes::VolumeId;
use ministry_types::{ClusterId, InodeId};

use super::error::WatchError;

/// The position of a watch. As text, it is one line with a checksum, which later releases accept too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    /// See [`subject`].
    pub(super) subject: u64,
    pub(super) volume: VolumeId,
    pub(super) position: u64,
}

/// Returns a hash of what is watched. The hash function of names never changes.
pub(super) fn subject(cluster: ClusterId, directory: InodeId, reach: &Reach) -> u64 {
    let reach: &[u8] = match reach {
        Reach::Tree => b"//",
        Reach::Entries => b"/",
        Reach::Name(name) => name,
    };
    hash_of_name(&[&cluster.0[..], &directory.0.to_be_bytes(), reach].concat())
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("w1-{:x}-{:x}-{:x}", self.subject, self.volume.root().0, self.position);
        write!(f, "{text}-{:x}", hash_of_name(text.as_bytes()))
    }
}

impl FromStr for Cursor {
    type Err = WatchError;

    fn from_str(text: &str) -> Result<Cursor, WatchError> {
        let mut numbers = text.split('-').skip(1).map(|part| u64::from_str_radix(part, 16).ok());
        let mut next = || numbers.next().flatten().ok_or(WatchError::DamagedCursor);
        let cursor =
            Cursor { subject: next()?, volume: VolumeId(InodeId(next()?)), position: next()? };
        (cursor.to_string() == text.trim()).then_some(cursor).ok_or(WatchError::DamagedCursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_that_is_cut_or_changed_anywhere_is_refused() {
        let cursor = Cursor { subject: 0xabcdef, volume: VolumeId(InodeId(300)), position: 70_000 };
        let text = cursor.to_string();
        assert_eq!(format!("{text}\n").parse(), Ok(cursor));
        for at in 0..text.len() {
            let changed = "0123456789abcdef-+é"
                .chars()
                .map(|c| format!("{}{c}{}", &text[..at], &text[at + 1..]));
            for bad in changed.chain([text[..at].to_owned()]).filter(|bad| *bad != text) {
                assert_eq!(bad.parse::<Cursor>(), Err(WatchError::DamagedCursor), "{bad}");
            }
        }
    }

    #[test]
    fn cluster_directory_and_reach_are_all_in_the_subject() {
        let reaches =
            [Reach::Tree, Reach::Entries, Reach::Name(b"a".into()), Reach::Name(b"b".into())];
        let subjects = [(1, 1), (1, 2), (2, 1)].into_iter().flat_map(|(cluster, directory)| {
            reaches.iter().map(move |of| subject(ClusterId([cluster; 16]), InodeId(directory), of))
        });
        assert_eq!(std::collections::BTreeSet::from_iter(subjects).len(), 12);
    }
}
