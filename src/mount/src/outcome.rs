//! What became of the last changes of a mount that has ended.

use std::path::Path;

use ministry_admin::{Failure, Kind};
use ministry_types::text::PathText;

/// The process of a mount passes it to `umount` as this byte. The two may be of different releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Outcome {
    /// The process has not finished.
    Pending = b'p',
    /// Every change is durable.
    Sent = b's',
    /// The cluster has not answered for a minute. The process may go on waiting.
    Unreachable = b'u',
    /// The cluster has not taken some changes.
    Lost = b'l',
    /// The process has exited without a result.
    Died = b'd',
}

impl Outcome {
    /// An unknown byte is no success.
    pub fn from_byte(byte: u8) -> Outcome {
        let known = [Outcome::Pending, Outcome::Sent, Outcome::Unreachable, Outcome::Lost];
        known.into_iter().find(|outcome| *outcome as u8 == byte).unwrap_or(Outcome::Died)
    }

    /// Fails unless every change of the mount at `place` is durable.
    pub fn check(self, place: &Path) -> Result<(), Failure> {
        let (kind, text) = match self {
            Outcome::Sent => return Ok(()),
            Outcome::Pending => (
                Kind::Unknown,
                "the cluster has not confirmed its last changes yet; its process keeps trying",
            ),
            Outcome::Unreachable => {
                (Kind::Unreachable, "the cluster does not answer, so its last changes may be lost")
            }
            Outcome::Lost => (Kind::Failed, "some of its changes may be lost"),
            Outcome::Died => {
                (Kind::Failed, "its process has died, so its last changes may be lost")
            }
        };
        let place = place.text();
        Err(Failure::text(kind, format!("{place} is unmounted, but {text}: see the mount's log")))
    }
}
