//! Identifies who is at the remote end of a connection. The listener attaches this identity to each request.

use platform_transport::{PreAuthGuard, Subject};
use std::sync::Arc;

/// The identity of a connection's peer.
#[derive(Debug, Clone)]
pub struct Caller {
    /// Subject of the client certificate, or `None` for users, who authenticate with a token.
    pub subject: Option<Arc<Subject>>,
    /// Tracks whether the connection has authenticated yet.
    pub auth_state: Arc<PreAuthGuard>,
}
