//! Views of nodes, pools, tenants, quotas and the policy.

mod faults;
mod nodes;
mod policy;
mod quotas;
mod tenants;

pub use nodes::*;
pub use policy::*;
pub use quotas::*;
pub use tenants::*;
