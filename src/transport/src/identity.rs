//! The identity of this process: its private key, its certificate, and the authorities it trusts.
//!
//! `ministryd` and `ministryctl` load it from a folder at start, or create a key and request a
//! certificate ([`crate::join`]). [`crate::security`] turns it into TLS settings.
//!
//! # Invariants
//!
//! Only the owner of the private key's file can read it. The key is on disk before a certificate is
//! requested, so a join that is repeated after a crash has the same id. Loading checks that key,
//! certificate and authority match.
//!
//! # Failure modes
//!
//! An [`IdentityFileError`] with the path. The functions that access files block; they are called
//! only at start and on renewal.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ministry_types::NodeId;
use ministry_types::small_file;
use ministry_types::text::PathText;
use ministry_wire::hello::{PeerIdentity, Role, Subject};
use rcgen::{CertificateParams, KeyPair, PublicKeyData};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::name::{self, IdentityError};
use crate::pem;
use crate::trust::leads_to;

/// File name of the authority's certificate.
pub const AUTHORITY_FILE: &str = "authority.crt";

/// An error while creating, loading or saving an identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityFileError {
    /// The file does not exist, because this machine has not joined yet.
    #[error("{} does not exist: join the cluster with a token first", .path.text())]
    NotJoined {
        /// The missing file.
        path: PathBuf,
    },
    /// The file could not be read or written.
    #[error("{}: {source}", .path.text())]
    File {
        /// The file.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// Other users can read the private key.
    #[error(
        "{} can be read by others (mode {mode:03o}): run `chmod 600` on it, and if anybody else \
         used this machine, revoke it and join again",
        .path.text()
    )]
    KeyExposed {
        /// The key file.
        path: PathBuf,
        /// Its mode.
        mode: u32,
    },
    /// A file has invalid content.
    #[error("{what}: {reason}; restore the files from a backup, or join again")]
    Content {
        /// Key, certificate or authority.
        what: &'static str,
        /// The reason.
        reason: String,
    },
    /// The certificate has no valid subject.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

fn content(what: &'static str, reason: impl ToString) -> IdentityFileError {
    IdentityFileError::Content { what, reason: reason.to_string() }
}

/// A private key, with or without a certificate.
pub struct PrivateKey {
    key: KeyPair,
}

impl std::fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

impl PrivateKey {
    /// Creates a new key.
    pub fn generate() -> Result<PrivateKey, IdentityFileError> {
        let key = KeyPair::generate().map_err(|error| content("a new key", error))?;
        Ok(PrivateKey { key })
    }

    /// Reads a key from PEM text.
    pub fn from_pem(text: &str) -> Result<PrivateKey, IdentityFileError> {
        let der = pem::private_key(text).map_err(|error| content("private key", error))?;
        let der = der.ok_or_else(|| content("private key", "the text holds none"))?;
        let key = KeyPair::try_from(der.secret_der()).map_err(|e| content("private key", e))?;
        Ok(PrivateKey { key })
    }

    /// Returns the key as PEM text.
    pub fn to_pem(&self) -> String {
        self.key.serialize_pem()
    }

    /// Returns the subject with this key and role.
    pub fn subject(&self, role: Role) -> Subject {
        name::subject_of_key(role, &self.key.subject_public_key_info())
    }

    /// Returns a certificate signing request, PEM.
    pub fn signing_request(&self) -> Result<String, IdentityFileError> {
        let request = CertificateParams::default()
            .serialize_request(&self.key)
            .and_then(|request| request.pem());
        request.map_err(|error| content("signing request", error))
    }

    /// Returns the public key, for an authority in the same process.
    pub fn public(&self) -> &impl PublicKeyData {
        &self.key
    }

    /// Loads the key for this role from the folder, or creates and saves one.
    pub fn load_or_create(folder: &Path, role: Role) -> Result<PrivateKey, IdentityFileError> {
        match PrivateKey::load(folder, role) {
            Err(IdentityFileError::NotJoined { path }) => {
                let key = PrivateKey::generate()?;
                create_folder(folder)?;
                write_file(&path, key.to_pem().as_bytes(), 0o600)?;
                Ok(key)
            }
            other => other,
        }
    }

    /// Loads the key for this role from the folder.
    pub fn load(folder: &Path, role: Role) -> Result<PrivateKey, IdentityFileError> {
        let path = key_path(folder, role);
        let text = read_file(&path)?;
        let mode = fs::metadata(&path).map_err(|source| file(&path, source))?.permissions().mode();
        if mode & 0o077 != 0 {
            return Err(IdentityFileError::KeyExposed { path, mode: mode & 0o777 });
        }
        PrivateKey::from_pem(&text)
    }
}

/// Key, certificate and authorities of this process, checked against each other.
#[derive(Clone)]
pub struct Identity {
    key: Arc<PrivateKey>,
    certificate: CertificateDer<'static>,
    /// They lead from earlier authorities to the first of `authorities`.
    bridges: Vec<CertificateDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
    peer: PeerIdentity,
    valid_from: u64,
    valid_until: u64,
    authority_until: u64,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity")
            .field("peer", &self.peer)
            .field("valid_until", &self.valid_until)
            .finish_non_exhaustive()
    }
}

impl Identity {
    /// Creates an identity from a key and PEM texts. Bridges can follow the certificate, and earlier authorities the present one.
    pub fn new(
        key: PrivateKey,
        certificate: &str,
        authority: &str,
    ) -> Result<Identity, IdentityFileError> {
        let certificates = pem::certificates(certificate).map_err(|e| content("certificate", e))?;
        let mut certificates = certificates.into_iter();
        let certificate =
            certificates.next().ok_or_else(|| content("certificate", "there is none"))?;
        let authorities = pem::certificates(authority).map_err(|e| content("authority", e))?;
        if authorities.is_empty() {
            return Err(content("authority", "there is no certificate"));
        }
        let peer = name::identify(&certificate)?;
        if key.subject(peer.role()) != peer.subject {
            return Err(content("private key", "it is not the key of the certificate"));
        }
        let parsed = name::parse(&certificate)?;
        let seconds = |time: i64| u64::try_from(time).unwrap_or(0);
        let valid_from = seconds(parsed.validity().not_before.timestamp());
        let valid_until = seconds(parsed.validity().not_after.timestamp());
        let authority_until =
            seconds(name::parse(&authorities[0])?.validity().not_after.timestamp());
        let key = Arc::new(key);
        Ok(Identity {
            key,
            certificate,
            bridges: certificates.collect(),
            authorities,
            peer,
            valid_from,
            valid_until,
            authority_until,
        })
    }

    /// Returns the same key with a new certificate.
    pub fn renewed(
        &self,
        certificate: &str,
        authority: &str,
    ) -> Result<Identity, IdentityFileError> {
        Identity::new(PrivateKey::from_pem(&self.key.to_pem())?, certificate, authority)
    }

    /// Loads the identity for this role from the folder.
    pub fn load(folder: &Path, role: Role) -> Result<Identity, IdentityFileError> {
        let key = PrivateKey::load(folder, role)?;
        let certificate = read_file(&certificate_path(folder, role))?;
        let authority = read_file(&folder.join(AUTHORITY_FILE))?;
        let identity = Identity::new(key, &certificate, &authority)?;
        if identity.peer.role() != role {
            let reason = format!("it is for a {}, not for a {role}", identity.peer.role());
            return Err(content("certificate", reason));
        }
        Ok(identity)
    }

    /// Saves the identity in the folder. The certificate is written last, so it never exists
    /// without its key and authority.
    pub fn save(&self, folder: &Path) -> Result<(), IdentityFileError> {
        let role = self.peer.role();
        create_folder(folder)?;
        write_file(&key_path(folder, role), self.key.to_pem().as_bytes(), 0o600)?;
        write_file(&folder.join(AUTHORITY_FILE), self.authority_pem().as_bytes(), 0o644)?;
        write_file(&certificate_path(folder, role), self.certificate_pem().as_bytes(), 0o644)
    }

    /// Replaces the certificate in the folder, and then the authorities if asked. Either authority works with either
    /// certificate, so a crash in between does no harm.
    pub(crate) fn save_renewed(
        &self,
        folder: &Path,
        with_authorities: bool,
    ) -> Result<(), IdentityFileError> {
        let path = certificate_path(folder, self.peer.role());
        if Identity::load(folder, self.peer.role())?.peer != self.peer {
            return Err(file(&path, io::Error::other("it was replaced by other credentials")));
        }
        replace_file(&path, &self.certificate_pem())?;
        if with_authorities {
            replace_file(&folder.join(AUTHORITY_FILE), &self.authority_pem())?;
        }
        Ok(())
    }

    fn certificate_pem(&self) -> String {
        pem::certificate(&self.certificate) + &self.bridges_pem()
    }

    pub(crate) fn bridges_pem(&self) -> String {
        self.bridges.iter().map(|bridge| pem::certificate(bridge)).collect()
    }

    /// Returns whether it trusts the authority with this hash.
    pub fn trusts(&self, hash: [u8; 32]) -> bool {
        self.authorities.iter().any(|authority| name::sha256(authority) == hash)
    }

    /// Returns the certificate of its present authority, PEM, and the number of earlier ones that it trusts too.
    pub fn present_authority(&self) -> (String, usize) {
        (pem::certificate(&self.authorities[0]), self.authorities.len() - 1)
    }

    /// Returns whether it trusts no other.
    pub fn trusts_only(&self, hash: [u8; 32]) -> bool {
        self.authorities.len() == 1 && self.trusts(hash)
    }

    /// Returns whether its first authority has signed its certificate.
    pub fn is_signed_by_its_authority(&self) -> bool {
        leads_to(std::slice::from_ref(&self.certificate), &self.authorities[0])
    }

    /// Returns the bytes of the private key, from which keys for local files are derived. A renewal keeps them.
    pub fn secret(&self) -> Vec<u8> {
        self.key.key.serialize_der()
    }

    /// Returns the subject and cluster of this identity.
    pub fn peer(&self) -> PeerIdentity {
        self.peer
    }

    /// Returns whether this is a client that has joined with a grant.
    pub fn is_limited(&self) -> bool {
        name::is_limited(&self.certificate)
    }

    /// Returns the node id; `None` for a client or an operator.
    pub fn node(&self) -> Option<NodeId> {
        self.peer.node()
    }

    /// Returns the start and end of the certificate's validity, in seconds since 1970.
    pub fn validity(&self) -> (u64, u64) {
        (self.valid_from, self.valid_until)
    }

    /// Returns when the authority expires, in seconds since 1970. No renewal goes beyond that.
    pub fn authority_until(&self) -> u64 {
        self.authority_until
    }

    /// Returns a signing request for a new certificate with the same key, PEM.
    pub fn signing_request(&self) -> Result<String, IdentityFileError> {
        self.key.signing_request()
    }

    /// Returns the authorities' certificates, PEM.
    pub fn authority_pem(&self) -> String {
        self.authorities.iter().map(|certificate| pem::certificate(certificate)).collect()
    }

    /// Returns the SHA-256 of the first authority's certificate, for tokens.
    pub fn authority_hash(&self) -> [u8; 32] {
        self.authorities.first().map(|authority| name::sha256(authority)).unwrap_or_default()
    }

    pub(crate) fn authorities(&self) -> &[CertificateDer<'static>] {
        &self.authorities
    }

    /// Returns the certificates for the TLS handshake: the own one, the present authority, and the bridges. By the second,
    /// a joining process checks its token, and both ends learn whether they trust the same authority.
    pub(crate) fn chain(&self) -> Vec<CertificateDer<'static>> {
        [&[self.certificate.clone(), self.authorities[0].clone()], &self.bridges[..]].concat()
    }

    pub(crate) fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(self.key.key.serialize_der().into())
    }
}

fn key_path(folder: &Path, role: Role) -> PathBuf {
    folder.join(format!("{role}.key"))
}

fn certificate_path(folder: &Path, role: Role) -> PathBuf {
    folder.join(format!("{role}.crt"))
}

fn file(path: &Path, source: io::Error) -> IdentityFileError {
    IdentityFileError::File { path: path.to_owned(), source }
}

fn create_folder(folder: &Path) -> Result<(), IdentityFileError> {
    fs::create_dir_all(folder).map_err(|source| file(folder, source))
}

fn read_file(path: &Path) -> Result<String, IdentityFileError> {
    fs::File::open(path).and_then(small_file::text).map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => IdentityFileError::NotJoined { path: path.to_owned() },
        _ => file(path, source),
    })
}

/// Replaces a file, with its owner and mode. Several processes may do that at once.
fn replace_file(path: &Path, text: &str) -> Result<(), IdentityFileError> {
    let temporary = path.with_extension(format!("new{:x}", rand::random::<u64>()));
    let write = || -> io::Result<()> {
        let (old, mut new) = (fs::metadata(path)?, fs::File::create_new(&temporary)?);
        // Only root may do this, and only root needs to.
        let _ = fchown(&new, Some(old.uid()), Some(old.gid()));
        new.set_permissions(old.permissions())?;
        new.write_all(text.as_bytes())?;
        new.sync_all()?;
        fs::rename(&temporary, path)?;
        path.parent().map_or(Ok(()), |folder| fs::File::open(folder)?.sync_all())
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary))).map_err(|source| file(path, source))
}

/// Replaces a file atomically and durably: after a crash, the old or the new content is there.
fn write_file(path: &Path, bytes: &[u8], mode: u32) -> Result<(), IdentityFileError> {
    let temporary = path.with_extension("new");
    let write = || -> io::Result<()> {
        match fs::remove_file(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // The mode is set at creation, so other users can never open the file.
        let mut target =
            fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        target.write_all(bytes)?;
        target.sync_all()?;
        fs::rename(&temporary, path)?;
        match path.parent() {
            Some(folder) => fs::File::open(folder)?.sync_all(),
            None => Ok(()),
        }
    };
    write().map_err(|source| file(path, source))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::{Authority, CERTIFICATE_LIFETIME};

    const NOW: u64 = 1_800_000_000;

    fn identity(authority: &Authority, role: Role) -> Identity {
        let key = PrivateKey::generate().unwrap();
        let signed = authority.sign(key.public(), role, NOW, CERTIFICATE_LIFETIME).unwrap();
        Identity::new(key, &signed.pem, &authority.certificate_pem()).unwrap()
    }

    #[test]
    fn an_identity_is_loaded_as_it_was_saved() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(NOW).unwrap();
        for role in [Role::Node, Role::Client, Role::Operator] {
            let identity = identity(&authority, role);
            identity.save(folder.path()).unwrap();
            let loaded = Identity::load(folder.path(), role).unwrap();
            assert_eq!(loaded.peer(), identity.peer());
            assert_eq!(loaded.validity().1, NOW + CERTIFICATE_LIFETIME.as_secs());
            assert_eq!(loaded.authority_hash(), authority.hash());
        }
    }

    #[test]
    fn a_key_that_others_can_read_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        identity(&Authority::create(NOW).unwrap(), Role::Node).save(folder.path()).unwrap();
        let path = folder.path().join("node.key");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let error = Identity::load(folder.path(), Role::Node).unwrap_err();
        assert!(error.to_string().contains("chmod 600"), "{error}");
    }

    #[test]
    fn a_key_made_before_a_crash_is_used_again() {
        let folder = tempfile::tempdir().unwrap();
        let first = PrivateKey::load_or_create(folder.path(), Role::Node).unwrap();
        let second = PrivateKey::load_or_create(folder.path(), Role::Node).unwrap();
        assert_eq!(first.subject(Role::Node), second.subject(Role::Node));
        let error = Identity::load(folder.path(), Role::Node).unwrap_err();
        assert!(matches!(error, IdentityFileError::NotJoined { .. }), "{error}");
    }

    #[test]
    fn files_that_do_not_belong_together_are_refused() {
        let authority = Authority::create(NOW).unwrap();
        let key = PrivateKey::generate().unwrap();
        let other = PrivateKey::generate().unwrap();
        let signed = authority.sign(other.public(), Role::Node, NOW, CERTIFICATE_LIFETIME).unwrap();
        let error = Identity::new(key, &signed.pem, &authority.certificate_pem()).unwrap_err();
        assert!(error.to_string().contains("not the key of the certificate"), "{error}");
    }

    #[test]
    fn a_renewed_certificate_keeps_the_id_and_has_a_serial_number_of_its_own() {
        let authority = Authority::create(NOW).unwrap();
        let identity = identity(&authority, Role::Node);
        let request = identity.signing_request().unwrap();
        let later = NOW + 3600;
        let signed =
            authority.sign_request(&request, Role::Node, later, CERTIFICATE_LIFETIME).unwrap();
        let renewed = identity.renewed(&signed.pem, &authority.certificate_pem()).unwrap();
        assert_eq!(renewed.peer(), identity.peer());
        assert_eq!(renewed.validity().1, later + CERTIFICATE_LIFETIME.as_secs());
        let serial =
            |identity: &Identity| name::parse(&identity.certificate).unwrap().raw_serial().to_vec();
        assert_ne!(serial(&renewed), serial(&identity));
    }
}
