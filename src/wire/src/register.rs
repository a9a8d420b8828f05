//! The register of certificates: who holds each, and where it was last used.
//!
//! The cluster log stores these types, so their encodings only grow.

use std::net::IpAddr;
use std::time::Duration;

use ministry_types::Timestamp;
use serde::{Deserialize, Serialize};

use crate::hello::Subject;
pub use crate::hello::check_name;

/// Maximum number of certificates in the register. All fit into one reply.
pub const REGISTER_MAX: usize = 20_000;
/// Maximum number of contacts in one report.
pub const CONTACTS_PER_REPORT_MAX: usize = 1_000;
/// Interval in which a node reports the contacts that are not urgent.
pub const REPORT_INTERVAL: Duration = Duration::from_hours(1);
/// A holder has at most one loss recorded in this time, so that it cannot flood the cluster log.
const LOSS_INTERVAL: Duration = Duration::from_mins(1);

/// When and where a certificate was used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sighting {
    /// The time, by the clock of the cluster.
    pub time: Timestamp,
    /// The address from which the connection came.
    pub address: IpAddr,
    /// The name of the machine, in its own words. `None`: the program has sent none.
    pub host: Option<String>,
}

impl Sighting {
    /// Names the machine, for example `laptop (192.0.2.7)`.
    pub fn machine(&self) -> String {
        match &self.host {
            Some(host) => format!("{host} ({})", self.address),
            None => self.address.to_string(),
        }
    }
}

/// What a node has seen of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// Its role and id.
    pub subject: Subject,
    /// When and where.
    pub seen: Sighting,
    /// When it expires.
    pub expires: Timestamp,
    /// Its mount reports changes that it had accepted and could not apply.
    pub has_lost: bool,
    /// The number of rotations so far if it trusts the present authority, and else 0.
    pub rotations: u32,
}

/// What the register has of one certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The name that its token had.
    pub name: Option<String>,
    /// The first contact that was recorded.
    pub first_contact: Option<Timestamp>,
    /// The last one.
    pub last_contact: Option<Sighting>,
    /// The latest expiry that a node has seen.
    pub expires: Option<Timestamp>,
    /// The last contact that reported a loss.
    pub last_loss: Option<Sighting>,
    /// The rotations of the authority that it is known to have followed.
    pub rotations: u32,
    /// It came while others had the key of the authority, and is refused until an operator admits it.
    pub is_blocked: bool,
}

/// What a contact adds to the register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum News {
    /// Nothing that is worth an order.
    None,
    /// It can wait for the next regular report.
    Routine,
    /// The certificate, its host, its authority or a loss is not known yet.
    Urgent,
}

impl Holder {
    /// Judges a contact of this holder.
    pub fn news(&self, contact: &Contact) -> News {
        let (Some(last), seen) = (&self.last_contact, &contact.seen) else { return News::Urgent };
        // A clock may have been ahead, so earlier times count too.
        let apart = |other: &Sighting| Duration::from_nanos(seen.time.0.abs_diff(other.time.0));
        let is_new_loss = contact.has_lost
            && self.last_loss.as_ref().is_none_or(|loss| apart(loss) >= LOSS_INTERVAL);
        let has_moved = seen.time > last.time && seen.machine() != last.machine();
        if is_new_loss
            || contact.rotations > self.rotations
            || (last.host.is_none() && seen.host.is_some() && seen.address == last.address)
        {
            News::Urgent
        } else if has_moved
            || apart(last) >= REPORT_INTERVAL * 5 / 6
            || Some(contact.expires) > self.expires
        {
            News::Routine
        } else {
            News::None
        }
    }

    /// Records a contact. `now`: the time of its order.
    pub fn record(&mut self, contact: &Contact, now: Timestamp) {
        let mut seen = contact.seen.clone();
        self.first_contact.get_or_insert(seen.time);
        self.expires = self.expires.max(Some(contact.expires));
        self.rotations = self.rotations.max(contact.rotations);
        if contact.has_lost {
            self.last_loss = Some(seen.clone());
        }
        if let Some(last) = &self.last_contact {
            // Another program on the same machine may have told the name.
            if seen.host.is_none() && seen.address == last.address {
                seen.host.clone_from(&last.host);
            }
            // The reports of the nodes arrive in any order.
            if seen.time < last.time && last.time <= now {
                return;
            }
        }
        self.last_contact = Some(seen);
    }
}

/// A row of the register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registered {
    /// Role and id.
    pub subject: Subject,
    /// What is known of it.
    pub holder: Holder,
    /// Whether the cluster refuses it.
    pub is_revoked: bool,
}

/// A mount or another program that uses files. Those with one certificate, machine and version count as one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// Its role and id.
    pub subject: Subject,
    /// Its machine, and when it has connected.
    pub since: Sighting,
    /// Its program.
    pub software: String,
}

#[cfg(test)]
mod tests {
    use ministry_types::ClientId;

    use super::*;

    fn at(minute: i64) -> Timestamp {
        Timestamp::new(minute * 60, 0)
    }

    fn contact(minute: i64, machine: u8, host: Option<&str>) -> Contact {
        let (address, host) = ([10, 0, 0, machine].into(), host.map(str::to_owned));
        let seen = Sighting { time: at(minute), address, host };
        Contact {
            subject: Subject::Client(ClientId([1; 16])),
            seen,
            expires: at(9_000),
            has_lost: false,
            rotations: 0,
        }
    }

    #[test]
    fn only_the_first_contact_a_host_and_one_loss_a_minute_are_urgent() {
        let mut holder = Holder::default();
        let lost = |minute| Contact { has_lost: true, ..contact(minute, 1, None) };
        let mut news = |contact: Contact| {
            let news = holder.news(&contact);
            holder.record(&contact, contact.seen.time);
            news
        };
        assert_eq!(news(contact(0, 1, None)), News::Urgent);
        assert_eq!(news(contact(1, 1, None)), News::None);
        assert_eq!(news(contact(2, 1, Some("laptop"))), News::Urgent);
        assert_eq!(news(contact(62, 1, Some("laptop"))), News::Routine);
        // Machines that share a certificate, as the nodes of Kubernetes do.
        assert_eq!(news(contact(63, 2, None)), News::Routine);
        assert_eq!(news(contact(64, 1, Some("laptop"))), News::Routine);
        assert_eq!(
            [65, 65, 66].map(|minute| news(lost(minute))),
            [News::Urgent, News::None, News::Urgent]
        );
    }

    #[test]
    fn a_late_report_hides_no_later_contact_unless_that_is_in_the_future() {
        let mut holder = Holder::default();
        let mut last = |contact: Contact, now| {
            holder.record(&contact, at(now));
            holder.last_contact.as_ref().unwrap().machine()
        };
        assert_eq!(last(contact(50, 1, Some("laptop")), 50), "laptop (10.0.0.1)");
        assert_eq!(last(contact(40, 2, None), 60), "laptop (10.0.0.1)");
        assert_eq!(last(contact(5_000, 1, None), 5_000), "laptop (10.0.0.1)");
        assert_eq!(last(contact(70, 2, None), 70), "10.0.0.2");
    }
}
