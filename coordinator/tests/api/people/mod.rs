//! People in several tenants, and auditors.

mod auditors;
mod memberships;
