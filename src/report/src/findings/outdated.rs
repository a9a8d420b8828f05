//! The findings about mounts, nodes and other programs that are too old to connect.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ministry_types::format::LAST_RELEASE;
use ministry_wire::hello::Subject;

use super::{Finding, Findings, Urgency};

/// Returns a finding for each certificate and address that a node has refused as too old.
pub fn of_outdated(callers: &BTreeSet<(Subject, IpAddr)>) -> Vec<Finding> {
    let mut found = Findings::default();
    for (subject, address) in callers {
        let advice = match subject {
            Subject::Node(_) => "Install the release of the other nodes there, and start it again.",
            Subject::Client(_) | Subject::Operator(_) => {
                "Install the release of the nodes there, and mount again or rebuild the program."
            }
        };
        found.add(
            Urgency::Act,
            format!(
                "{subject} at {address} is refused, because it is older than release {LAST_RELEASE}"
            ),
            &format!(
                "{advice} Unset MINISTRY_MAX_LEVEL if it has that. See docs/operations/upgrade.md."
            ),
            None,
        );
    }
    found.0
}
