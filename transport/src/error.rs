//! This crate's error type, and access to the causes of any error.

use std::error::Error;

/// Why a certificate, key or connection could not be made.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// Making or signing a certificate.
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// A certificate, key or name that TLS does not take.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// Something that is no certificate of ours.
    #[error("{0}")]
    Malformed(String),
}

/// An error and what caused it, the last cause last.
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

/// The last cause of an error, which says most: those before it often only say that there is one.
pub fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    causes(error).last().unwrap_or(error)
}
