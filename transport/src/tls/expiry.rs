//! Reads when certificates expire, for monitoring.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// The gauge in which every process exports expiry times. Its label `certificate` is `ca`, `cluster` or `public`.
pub const EXPIRY_METRIC: &str = "platform_certificate_expiry_timestamp_seconds";

/// Returns when the first certificate in `pem` expires, in Unix seconds. `None` if it is malformed.
pub fn expiry_seconds(pem: &str) -> Option<f64> {
    not_after(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)
}

pub(super) fn not_after(der: &[u8]) -> Option<f64> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    Some(certificate.validity().not_after.timestamp() as f64)
}
