//! Logins, tokens, single sign-on, secrets, the audit log, and browsers' access to deployments.

pub mod audit;
pub mod browser;
pub mod inference;
pub mod invitations;
pub mod logins;
pub mod memberships;
pub mod offboarding;
pub(crate) mod routes;
pub mod secrets;
pub mod sessions;
pub mod sso;
pub mod tokens;
pub mod users;
