//! What a bridge knows about a service's work, without parsing HTTP.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;

/// Limits on the connections that stay open after their callers have left.
const MAX_ABANDONED: usize = 256;
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Default)]
pub(super) struct Load {
    /// Connections other than WebSockets. Gateways close idle ones within seconds, so the rest carry requests.
    pub(super) callers: TaskTracker,
    /// Requests without a response whose callers have left.
    pub(super) abandoned: TaskTracker,
    last_response: Mutex<Option<Instant>>,
}

impl Load {
    pub(super) fn record_response(&self) {
        *self
            .last_response
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(super) fn last_response(&self) -> Option<Instant> {
        *self
            .last_response
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes a caller's disconnect on to the command, and records whether it still responds. Many servers work off
    /// their backlog even if nobody waits for it.
    pub(super) fn watch_abandoned(
        self: &Arc<Self>,
        mut command: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) {
        if self.abandoned.len() >= MAX_ABANDONED {
            return;
        }

        let load = Arc::clone(self);
        self.abandoned.spawn(async move {
            let _ = command.shutdown().await;
            if let Ok(Ok(_)) = timeout(ABANDONED_TIMEOUT, command.read_u8()).await {
                load.record_response();
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn command_sees_the_disconnect_and_only_a_response_counts_as_progress() {
        for response in ["", "HTTP/1.1 200 OK"] {
            let load = Arc::new(Load::default());
            let (connection, mut command) = tokio::io::duplex(64);
            load.watch_abandoned(connection);
            assert!(command.read_u8().await.is_err());
            assert_eq!(load.abandoned.len(), 1);

            command.write_all(response.as_bytes()).await.unwrap();
            drop(command);
            load.abandoned.close();
            load.abandoned.wait().await;
            assert_eq!(load.last_response().is_none(), response.is_empty());
        }
    }
}
