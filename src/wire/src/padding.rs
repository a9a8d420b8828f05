//! Makes some small messages between nodes large, like the hello padding of IS-IS.
//!
//! A port with a wrong MTU drops only large packets. Heartbeats would pass it, so a node that takes no data would keep all its
//! roles. A padded message stops its connection there, and the link fails as one that is cut. The first message of each
//! connection is padded too, so it does not seem to work again.

use ministry_types::limits::PADDING_INTERVAL;
use tokio::time::Instant;

/// Decides which messages one end of a connection pads to [`ministry_types::limits::PADDED_BYTES`].
#[derive(Debug, Clone, Copy, Default)]
pub enum Padding {
    /// None, unless the other end pads one.
    #[default]
    Idle,
    /// The next one, so that this direction is tried too.
    Answering,
    /// The first one after this time, again and again.
    Regular(Instant),
}

impl Padding {
    /// Returns the padding of the end that has opened a connection.
    pub fn regular() -> Padding {
        Padding::Regular(Instant::now())
    }

    /// Records that a padded message has arrived.
    pub fn note_padded(&mut self) {
        if let Padding::Idle = self {
            *self = Padding::Answering;
        }
    }

    /// Returns whether the next small message must be padded, and records that it is.
    pub fn take(&mut self) -> bool {
        *self = match *self {
            Padding::Answering => Padding::Idle,
            Padding::Regular(due) if due <= Instant::now() => {
                Padding::Regular(Instant::now() + PADDING_INTERVAL)
            }
            _ => return false,
        };
        true
    }
}
