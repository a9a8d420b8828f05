//! New certificates for the keys in a fixture, so that it opens at any date.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use data_encoding::BASE64;
use ministry_roles_node::government::GovernmentMachine;
use ministry_storage::RocksKv;
use ministry_tests::{Cluster, Program, sandbox};
use ministry_transport::{Authority, Identity, PrivateKey, Role};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, SanType,
};

use crate::volumes::LIMITED;

/// The file with the key and the certificate of the fixture's authority.
pub const AUTHORITY: &str = "authority.pem";
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The credentials that tests use. Not each fixture has all of them.
const IDENTITIES: [(&str, Role); 7] = [
    ("nodes/0/identity", Role::Node),
    ("nodes/1/identity", Role::Node),
    ("nodes/2/identity", Role::Node),
    ("nodes/3/identity", Role::Node),
    ("clients/client-0", Role::Client),
    (LIMITED, Role::Client),
    ("admin", Role::Operator),
];

fn identities(top: &Path) -> impl Iterator<Item = (&'static str, Role)> {
    IDENTITIES.into_iter().filter(|(folder, _)| top.join(folder).exists())
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Returns whether the certificates are valid, and too young for warnings about their end.
pub fn are_fresh(top: &Path) -> bool {
    identities(top).all(|(folder, role)| {
        let (from, until) = Identity::load(&top.join(folder), role).unwrap().validity();
        (from..from.midpoint(until)).contains(&now())
    })
}

/// Returns the days from the creation of a fixture until today.
pub fn age(top: &Path) -> i64 {
    let (from, _) = Identity::load(&top.join("admin"), Role::Operator).unwrap().validity();
    (now().cast_signed() - from.cast_signed()) / DAY.as_secs().cast_signed()
}

/// Returns whether the certificate of a node is valid so many days from today.
pub fn is_valid_in(identity: &Path, days: i64) -> bool {
    let then = now().saturating_add_signed(days * DAY.as_secs().cast_signed());
    Identity::load(identity, Role::Node).is_ok_and(|identity| identity.validity().1 > then)
}

/// Sets the clocks back to the day after the creation of a fixture, if its certificates are no longer fresh.
pub fn return_to_their_time(cluster: &mut Cluster) {
    if !are_fresh(cluster.top()) {
        cluster.set_day(1 - age(cluster.top()));
    }
}

/// Copies the present authority from the state of a node that does not run into [`AUTHORITY`].
pub fn save_authority(cluster: &Cluster) {
    let copy = sandbox::folder();
    Program::new("cp").args(["-r", "state"]).arg(copy.path()).dir(&cluster.data(0)).ok();
    let state = Arc::new(RocksKv::open(&copy.path().join("state")).unwrap());
    let government = GovernmentMachine::open(state).unwrap().government();
    fs::write(cluster.top().join(AUTHORITY), government.authority()).unwrap();
}

/// The authority's own certificate expires too. The cluster log keeps the old one, and after a rotation the nodes return to
/// that. So the new certificate has the same key and the same name, and either accepts what the other has signed.
fn renewed_authority(pem: &str) -> Authority {
    let old = Authority::from_pem(pem).unwrap();
    let text = old.certificate_pem();
    let encoded = String::from_iter(text.lines().filter(|line| !line.starts_with("-----")));
    let der = BASE64.decode(encoded.as_bytes()).unwrap();
    let parsed = ministry_transport::name::parse(&der).unwrap();
    let name = parsed.subject().iter_common_name().next().unwrap().as_str().unwrap();
    let key = KeyPair::from_pem(pem).unwrap();
    // By default it is valid for centuries.
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let uri = ministry_transport::name::cluster_uri(old.cluster());
    params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    Authority::from_pem(&(key.serialize_pem() + &params.self_signed(&key).unwrap().pem())).unwrap()
}

pub fn renew(top: &Path) {
    let mut authority = renewed_authority(&fs::read_to_string(top.join(AUTHORITY)).unwrap());
    for (folder, role) in identities(top) {
        authority = authority.marking_as_limited(folder == LIMITED);
        let key = PrivateKey::load(&top.join(folder), role).unwrap();
        let signed = authority.sign(key.public(), role, now(), 730 * DAY).unwrap();
        let identity = Identity::new(key, &signed.pem, &authority.certificate_pem()).unwrap();
        identity.save(&top.join(folder)).unwrap();
    }
}
