//! This crate's error type, and access to the causes of any error.

use std::error::Error;

/// An error creating a certificate, key or TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// Generating or signing a certificate failed.
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// rustls rejected a certificate, key or name.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    #[error("{0}")]
    Malformed(String),
}

/// Iterates over an error and its sources, outermost first.
pub fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    let mut next = Some(error);
    std::iter::from_fn(move || {
        let current = next?;
        next = current.source();
        Some(current)
    })
}

/// Returns the innermost source of an error, which is usually the most specific.
pub fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    causes(error).last().unwrap_or(error)
}

/// Whether a connection failed because the server's certificate is not trusted.
pub fn is_certificate_error(error: &(dyn Error + 'static)) -> bool {
    causes(error).any(|cause| match cause.downcast_ref::<std::io::Error>() {
        // The `source` of an I/O error skips the error that it wraps.
        Some(io) => io
            .get_ref()
            .is_some_and(|inner| is_certificate_error(inner)),
        None => matches!(
            cause.downcast_ref(),
            Some(rustls::Error::InvalidCertificate(_))
        ),
    })
}
