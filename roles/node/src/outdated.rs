//! The callers that this node has refused because their programs are too old. `doctor` names them.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ministry_wire::hello::Subject;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A refused program that still runs tries again within this time.
const NAMED_FOR: Duration = Duration::from_mins(10);
/// Beyond this number, the caller that was refused longest ago is forgotten.
const CALLERS_MAX: usize = 100;

/// Many machines can share a certificate, so a caller is a certificate at an address.
type Caller = (Subject, IpAddr);

/// Each refused caller with the time of its last attempt, the newest last.
#[derive(Default)]
pub(crate) struct OutdatedCallers(Mutex<VecDeque<(Caller, Instant)>>);

impl OutdatedCallers {
    pub fn note(&self, subject: Subject, address: SocketAddr) {
        let (caller, mut callers) = ((subject, address.ip().to_canonical()), self.0.lock());
        callers.retain(|(known, _)| *known != caller);
        callers.push_back((caller, Instant::now()));
        if callers.len() > CALLERS_MAX {
            callers.pop_front();
        }
    }

    /// Forgets a caller that has connected with a newer program. An operator stays, because `doctor`
    /// itself connects with that certificate.
    pub fn forget(&self, subject: Subject, address: SocketAddr) {
        if matches!(subject, Subject::Operator(_)) {
            return;
        }
        let caller = (subject, address.ip().to_canonical());
        self.0.lock().retain(|(known, _)| *known != caller);
    }

    pub fn recent(&self) -> Vec<Caller> {
        let callers = self.0.lock();
        let recent = callers.iter().filter(|(_, refused_at)| refused_at.elapsed() < NAMED_FOR);
        recent.map(|(caller, _)| *caller).collect()
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::ClientId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_caller_is_named_once_until_it_is_upgraded_or_stays_away() {
        let (callers, subject) = (OutdatedCallers::default(), Subject::Client(ClientId([1; 16])));
        let address = |host, port| SocketAddr::from(([127, 0, 0, host], port));
        for (host, port) in [(1, 1), (2, 1), (1, 2)] {
            callers.note(subject, address(host, port));
        }
        assert_eq!(callers.recent().len(), 2);
        callers.forget(subject, address(1, 3));
        assert_eq!(callers.recent(), [(subject, address(2, 1).ip())]);
        tokio::time::advance(NAMED_FOR).await;
        assert_eq!(callers.recent(), []);

        (0..=u8::MAX).for_each(|host| callers.note(subject, address(host, 1)));
        assert_eq!(callers.recent().len(), CALLERS_MAX);
    }
}
