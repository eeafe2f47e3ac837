//! Logins, tokens, single sign-on, secrets and the audit log.

pub(crate) mod audit;
pub(crate) mod invitations;
pub(crate) mod logins;
pub(crate) mod offboarding;
pub(crate) mod secrets;
pub(crate) mod sessions;
pub(crate) mod sso;
pub(crate) mod tokens;
