//! The permitted differences between a mount and a local ext4, with their reasons.

/// A sentence that does not hold on ext4.
pub struct Difference {
    pub sentence: &'static str,
    /// What ext4 does.
    pub there: &'static str,
    /// Why a mount behaves differently.
    pub reason: &'static str,
}

const fn differs(sentence: &'static str, there: &'static str, reason: &'static str) -> Difference {
    Difference { sentence, there, reason }
}

/// What a mount in a PID namespace of its own does instead.
pub const UNSEEN: &[Difference] = &[
    differs("node-8", "checks its mode", "the kernel checks permissions, as for ext4"),
    differs("lock-5", "shows process 0", "the kernel names no process of another namespace"),
    differs("ofd-3", "shows process 0", "the same"),
];

/// All of them, in the order of the page.
pub const DIFFERENCES: &[Difference] = &[
    differs(
        "node-8",
        "checks its mode",
        "the kernel opens FIFOs, sockets and devices itself, and does not check permissions for a \
         FUSE file system that checks them itself",
    ),
    differs(
        "ofd-3",
        "returns -1 for a lock of an open file, and the process for a lock of a process",
        "the kernel's FUSE code decides by the type of the query, not by that of the lock",
    ),
    differs(
        "fallocate-3",
        "allocates space after the end",
        "everything after the end of a file counts as truncated, so that old data never \
         reappears; space there is not kept",
    ),
    differs(
        "fallocate-11",
        "removes and inserts pages",
        "the kernel's FUSE code rejects both before the request reaches the mount",
    ),
    differs(
        "statfs-2",
        "shows 0xEF53",
        "the number identifies the file system type of the kernel, which is FUSE",
    ),
    differs(
        "xattr-16",
        "limits a value to one block, about 4,000 bytes: `ENOSPC`",
        "a mount accepts the maximum that Linux allows",
    ),
    differs(
        "xattr-18",
        "limits them to one block in total",
        "programs that store large attributes, such as Samba and Ceph, need more space",
    ),
];
