//! The certificate that nodes of a cluster are shown, so that they let the gateway to their replicas.

use crate::coordinator::CallError;
use crate::state::Shared;
use platform_transport::TransportError;
use platform_transport::{Identity, LIFETIME, Request};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const PAUSE: Duration = Duration::from_secs(1);

/// Why there is none.
#[derive(Debug, thiserror::Error)]
enum Uncertified {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Key(#[from] TransportError),
}

/// Gets a certificate, however long it takes. A coordinator that serves alone gives none and needs none: it has no
/// nodes elsewhere.
pub async fn get(shared: &Shared) {
    let Some(authority) = shared.coordinator.authority.as_deref() else {
        return;
    };
    while let Err(error) = certify(shared, authority).await {
        tracing::warn!(%error, "no certificate for this gateway yet");
        if matches!(&error, Uncertified::Call(CallError::Refused { status, .. }) if status.is_client_error())
        {
            // It will not be given one soon, and can serve the models of its own machine.
            return;
        }
        sleep(PAUSE).await;
    }
}

/// Gets another one whenever half of a life is over, until told to stop.
pub async fn renew(shared: Arc<Shared>, stops: CancellationToken) {
    let renewed = async {
        loop {
            sleep(LIFETIME / 2).await;
            get(&shared).await;
        }
    };
    stops.run_until_cancelled(renewed).await;
}

async fn certify(shared: &Shared, authority: &str) -> Result<(), Uncertified> {
    let Request {
        key_pem,
        request_pem,
    } = Request::new()?;
    let certificate = shared.coordinator.certify(request_pem).await?;
    match shared.identity.get() {
        Some(identity) => identity.renew(&certificate, &key_pem)?,
        None => {
            let identity = Identity::new(authority, &certificate, &key_pem)?;
            // One at a time is asked for: nobody else has set it.
            let _ = shared.identity.set(identity);
        }
    }
    Ok(())
}
