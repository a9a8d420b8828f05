//! Decides which reads request a lease on a region ([`crate::io::reader`]).

/// Number of reads for which a lease is worth its recall.
const READS_PER_LEASE: u32 = 4;
/// Most reads without a lease between two requests.
const PAUSE_MAX: u32 = 256;

/// The reads of this client from one file.
#[derive(Debug, Default)]
pub(crate) struct ReadPacing {
    /// Reads under a lease since the last request.
    served: u32,
    /// Other reads since then.
    missed: u32,
    /// Number of such reads before the next request. It doubles with each request that was not worth it.
    pause: u32,
}

impl ReadPacing {
    /// Records a read under a lease.
    pub fn served(&mut self) {
        self.served = self.served.saturating_add(1);
    }

    /// Lets the next read request a lease.
    pub fn end_pause(&mut self) {
        self.missed = PAUSE_MAX;
    }

    /// Records a read without a lease. Returns whether it should request one. The first read of a file does not.
    pub fn is_due(&mut self) -> bool {
        self.missed += 1;
        let pause = match self.served >= READS_PER_LEASE {
            true => 0,
            false if self.missed <= self.pause.max(1) => return false,
            false => (2 * self.pause).clamp(1, PAUSE_MAX),
        };
        *self = ReadPacing { served: 0, missed: 0, pause };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_become_rare_until_one_was_useful() {
        let mut pacing = ReadPacing::default();
        let due: Vec<u32> = (1..1_100).filter(|_| pacing.is_due()).collect();
        assert_eq!(due, [2, 4, 7, 12, 21, 38, 71, 136, 265, 522, 779, 1_036]);
        (0..READS_PER_LEASE).for_each(|_| pacing.served());
        assert!(pacing.is_due());
    }
}
