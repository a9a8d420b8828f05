//! The progress of a pass, in a file of 64-bit words: fingerprints of confirmed links, and positions.
//!
//! A position follows the fingerprints that it covers. So if the end of the file is lost, that work is repeated.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ministry_types::placement::mix;

/// Distinguishes a fingerprint from a position.
const FINGERPRINT: u64 = 1 << 63;

/// Returns the fingerprint of the link at a path to a local inode. The empty path stands for all links to it.
pub fn fingerprint(inode: u64, path: &Path) -> u64 {
    let bytes = path.as_os_str().as_bytes().iter();
    bytes.fold(mix(inode), |hash, byte| mix(hash ^ u64::from(*byte))) | FINGERPRINT
}

#[derive(Clone)]
pub struct PassLog(pub PathBuf);

impl PassLog {
    fn read(&self) -> io::Result<Vec<u64>> {
        let bytes = if fs::exists(&self.0)? { fs::read(&self.0)? } else { Vec::new() };
        Ok(bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).collect())
    }

    /// Returns the next folder of the store. A crash can leave zeros, and nothing behind them counts.
    pub fn position(&self) -> io::Result<u32> {
        let words = self.read()?.into_iter().take_while(|word| *word != 0);
        Ok(words.filter_map(|word| u32::try_from(word).ok()).last().unwrap_or(0))
    }

    pub fn advance(&self, position: u32) -> io::Result<()> {
        self.append(&[position.into()])
    }

    pub fn append(&self, words: &[u64]) -> io::Result<()> {
        let file = File::options().create(true).write(true).truncate(false).open(&self.0)?;
        let bytes = Vec::from_iter(words.iter().flat_map(|word| word.to_le_bytes()));
        // Over a torn word.
        file.write_all_at(&bytes, file.metadata()?.len() / 8 * 8)
    }

    /// Ends the pass, and returns its words in ascending order.
    pub fn end(&self) -> io::Result<Vec<u64>> {
        let mut words = self.read()?;
        if !words.is_empty() {
            fs::remove_file(&self.0)?;
        }
        words.sort_unstable();
        Ok(words)
    }
}
