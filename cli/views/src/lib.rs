//! Renders API responses as text. The functions are pure: the same value and time give the same text, so snapshots can
//! test complete outputs.

mod access;
mod cluster;
mod costs;
pub mod datasets;
mod pipelines;
mod runs;
mod serving;
mod settings_file;
mod support;
#[cfg(test)]
mod tests;
mod tracking;
pub mod workspaces;

pub use access::*;
pub use cluster::*;
pub use costs::*;
pub use pipelines::*;
pub use runs::*;
pub use serving::*;
pub use settings_file::*;
pub use support::*;
pub use tracking::*;
