//! `client list --all`, `operator list`: the register of certificates.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ministry_admin::certificates::{self, id_of};
use ministry_admin::{Failure, retention, volumes};
use ministry_report::schema::{CertificateOut, CertificatesOut};
use ministry_report::text::time;
use ministry_transport::Role;
use ministry_types::Timestamp;
use ministry_wire::register::{Registered, Sighting};

use crate::cli::Global;
use crate::commands::print;
use crate::table;

/// Lists the certificates of one role.
pub async fn list(global: &Global, role: Role) -> Result<(), Failure> {
    let mut access = global.access()?;
    let mut rows = certificates::read(&mut access).await?;
    rows.retain(|row| row.subject.role() == role);
    let grants = volumes::grants(&mut access).await?;
    let connections = certificates::connections(&mut access).await?.into_iter();
    let connected = BTreeMap::from_iter(connections.map(|of| (of.subject, of.since)));
    for row in &mut rows {
        if let Some(since) = connected.get(&row.subject) {
            row.holder.last_contact = Some(Sighting { time: retention::now(), ..since.clone() });
        }
    }
    rows.sort_by_key(|row| Reverse(row.holder.last_contact.as_ref().map(|seen| seen.time)));
    let caller = access.saved_identity().await.peer().subject;
    let in_seconds = |at: Timestamp| time(Timestamp::new(at.seconds(), 0));
    let describe = |row: Registered| {
        let (id, last) = (id_of(&row)?, row.holder.last_contact);
        Some(CertificateOut {
            id: id.to_string(),
            name: row.holder.name,
            address: last.as_ref().map(|seen| seen.address.to_string()),
            first_contact: row.holder.first_contact.map(in_seconds),
            last_contact: last.as_ref().map(|seen| in_seconds(seen.time)),
            host: last.and_then(|seen| seen.host),
            expires: row.holder.expires.map(in_seconds),
            connected: connected.contains_key(&row.subject),
            revoked: row.is_revoked,
            blocked: row.holder.is_blocked,
            limited: grants.contains_key(&id),
            expired: row.holder.expires.is_some_and(|end| end < retention::now()),
            own: row.subject == caller,
        })
    };
    print(
        global,
        &CertificatesOut { certificates: rows.into_iter().filter_map(describe).collect() },
        page,
    )
}

fn page(out: &CertificatesOut) -> String {
    if out.certificates.is_empty() {
        return "the register has no such certificate: see 'ministryctl invite --help'\n"
            .to_owned();
    }
    let mut rows =
        table::table(&["ID", "NAME", "HOST", "ADDRESS", "LAST CONTACT (UTC)", "EXPIRES", "STATE"]);
    for one in &out.certificates {
        let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".to_owned());
        let start = |time: &Option<String>, length| {
            String::from_iter(text(time).replace('T', " ").chars().take(length))
        };
        let states = [
            (one.own, "yours"),
            (one.revoked, "revoked"),
            (one.expired, "expired"),
            (one.blocked, "blocked"),
            (one.connected, "connected"),
            (one.limited, "limited"),
        ];
        let states =
            Vec::from_iter(states.into_iter().filter_map(|(holds, word)| holds.then_some(word)));
        rows.add_row([
            one.id.clone(),
            text(&one.name),
            text(&one.host),
            text(&one.address),
            start(&one.last_contact, "2000-01-01 00:00".len()),
            start(&one.expires, "2000-01-01".len()),
            states.join(", "),
        ]);
    }
    table::text(&rows)
}
