//! Coordinators, nodes and platform-wide settings.

mod coordinators;
mod nodes;
mod notifications;
mod policy;

pub use coordinators::*;
pub use nodes::*;
pub use notifications::*;
pub use policy::*;
