//! Reads the register of certificates, and finds the certificate that an argument means.

use std::collections::BTreeSet;

use anyhow::anyhow;
use ministry_types::ClientId;
use ministry_types::text::printable;
use ministry_wire::hello::{Role, Subject};
use ministry_wire::register::{Connection, Registered};

use crate::access::Repeat;
use crate::{Access, Failure, Kind};

/// Two ids that agree in so many of their 32 digits are similar. By chance they agree in two.
const SIMILAR_DIGITS: usize = 12;

/// Returns the id of a client or an operator.
pub fn id_of(row: &Registered) -> Option<ClientId> {
    match row.subject {
        Subject::Client(id) | Subject::Operator(id) => Some(id),
        Subject::Node(_) => None,
    }
}

/// Returns the register.
pub async fn read(access: &mut Access) -> Result<Vec<Registered>, Failure> {
    let asked = access.change(Repeat::Harmless, |client, context| async move {
        client.certificates(context).await
    });
    Box::pin(asked).await
}

/// Returns the programs that use files, as far as the nodes answer.
pub async fn connections(access: &mut Access) -> Result<Vec<Connection>, Failure> {
    let map = access.status().await?.map;
    let asked =
        access.ask_all(&map, |client, context| async move { client.connections(context).await });
    Ok(asked.await.into_values().flatten().flatten().collect())
}

/// Finds a certificate by the beginning of its id, or by its name within a role. The ids of connected clients come before those of the register.
pub fn choose(
    text: &str,
    role: Role,
    connected: &BTreeSet<ClientId>,
    register: &[Registered],
) -> Result<ClientId, Failure> {
    let start = text.to_lowercase();
    let fits = |id: &ClientId| !start.is_empty() && id.to_string().starts_with(&start);
    let named = |is_revoked| {
        let has_name = move |row: &&Registered| {
            row.holder.name.as_deref() == Some(text)
                && (row.subject.role(), row.is_revoked) == (role, is_revoked)
        };
        register.iter().filter(has_name).filter_map(id_of)
    };
    let mut found = BTreeSet::from_iter(named(false));
    if found.is_empty() {
        // A repeated command must not come to mean the beginning of another id.
        found.extend(named(true));
    }
    found.extend(connected.iter().copied().filter(fits));
    if found.is_empty() {
        found.extend(register.iter().filter_map(id_of).filter(fits));
    }
    let text = printable(text);
    match Vec::from_iter(found)[..] {
        [id] => Ok(id),
        [] => Err(anyhow!(
            "no {role} with the id or name '{text}' is connected or in the register: give all 32 digits"
        )
        .into()),
        ref several => {
            Err(Failure::text(Kind::Usage, format!("'{text}' can be {} clients: give more digits of the id", several.len())))
        }
    }
}

/// Returns the rows of which an id may be a mistyped copy: with wrong digits, or with one that has slipped.
pub fn similar(id: ClientId, register: &[Registered]) -> Vec<&Registered> {
    let typed = id.to_string();
    let is_similar = |other: ClientId| {
        let other = other.to_string();
        let agreeing =
            |one: &str, other: &str| one.bytes().zip(other.bytes()).filter(|(a, b)| a == b).count();
        let most = agreeing(&typed, &other)
            .max(agreeing(&typed[1..], &other))
            .max(agreeing(&typed, &other[1..]));
        most >= SIMILAR_DIGITS
    };
    register.iter().filter(|row| !row.is_revoked && id_of(row).is_some_and(is_similar)).collect()
}

#[cfg(test)]
mod tests {
    use ministry_wire::register::Holder;

    use super::*;

    fn row(id: ClientId, name: &str, is_revoked: bool) -> Registered {
        let holder = Holder { name: Some(name.to_owned()), ..Holder::default() };
        Registered { subject: Subject::Client(id), holder, is_revoked }
    }

    #[test]
    fn a_name_or_some_digits_mean_exactly_one_certificate() {
        let [a1, a2, b1, c1, d1] = [0xa1, 0xa2, 0xb1, 0xc1, 0xd1].map(|byte| ClientId([byte; 16]));
        let register = [
            row(a1, "b", false),
            row(a2, "laptop", true),
            row(b1, "laptop", false),
            row(c1, "a", false),
            row(d1, "c", true),
        ];
        assert!(choose("laptop", Role::Operator, &BTreeSet::new(), &register).is_err());
        let choose = |text| {
            choose(text, Role::Client, &[a1].into(), &register).map_err(|failure| failure.kind)
        };
        assert_eq!(["A1", "a2", "laptop", "b", "c"].map(choose), [a1, a2, b1, a1, d1].map(Ok));
        assert_eq!(["a", "", "e"].map(choose), [Kind::Usage, Kind::Failed, Kind::Failed].map(Err));
    }

    #[test]
    fn a_wrong_or_slipped_digit_leaves_an_id_similar() {
        let register = [row("3fa4c2d19b07e6558c1d0f2ab4967e30".parse().unwrap(), "laptop", false)];
        let found = |typed: &str| similar(typed.parse().unwrap(), &register).len();
        let typed = [
            "3fa4c2d19b07e6558c1d0f2ab4967e31",
            "fa4c2d19b07e6558c1d0f2ab4967e300",
            "00112233445566778899aabbccddeeff",
        ];
        assert_eq!(typed.map(found), [1, 1, 0]);
    }
}
