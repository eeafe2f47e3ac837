//! Tenants, credentials and the audit log.

mod audit;
mod memberships;
mod previews;
mod secrets;
mod sessions;
mod sso;
mod tenants;
mod tokens;

pub use audit::*;
pub use memberships::*;
pub use previews::*;
pub use secrets::*;
pub use sessions::*;
pub use sso::*;
pub use tenants::*;
pub use tokens::*;
