//! Decides whether an authority vouches for a certificate.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;

/// What the other end has shown: its certificate, the authority that it trusts, and bridges. Empty in a simulation.
pub(crate) type Chain = Vec<CertificateDer<'static>>;

/// Returns the cryptography provider, explicitly, so that no feature of a crate replaces it.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    #[expect(
        deprecated,
        reason = "only aws-lc has post-quantum key exchange, and it is a second large C library"
    )]
    let mut provider = rustls::crypto::ring::default_provider();
    // File data is encrypted at each hop, and AES-128 has 10 rounds instead of 14. The key exchange and the
    // certificates have 128 bits of security too.
    provider
        .cipher_suites
        .sort_by_key(|one| one.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

pub(crate) fn roots(
    authorities: &[CertificateDer<'static>],
) -> Result<RootCertStore, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone())?;
    }
    Ok(roots)
}

/// Returns whether signatures lead from an authority to the first certificate, and all are valid now. Names prove nothing.
pub(crate) fn leads_to(
    chain: &[CertificateDer<'static>],
    authority: &CertificateDer<'static>,
) -> bool {
    let verify = || {
        let roots = Arc::new(roots(std::slice::from_ref(authority)).ok()?);
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots, provider()).build().ok()?;
        let (certificate, others) = chain.split_first()?;
        verifier.verify_client_cert(certificate, others, UnixTime::now()).ok()
    };
    verify().is_some()
}
