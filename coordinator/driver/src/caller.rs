//! The remote end of a connection. The listener attaches it to each request.

use platform_transport::{PreAuthGuard, Subject};
use std::sync::Arc;

/// Who is at the other end of a connection.
#[derive(Debug, Clone)]
pub struct Caller {
    /// Whom its certificate speaks for; absent for people, who bring a token.
    pub subject: Option<Arc<Subject>>,
    /// Whether it is known who they are.
    pub auth_state: Arc<PreAuthGuard>,
}
