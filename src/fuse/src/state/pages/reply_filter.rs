//! Finds the replies whose attributes the kernel should pass on to a program without keeping them.
//!
//! When the kernel keeps a new mtime, it drops the file's pages itself, and waits for their reads and write-backs. For
//! cold bytes, `ls -l` would so wait for a tier. The mount drops stale pages anyway.

use ministry_types::Attributes;
use ministry_types::cold::is_marked;

/// The attributes that the kernel had when the file was opened. `None`: since then, it has needed a reply.
#[derive(Debug, Default)]
pub(super) struct ReplyFilter(Option<Attributes>);

impl ReplyFilter {
    pub fn new(at_open: Option<Attributes>) -> ReplyFilter {
        ReplyFilter(at_open)
    }

    /// Records a reply, and returns whether the kernel would only learn a new mtime of a cold file from it. `least_size`: what
    /// the kernel's size certainly is.
    pub fn is_needless(&mut self, now: &Attributes, least_size: u64) -> bool {
        let used = |of: &Attributes| (of.permissions, of.uid, of.gid, of.links);
        // For good, because the kernel can ignore any one reply.
        self.0.take_if(|known| used(known) != used(now) || now.size < known.size);
        let Some(known) = &mut self.0 else { return false };
        known.size = now.size;
        is_marked(now.layout.truncate_sequence())
            && now.mtime != known.mtime
            && now.size == least_size
    }
}
