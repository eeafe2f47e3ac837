//! Commands for nodes, pools, tenants, quotas and the policy.

pub mod nodes;
pub mod policy;
pub mod pools;
pub mod quotas;
pub mod reservations;
pub mod settings;
pub mod tenants;
pub mod volumes;
