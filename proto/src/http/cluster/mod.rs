//! Coordinators, nodes and platform-wide settings.

mod bucket;
mod coordinators;
mod gpu_history;
mod nodes;
mod notifications;
mod policy;
mod provisioning;
mod recovery;
mod reservations;
mod settings_file;
mod storage_space;
mod volumes;

pub use bucket::*;
pub use coordinators::*;
pub use gpu_history::*;
pub use nodes::*;
pub use notifications::*;
pub use policy::*;
pub use provisioning::*;
pub use recovery::*;
pub use reservations::*;
pub use settings_file::*;
pub use storage_space::*;
pub use volumes::*;
