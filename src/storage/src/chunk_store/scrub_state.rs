//! The progress of the periodic scrub, so that a restart neither delays it nor begins it again.
//!
//! # Failure modes
//!
//! The record is not synced. If it is lost or damaged, the node counts from its next start.

use ministry_types::Timestamp;

use super::record_log::{RECORD_BYTES, decode, encode};
use super::{ChunkError, ChunkStore};

const PATH: &str = "scrub";
const KIND: u32 = 0x7363_7275;

/// The progress of the periodic scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubState {
    /// Every block was verified or written at this time or later.
    pub verified: Timestamp,
    /// When the scrub that is under way began, and its next folder.
    pub running: Option<(Timestamp, u16)>,
}

impl ChunkStore {
    /// Returns what [`ChunkStore::set_scrub_state`] has stored.
    pub fn scrub_state(&self) -> Option<ScrubState> {
        let mut bytes = Vec::new();
        self.disk.open(PATH, false).ok()??.read_into(&mut bytes, 0, RECORD_BYTES).ok()?;
        let [verified, began, folder] = decode(KIND, bytes.first_chunk()?)?;
        let time = |number: u64| Timestamp(number.cast_signed());
        let running = u16::try_from(folder).ok().map(|folder| (time(began), folder));
        Some(ScrubState { verified: time(verified), running })
    }

    /// Stores the progress of the periodic scrub.
    pub fn set_scrub_state(&self, state: ScrubState) -> Result<(), ChunkError> {
        let (began, folder) =
            state.running.map_or((0, u64::MAX), |(began, folder)| (began.0, folder.into()));
        let record =
            encode(KIND, &[state.verified.0.cast_unsigned(), began.cast_unsigned(), folder]);
        let file = self.disk.open(PATH, true).map_err(ChunkError::from_io("open", PATH))?;
        let file = file.ok_or_else(|| ChunkError::Io(format!("cannot create {PATH}")))?;
        file.write_at(&record, 0).map_err(|failure| ChunkError::io("write", PATH, &failure.error))
    }
}
