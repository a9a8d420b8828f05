//! Names the periods in which a client has had a file for itself.

use ministry_types::SessionId;

/// A session, and how many times a minister has served others without it. Until the term ends, nobody else has used
/// what the client has for itself: a minister that no longer waits for the client ends the session.
pub(crate) type Term = (SessionId, u32);

/// A term in which the client has a file for itself, and the request since which it has.
pub(crate) type AloneSince = (Term, u64);
