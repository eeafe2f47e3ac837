//! Views of nodes, pools, tenants, quotas and the policy.

mod faults;
mod nodes;
mod policy;
mod pools;
mod quotas;
mod reservations;
mod tenants;
mod volumes;

pub use nodes::*;
pub use policy::*;
pub use pools::*;
pub use quotas::*;
pub use reservations::*;
pub use tenants::*;
pub use volumes::*;
