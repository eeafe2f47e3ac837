//! The cryptography provider, and certificate fingerprints.

use std::sync::Arc;

#[allow(
    deprecated,
    reason = "post-quantum key agreement needs aws-lc, which needs cmake to build"
)]
pub(crate) fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Returns the hex-encoded SHA-256 of a certificate, which identifies a CA to users and in join tokens.
pub fn fingerprint(certificate_der: &[u8]) -> String {
    use sha2::Digest as _;
    let digest = sha2::Sha256::digest(certificate_der);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}
