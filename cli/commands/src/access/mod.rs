//! Commands for login, tokens, single sign-on, secrets and the audit log.

pub mod audit;
pub mod invitation;
pub mod login;
pub mod open;
pub mod secrets;
pub mod sso;
mod sso_login;
pub mod tokens;
