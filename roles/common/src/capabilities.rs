//! Signs the capabilities of a limited client, and checks its data requests. See `docs/design/capabilities.md`.

use std::sync::Arc;
use std::time::Duration;

use ministry_types::capabilities::{Capability, DataAccess};
use ministry_types::limits::CAPABILITY_LIFETIME;
use ministry_types::shadows::Shadow;
use ministry_types::snapshots::SnapshotId;
use ministry_types::{ClientId, InodeId, MapVersion, Timestamp};
use ministry_wire::data::{DataAction, DataError, DataRequest};
use ministry_wire::data_needs::DataNeed;
use ring::hmac;
use serde::{Deserialize, Serialize};

use crate::clock::Clock;

/// How far this node's clock may be ahead of the minister's. A denial loses kept data, so this allows even for a wrong
/// time zone.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(26 * 3600);

/// The secrets for capabilities, from the first rotation of the authority on. The cluster log stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyring {
    present: [u8; 32],
    /// Each with the time at which its last capability has expired.
    earlier: Vec<([u8; 32], Timestamp)>,
    /// Other nodes may have the next secret already.
    pub is_changing: bool,
}

impl Keyring {
    /// Derives the secret of an authority from the text with its private key.
    pub fn of(authority: &str) -> Keyring {
        let purpose = hmac::Key::new(hmac::HMAC_SHA256, b"ministry capabilities");
        let tag = hmac::sign(&purpose, authority.as_bytes());
        let present = tag.as_ref().try_into().expect("SHA-256 has 32 bytes");
        Keyring { present, earlier: Vec::new(), is_changing: false }
    }

    /// Returns the keyring after a change to another authority.
    #[must_use]
    pub fn switched(&self, authority: &str, now: Timestamp) -> Keyring {
        let until = Timestamp(now.0.saturating_add(CAPABILITY_LIFETIME.as_nanos() as i64));
        let earlier = self.earlier.iter().copied().filter(|(_, until)| *until > now);
        Keyring {
            earlier: earlier.chain([(self.present, until)]).collect(),
            ..Keyring::of(authority)
        }
    }

    fn verify(&self, signed: &[u8], tag: &[u8], now: Timestamp) -> bool {
        let earlier =
            self.earlier.iter().filter(|(_, until)| *until > now).map(|(secret, _)| secret);
        let mut secrets = [&self.present].into_iter().chain(earlier);
        secrets.any(|secret| {
            hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, secret), signed, tag).is_ok()
        })
    }
}

/// The cluster's key, for the capabilities of one client under one version of its grant.
pub struct CapabilityKey {
    key: hmac::Key,
    client: ClientId,
    grant_version: MapVersion,
    clock: Arc<dyn Clock>,
    /// Returns the newest snapshot that has files of the grant.
    newest_snapshot: Box<dyn Fn() -> Option<SnapshotId> + Send + Sync>,
    /// Returns what counts instead of `key`, because a connection can outlast that.
    keyring: Box<dyn Fn() -> Option<Arc<Keyring>> + Send + Sync>,
}

fn denied(reason: &str) -> DataError {
    DataError::Denied(reason.to_owned())
}

impl CapabilityKey {
    /// Derives the key from the text with the authority's private key, which all nodes have.
    pub fn new(
        authority: &str,
        client: ClientId,
        grant_version: MapVersion,
        clock: Arc<dyn Clock>,
    ) -> CapabilityKey {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &Keyring::of(authority).present);
        CapabilityKey {
            key,
            client,
            grant_version,
            clock,
            newest_snapshot: Box::new(|| None),
            keyring: Box::new(|| None),
        }
    }

    /// Makes it verify with the secrets that `keyring` returns, if there are any.
    #[must_use]
    pub fn following(
        self,
        keyring: impl Fn() -> Option<Arc<Keyring>> + Send + Sync + 'static,
    ) -> CapabilityKey {
        CapabilityKey { keyring: Box::new(keyring), ..self }
    }

    /// Makes it refuse the capabilities to write that are older than the snapshot which `newest` returns.
    #[must_use]
    pub fn guarding(
        self,
        newest: impl Fn() -> Option<SnapshotId> + Send + Sync + 'static,
    ) -> CapabilityKey {
        CapabilityKey { newest_snapshot: Box::new(newest), ..self }
    }

    /// Returns a new capability.
    pub fn sign(&self, inode: InodeId, access: DataAccess) -> Capability {
        let expires =
            Timestamp(self.clock.now().0.saturating_add(CAPABILITY_LIFETIME.as_nanos() as i64));
        let mut capability =
            Capability { inode, access, grant_version: self.grant_version, expires, tag: [0; 32] };
        let tag = hmac::sign(&self.key, &self.signed_bytes(&capability));
        capability.tag.copy_from_slice(tag.as_ref());
        capability
    }

    fn signed_bytes(&self, capability: &Capability) -> Vec<u8> {
        let Capability { inode, access, grant_version, expires, tag: _ } = capability;
        postcard::to_vec(&(self.client, inode, access, grant_version, expires))
            .expect("numbers encode")
    }

    /// Takes the capabilities out of a request, and fails unless they allow it.
    pub fn check(&self, request: &mut DataRequest) -> Result<(), DataError> {
        let capabilities = std::mem::take(&mut request.capabilities);
        // With its own marks, a client could read what the file had when its permissions were others.
        if matches!(request.action, DataAction::Snapshot(_))
            && capabilities.iter().any(|of| !of.access.is_read_only())
        {
            return Err(denied("the capability is not for a snapshot"));
        }
        let needs = request.needs().ok_or_else(|| denied("only nodes can send this request"))?;
        if needs.len() != capabilities.len() {
            return Err(denied("a limited client needs a capability for each file"));
        }
        needs.iter().zip(&capabilities).try_for_each(|(need, capability)| {
            self.verify(capability)?;
            check_access(capability, need)
        })
    }

    fn predates_a_snapshot(&self, access: &DataAccess) -> bool {
        let known = match access {
            DataAccess::Read { .. } => return false,
            DataAccess::Write => None,
            DataAccess::WriteAfter { snapshot, .. } => Some(*snapshot),
        };
        known < (self.newest_snapshot)()
    }

    fn verify(&self, capability: &Capability) -> Result<(), DataError> {
        let (keyring, signed) = ((self.keyring)(), self.signed_bytes(capability));
        let is_genuine = match &keyring {
            Some(keyring) => keyring.verify(&signed, &capability.tag, self.clock.now()),
            None => hmac::verify(&self.key, &signed, &capability.tag).is_ok(),
        };
        if !is_genuine && keyring.is_some_and(|keyring| keyring.is_changing) {
            Err(DataError::Waiting("this node does not know the new authority yet".to_owned()))
        } else if !is_genuine {
            Err(denied("the capability was not signed for this client"))
        } else if capability.grant_version > self.grant_version {
            Err(DataError::Waiting("this node does not know the changed grant yet".to_owned()))
        } else if capability.grant_version < self.grant_version {
            Err(denied("the grant has changed"))
        } else if self.clock.now().0.saturating_sub(capability.expires.0)
            >= CLOCK_TOLERANCE.as_nanos() as i64
        {
            Err(denied("the capability has expired: check the clocks of the nodes"))
        } else if self.predates_a_snapshot(&capability.access) {
            Err(denied("the capability is older than a snapshot"))
        } else {
            Ok(())
        }
    }
}

fn check_access(capability: &Capability, need: &DataNeed<'_>) -> Result<(), DataError> {
    match capability.access.marks() {
        _ if capability.inode != need.inode => Err(denied("the capability is for another file")),
        _ if need.is_write && capability.access.is_read_only() => {
            Err(denied("the capability is only for reading"))
        }
        Some(truncates) if truncates != need.truncates => {
            Err(denied("the capability has other truncate marks"))
        }
        None if Shadow::current(need.truncates).is_some() => Err(denied("the file has no shadow")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::{Epoch, ObjectId, PgId, TruncateMark};
    use ministry_wire::data::CopySource;

    use super::*;

    struct Minute(i64);

    impl Clock for Minute {
        fn now(&self) -> Timestamp {
            Timestamp::new(self.0 * 60, 0)
        }
    }

    fn key(authority: &str, client: u8, version: u64, minute: i64) -> CapabilityKey {
        CapabilityKey::new(
            authority,
            ClientId([client; 16]),
            MapVersion(version),
            Arc::new(Minute(minute)),
        )
    }

    fn read(key: &CapabilityKey, capability: &Capability) -> &'static str {
        let object = ObjectId { inode: capability.inode, ..ObjectId::default() };
        let mut request =
            DataRequest::new(PgId(0), object, Epoch(1), DataAction::Read { offset: 0, length: 1 });
        if let DataAccess::Read { truncates } = &capability.access {
            request.truncates.clone_from(truncates);
        }
        request.capabilities.push(capability.clone());
        key.check(&mut request).map_or_else(|error| error.word(), |()| "accepted")
    }

    #[test]
    fn a_capability_is_for_one_cluster_client_and_grant_and_expires() {
        let signed = key("ours", 1, 5, 0).sign(InodeId(7), DataAccess::Write);
        assert_eq!(read(&key("ours", 1, 5, 26 * 60 + 14), &signed), "accepted");
        assert_eq!(read(&key("ours", 1, 5, 26 * 60 + 15), &signed), "denied");
        assert_eq!(read(&key("theirs", 1, 5, 0), &signed), "denied");
        assert_eq!(read(&key("ours", 2, 5, 0), &signed), "denied");
        assert_eq!(read(&key("ours", 1, 6, 0), &signed), "denied");
        assert_eq!(read(&key("ours", 1, 4, 0), &signed), "waiting");
    }

    #[test]
    fn a_capability_outlives_its_authority_by_its_lifetime_also_on_an_old_connection() {
        let [old, new] = ["old", "new"]
            .map(|authority| key(authority, 1, 5, 0).sign(InodeId(7), DataAccess::Write));
        let judge = |keyring: &Keyring, minute| {
            let keyring = Arc::new(keyring.clone());
            let key = key("old", 1, 5, minute).following(move || Some(Arc::clone(&keyring)));
            [read(&key, &old), read(&key, &new)]
        };
        let closed = Keyring { is_changing: true, ..Keyring::of("old") };
        assert_eq!(judge(&closed, 0), ["accepted", "waiting"]);
        let switched = closed.switched("new", Timestamp(0));
        assert_eq!(judge(&switched, 14), ["accepted", "accepted"]);
        assert_eq!(judge(&switched, 15), ["denied", "accepted"]);
        assert_eq!(
            judge(&switched.switched("third", Timestamp::new(60, 0)), 14),
            ["accepted", "accepted"]
        );
    }

    #[test]
    fn no_capability_lets_a_writer_change_a_snapshot() {
        let key = key("ours", 1, 5, 0).guarding(|| Some(SnapshotId(20)));
        let shadow = |end| vec![Shadow { sequence: 1, slot: 0, end }.mark()];
        let after = |id, truncates| DataAccess::WriteAfter { snapshot: SnapshotId(id), truncates };
        let may_punch = |access, truncates| {
            let action = DataAction::Space {
                offset: 0,
                length: 1,
                change: ministry_types::SpaceChange::Punch,
                chunk: 0,
                chunk_bytes: 4096,
            };
            let request = DataRequest::new(
                PgId(0),
                ObjectId { inode: InodeId(7), ..ObjectId::default() },
                Epoch(1),
                action,
            );
            key.check(&mut DataRequest {
                capabilities: vec![key.sign(InodeId(7), access)],
                truncates,
                ..request
            })
            .is_ok()
        };
        assert!(
            may_punch(after(20, Some(shadow(9))), shadow(9))
                && may_punch(after(20, None), Vec::new())
        );
        assert!(!may_punch(DataAccess::Write, Vec::new()));
        assert!(!may_punch(after(19, Some(shadow(9))), shadow(9)));
        assert!(!may_punch(after(20, Some(shadow(9))), shadow(0)));
        assert!(!may_punch(after(20, Some(shadow(9))), Vec::new()));
        assert!(!may_punch(after(20, None), shadow(9)));
    }

    #[test]
    fn each_field_of_a_capability_is_signed() {
        let key = key("ours", 1, 5, 0);
        let at = |size| DataAccess::Read { truncates: vec![TruncateMark { sequence: 1, size }] };
        let signed = || key.sign(InodeId(7), at(9));
        assert_eq!(read(&key, &signed()), "accepted");
        for changed in [
            Capability { inode: InodeId(8), ..signed() },
            Capability { access: DataAccess::Write, ..signed() },
            Capability { access: at(0), ..signed() },
            Capability { grant_version: MapVersion(6), ..signed() },
            Capability { expires: Timestamp(i64::MAX), ..signed() },
        ] {
            assert_eq!(read(&key, &changed), "denied", "{changed:?}");
        }
    }

    #[test]
    fn a_copy_needs_a_capability_with_the_marks_of_its_source() {
        let key = key("ours", 1, 5, 0);
        let copy = |inode, truncates| {
            let source = CopySource { inode, offset: 0, chunk_bytes: 4096, truncates };
            let action =
                DataAction::Copy { offset: 0, length: 1, chunk: 0, chunk_bytes: 4096, source };
            let target = ObjectId { inode: InodeId(7), ..ObjectId::default() };
            let capabilities = vec![
                key.sign(target.inode, DataAccess::Write),
                key.sign(InodeId(8), DataAccess::Read { truncates: Vec::new() }),
            ];
            key.check(&mut DataRequest {
                capabilities,
                ..DataRequest::new(PgId(0), target, Epoch(1), action)
            })
        };
        assert_eq!(copy(InodeId(8), Vec::new()), Ok(()));
        assert!(copy(InodeId(9), Vec::new()).is_err());
        assert!(copy(InodeId(8), vec![TruncateMark { sequence: 1, size: 0 }]).is_err());
    }
}
