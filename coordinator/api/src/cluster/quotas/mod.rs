//! How a tenant shares its quota: among its child tenants, and among its users.

pub mod delegation;
pub mod limits;
pub mod users;
