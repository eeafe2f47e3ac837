//! Admission of runs and arrays. [`resolve()`] is the entry point.

pub mod arrays;
mod fit;
mod limits;
mod memory_caps;
mod memory_share;
mod nodes;
mod pools;
pub mod priorities;
pub(crate) mod provisioned;
mod resolve;
mod tags;
mod time_limits;
mod updates;
mod validation;
mod volumes;

pub use fit::{Shortfall, fits};
pub use memory_caps::{attached_models, min_memory_mib, total_memory_caps};
pub use memory_share::share_range;
pub use nodes::{default_gpus, never_fits};
pub use pools::{AdmittedRun, unknown_pool};
pub use resolve::resolve;
pub use updates::SpecUpdate;
pub use validation::{check_image, check_package_index};
pub use volumes::volume_mounts;
