//! Finds the replies whose attributes the kernel should pass on to a program without keeping them.
//!
//! When the kernel keeps a new mtime, it drops the file's pages itself, and waits for their reads and write-backs. For
//! cold bytes, `ls -l` would so wait for a tier. The mount drops them instead.
//!
//! # Invariants
//!
//! To void one reply is to void all that are under way. So none is voided after a cut, which only a reply tells the kernel.

use ministry_types::Attributes;
use ministry_types::cold::is_marked;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ReplyFilter {
    last: Option<Attributes>,
    /// The kernel may lack the mode, the owner or the links of the last reply.
    is_in_doubt: bool,
    was_cut: bool,
}

/// What the kernel should not learn from a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Withheld {
    Nothing,
    /// A new mtime. The mount must drop the pages.
    NewTime,
    /// Any mtime, because it may lack an earlier one, and requests for pages are open.
    AnyTime,
}

impl ReplyFilter {
    pub fn new(at_open: Option<Attributes>) -> ReplyFilter {
        ReplyFilter { last: at_open, ..ReplyFilter::default() }
    }

    /// Records a reply. `sizes`: the least and the largest size that the kernel may have. `is_busy`: requests for pages are open.
    pub fn judge(
        &mut self,
        now: &Attributes,
        [least, largest]: [u64; 2],
        is_busy: bool,
    ) -> Withheld {
        let used = |of: &Attributes| (of.permissions, of.uid, of.gid, of.links);
        let last = self.last.replace(now.clone()).filter(|last| used(last) == used(now));
        self.was_cut |= now.size < largest;
        self.is_in_doubt |= last.is_none();
        let is_cold = is_marked(now.layout.truncate_sequence());
        match last.filter(|_| is_cold && !self.was_cut && now.size == least) {
            Some(last) if last.mtime != now.mtime && (is_busy || !self.is_in_doubt) => {
                Withheld::NewTime
            }
            Some(_) if is_busy => Withheld::AnyTime,
            _ => Withheld::Nothing,
        }
    }
}
