//! Infrastructure shared by all handlers: the listener, application state, middleware, extractors and errors.

mod app;
pub mod auth;
pub mod body_timeout;
pub mod boxed_handler;
pub mod console;
pub mod error;
pub mod forwarding;
mod idempotency;
mod identity;
pub mod listener;
pub mod login_tickets;
pub mod media_types;
pub mod operations;
pub mod params;
pub mod paths;
mod rejections;
pub mod schema;
pub mod session_codes;
pub mod streaming;

pub use app::{App, AppState, ExtraRoutes};
pub use auth::Call;
pub use error::ApiError;
pub use idempotency::IdempotencyKey;
pub(crate) use identity::is_hidden;
pub use identity::{Identity, Ownership};
pub use login_tickets::LoginLimiter;
pub use rejections::RecentRejections;
pub use session_codes::SessionCodes;
