//! How much work each measure has. Most lines end earlier if their time is over.

use crate::system::System;

pub const MIB: usize = 1 << 20;
pub const PAGE: usize = 4096;

#[derive(Clone, Copy)]
pub struct Sizes {
    /// Files of one caller.
    pub names: usize,
    /// Files of eight callers.
    pub names_by_eight: usize,
    /// Files of 64 callers of the client library.
    pub library: usize,
    /// Files of 4 KiB.
    pub small: usize,
    /// Files in a tree.
    pub tree: usize,
    /// Entries in the large directory.
    pub listed: usize,
    /// MiB to write and read sequentially.
    pub sequential_mib: usize,
    /// Random pages to read and write.
    pub random: usize,
    /// Size in MiB of each file whose pages are overwritten.
    pub overwritten_mib: usize,
    /// MiB that each of two mounts writes.
    pub shared_mib: usize,
    /// Recalls of each kind.
    pub recalls: usize,
    /// Calls that leave little behind.
    pub calls: usize,
    /// `$SCALE` in `programs.sh`.
    pub program_scale: usize,
}

impl Sizes {
    /// Sizes for meaningful figures. Keep the first three: `--against` compares with the library lines of releases.
    pub const FULL: Sizes = Sizes {
        names: 5_000,
        names_by_eight: 8_000,
        library: 20_032,
        small: 2_000,
        tree: 3_000,
        listed: 10_000,
        sequential_mib: 1_024,
        random: 4_000,
        overwritten_mib: 16,
        shared_mib: 64,
        recalls: 100,
        calls: 100_000,
        program_scale: 10,
    };
    /// Sizes for a run of seconds.
    pub const QUICK: Sizes = Sizes {
        names: 200,
        names_by_eight: 240,
        library: 640,
        small: 50,
        tree: 100,
        listed: 200,
        sequential_mib: 32,
        random: 50,
        overwritten_mib: 1,
        shared_mib: 4,
        recalls: 10,
        calls: 48,
        program_scale: 1,
    };

    /// Reduces the set-ups for which a peer would need half a minute.
    pub fn on(self, system: System) -> Sizes {
        match system {
            System::MOOSEFS => Sizes { tree: self.tree / 6, ..self },
            System::Peer(_) => Sizes { tree: self.tree / 6, listed: self.listed / 5, ..self },
            _ => self,
        }
    }
}
