//! Obtains and renews the client certificate that the gateway presents to nodes to reach their replicas.

use crate::coordinator::CallError;
use crate::metrics;
use crate::state::Shared;
use platform_transport::TransportError;
use platform_transport::{CERTIFICATE_LIFETIME, Identity, SigningRequest};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const RETRY_DELAY: Duration = Duration::from_secs(1);
const REJECTED_RENEWAL_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
enum CertificateError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Key(#[from] TransportError),
}

/// Obtains a client certificate, retrying on transient errors. With a standalone coordinator all replicas are local, so
/// no certificate is needed.
pub async fn obtain(shared: &Shared) {
    let Some(ca_pem) = shared.coordinator.ca_pem.as_deref() else {
        return;
    };
    while let Err(error) = request_certificate(shared, ca_pem).await {
        tracing::warn!(%error, "failed to obtain the gateway's client certificate");
        if matches!(&error, CertificateError::Call(CallError::Rejected { status, .. }) if status.is_client_error())
        {
            if shared.identity.get().is_none() {
                // Do not block start-up: local replicas are reachable without a certificate.
                return;
            }
            // Keep retrying, because the current certificate would expire before the next scheduled renewal.
            sleep(REJECTED_RENEWAL_DELAY).await;
        } else {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Renews the gateway's client certificate each time half its lifetime has passed, until shutdown.
pub async fn renew(shared: Arc<Shared>, shutdown: CancellationToken) {
    let renewed = async {
        loop {
            sleep(CERTIFICATE_LIFETIME / 2).await;
            obtain(&shared).await;
        }
    };
    shutdown.run_until_cancelled(renewed).await;
}

async fn request_certificate(shared: &Shared, ca_pem: &str) -> Result<(), CertificateError> {
    let SigningRequest {
        key_pem,
        request_pem,
    } = SigningRequest::new()?;
    let response = shared.coordinator.request_certificate(request_pem).await?;
    let ca_pem = response.authority.as_deref().unwrap_or(ca_pem);
    let certificate = response.certificate;
    match shared.identity.get() {
        Some(identity) => identity.renew(ca_pem, &certificate, &key_pem)?,
        None => {
            let identity = Identity::new(ca_pem, &certificate, &key_pem)?;
            // `set` cannot fail: certificate requests never overlap, so `identity` is still unset.
            let _ = shared.identity.set(identity);
        }
    }
    metrics::record_expiry("cluster", &certificate);
    Ok(())
}
