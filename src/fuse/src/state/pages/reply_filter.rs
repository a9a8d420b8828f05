//! Finds the replies whose attributes the kernel should pass on to a program without keeping them.
//!
//! When the kernel keeps a new mtime or an old size, it drops the file's pages itself, and waits for their reads and write-backs. For
//! cold bytes, `ls -l` would so wait for a tier. The mount drops them instead.
//!
//! # Invariants
//!
//! * To void one reply is to void all that are under way. So none is voided after a cut or a change of the permissions, which
//!   only a reply tells the kernel.
//! * No reply is voided whose size the kernel may lack, because it would drop the stores behind its own.

use ministry_types::Attributes;
use ministry_types::cold::is_marked;

/// The last reply. `None`: the kernel has needed one since the file was opened.
#[derive(Debug, Default)]
pub(super) struct ReplyFilter(Option<Attributes>);

/// What the kernel should not learn from a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Withheld {
    Nothing,
    /// A new mtime or an old size. The mount must drop the pages.
    Change,
    /// Any mtime, because it may lack an earlier one, and requests for pages are open.
    AnyTime,
}

impl ReplyFilter {
    pub fn new(at_open: Option<Attributes>) -> ReplyFilter {
        ReplyFilter(at_open)
    }

    /// Records a reply. `sizes`: the least and the largest size that the kernel may have, and the newest known one.
    /// `is_busy`: requests for pages are open.
    pub fn judge(
        &mut self,
        now: &Attributes,
        [least, largest, newest]: [u64; 3],
        is_busy: bool,
    ) -> Withheld {
        let used = |of: &Attributes| (of.permissions, of.uid, of.gid, of.links);
        // A reply that an append has overtaken is no cut.
        self.0.take_if(|last| used(last) != used(now) || now.size.max(newest) < largest);
        let last = self.0.as_mut().map(|last| std::mem::replace(&mut last.mtime, now.mtime));
        match last.filter(|_| is_marked(now.layout.truncate_sequence()) && now.size <= least) {
            Some(mtime) if mtime != now.mtime || now.size < least => Withheld::Change,
            Some(_) if is_busy => Withheld::AnyTime,
            _ => Withheld::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::cold::MARKED;
    use ministry_types::{FileKind, InodeId, Layout, Timestamp, TruncateMark};

    use super::*;

    fn cold() -> Attributes {
        let (time, truncates) = (Timestamp(1), vec![TruncateMark { sequence: MARKED, size: 0 }]);
        Attributes {
            inode: InodeId(2),
            kind: FileKind::Regular,
            permissions: 0o644,
            uid: 0,
            gid: 0,
            links: 1,
            size: 9,
            allocated_bytes: 0,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            device: 0,
            layout: Layout::Chunked { chunk_bytes: 1 << 26, truncates },
        }
    }

    #[test]
    fn a_size_is_withheld_only_if_the_kernel_has_reached_it() {
        let mut filter = ReplyFilter::new(Some(cold()));
        let found = [(12, [9, 9, 12]), (12, [15, 15, 15]), (15, [15, 15, 15]), (12, [15, 15, 12])]
            .map(|(size, sizes)| filter.judge(&Attributes { size, ..cold() }, sizes, true));
        assert_eq!(
            found,
            [Withheld::Nothing, Withheld::Change, Withheld::AnyTime, Withheld::Nothing]
        );
    }

    #[test]
    fn nothing_is_withheld_after_the_kernel_has_needed_a_reply() {
        let cold = cold();
        let changes: [fn(&mut Attributes); 5] = [
            |_| {},
            |of| of.size -= 1,
            |of| of.permissions = 0,
            |of| of.uid = 1,
            |of| of.links = 2,
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let (mut filter, mut now) = (
                ReplyFilter::new(Some(cold.clone())),
                Attributes { mtime: Timestamp(2), ..cold.clone() },
            );
            change(&mut now);
            let found =
                [cold.size, now.size].map(|size| filter.judge(&now, [size, size, now.size], true));
            let expected = if number == 0 {
                [Withheld::Change, Withheld::AnyTime]
            } else {
                [Withheld::Nothing; 2]
            };
            assert_eq!(found, expected, "change {number}");
        }
    }
}
