//! Data sets: the versions that runs read, and each tenant's registry.

pub mod deletion;
pub(crate) mod lineage;
pub mod registry;
pub mod resolution;
pub(crate) mod routes;
