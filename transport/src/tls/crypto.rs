//! The cryptography provider, and certificate fingerprints.

use std::sync::Arc;

/// The cryptography of every connection.
#[allow(
    deprecated,
    reason = "post-quantum key agreement needs aws-lc, which needs cmake to build"
)]
pub(crate) fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// SHA-256 of a certificate in hexadecimal: by it people and join tokens name an authority.
pub fn fingerprint(certificate_der: &[u8]) -> String {
    use sha2::Digest as _;
    let digest = sha2::Sha256::digest(certificate_der);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}
