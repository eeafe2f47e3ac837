//! The certificate that nodes of a cluster are shown, so that they let the gateway to their replicas.

use crate::coordinator::CallError;
use crate::state::Shared;
use platform_transport::TransportError;
use platform_transport::{CERTIFICATE_LIFETIME, Identity, SigningRequest};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why there is none.
#[derive(Debug, thiserror::Error)]
enum CertificateError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Key(#[from] TransportError),
}

/// Gets a certificate, however long it takes. A coordinator that serves alone gives none and needs none: it has no
/// nodes elsewhere.
pub async fn obtain(shared: &Shared) {
    let Some(ca_pem) = shared.coordinator.ca_pem.as_deref() else {
        return;
    };
    while let Err(error) = request_certificate(shared, ca_pem).await {
        tracing::warn!(%error, "failed to obtain the gateway's client certificate");
        if matches!(&error, CertificateError::Call(CallError::Rejected { status, .. }) if status.is_client_error())
        {
            // It will not be given one soon, and can serve the models of its own machine.
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Gets another one whenever half of a life is over, until told to stop.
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
    let certificate = shared.coordinator.request_certificate(request_pem).await?;
    match shared.identity.get() {
        Some(identity) => identity.renew(&certificate, &key_pem)?,
        None => {
            let identity = Identity::new(ca_pem, &certificate, &key_pem)?;
            // One at a time is asked for: nobody else has set it.
            let _ = shared.identity.set(identity);
        }
    }
    Ok(())
}
