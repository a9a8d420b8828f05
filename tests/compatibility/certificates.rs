//! New certificates for the keys in a fixture, so that it opens at any date.

use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use ministry_transport::{Authority, Identity, PrivateKey, Role};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, SanType};

use crate::volumes::LIMITED;

/// The file with the key and the certificate of the fixture's authority.
pub const AUTHORITY: &str = "authority.pem";
const DAY: Duration = Duration::from_secs(24 * 3600);
const IDENTITIES: [(&str, Role); 5] = [
    ("nodes/0/identity", Role::Node),
    ("nodes/1/identity", Role::Node),
    ("nodes/2/identity", Role::Node),
    ("clients/client-0", Role::Client),
    ("admin", Role::Operator),
];

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Returns whether the certificates are valid, and too young for warnings about their end.
pub fn are_fresh(top: &Path) -> bool {
    IDENTITIES.into_iter().all(|(folder, role)| {
        let (from, until) = Identity::load(&top.join(folder), role).unwrap().validity();
        (from..from.midpoint(until)).contains(&now())
    })
}

/// Returns the days from the creation of a fixture until today.
pub fn age(top: &Path) -> i64 {
    let (from, _) = Identity::load(&top.join("admin"), Role::Operator).unwrap().validity();
    (now().cast_signed() - from.cast_signed()) / DAY.as_secs().cast_signed()
}

/// The authority's own certificate expires too. The cluster log keeps the old one, but uses it
/// only for joins and renewals.
fn renewed_authority(pem: &str) -> Authority {
    let cluster = Authority::from_pem(pem).unwrap().cluster();
    let key = KeyPair::from_pem(pem).unwrap();
    // By default it is valid for centuries.
    let mut params = CertificateParams::default();
    let uri = ministry_transport::name::cluster_uri(cluster);
    params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    Authority::from_pem(&(key.serialize_pem() + &params.self_signed(&key).unwrap().pem())).unwrap()
}

pub fn renew(top: &Path) {
    let mut authority = renewed_authority(&fs::read_to_string(top.join(AUTHORITY)).unwrap());
    let limited = top.join(LIMITED).exists().then_some((LIMITED, Role::Client));
    for (folder, role) in IDENTITIES.into_iter().chain(limited) {
        authority = authority.marking_as_limited(folder == LIMITED);
        let key = PrivateKey::load(&top.join(folder), role).unwrap();
        let signed = authority.sign(key.public(), role, now(), 730 * DAY).unwrap();
        let identity = Identity::new(key, &signed.pem, &authority.certificate_pem()).unwrap();
        identity.save(&top.join(folder)).unwrap();
    }
}
