//! Authentication, roles, secrets and the audit log.

mod audit;
mod roles;
pub(crate) mod secrets;
mod sso;
