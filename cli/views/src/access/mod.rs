//! Views of tokens, single sign-on and the audit log.

pub mod audit;
pub(crate) mod sso;
mod tokens;

pub use sso::{accounts, sso_settings, sso_test};
pub use tokens::*;
