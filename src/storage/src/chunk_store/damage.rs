//! Finds damage with which a store cannot be opened.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::record_log::{RECORD_BYTES, why_unreadable};
use super::{intents, processes, tombstones};

/// Returns why the store in this folder cannot be opened. Changes nothing. Errors of the operating system are no damage.
pub fn find_damage(chunks: &Path) -> Option<String> {
    let logs = [
        (tombstones::PATH, tombstones::KIND),
        (intents::PATH, intents::KIND),
        (processes::PATH, processes::KIND),
    ];
    logs.into_iter().find_map(|(name, kind)| {
        let (file, mut first) = (File::open(chunks.join(name)).ok()?, Vec::new());
        file.take(RECORD_BYTES as u64).read_to_end(&mut first).ok()?;
        why_unreadable(&first, name, kind)
    })
}
