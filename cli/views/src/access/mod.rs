//! Views of tokens, single sign-on and the audit log.

pub mod audit;
pub(crate) mod sso;
mod tokens;

pub use sso::{accounts, sign_on};
pub use tokens::*;
