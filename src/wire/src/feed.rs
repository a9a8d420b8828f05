//! The messages of watches. They need no session, and each can be repeated.

use ministry_types::feed::{Author, Gap, Reach, WatchEvent};
use ministry_types::volumes::VolumeId;
use ministry_types::{Caller, InodeId};
use serde::{Deserialize, Serialize};

/// Asks the root ministry for events.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WatchRequest {
    /// Who watches.
    pub caller: Caller,
    /// The watched directory.
    pub directory: InodeId,
    /// The volume whose feed was switched on for it.
    pub volume: VolumeId,
    /// Which changes are wanted.
    pub reach: Reach,
    /// The position of the first one. `None`: the end of the feed.
    pub from: Option<u64>,
    /// Whether to wait for up to a second while there are none.
    pub waits: bool,
}

/// The reply to a [`WatchRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchReply {
    /// All wanted events before `next`.
    pub events: Vec<WatchEvent>,
    /// Where the next request begins.
    pub next: u64,
    /// Why the watch cannot pass that position.
    pub end: Option<WatchEnd>,
}

/// A [`WatchReply`] with the author of each event.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AuthoredReply(WatchReply, Vec<Option<Author>>);

impl From<WatchReply> for AuthoredReply {
    fn from(reply: WatchReply) -> AuthoredReply {
        let authors = reply.events.iter().map(|event| event.author).collect();
        AuthoredReply(reply, authors)
    }
}

impl From<AuthoredReply> for WatchReply {
    fn from(AuthoredReply(mut reply, authors): AuthoredReply) -> WatchReply {
        reply.events.iter_mut().zip(authors).for_each(|(event, author)| event.author = author);
        reply
    }
}

/// Why a watch ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchEnd {
    /// Its directory was removed.
    Removed,
    /// Events are missing.
    Gap(Gap),
}
