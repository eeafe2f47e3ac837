//! The list of engineers, for the adoption report.

pub(crate) mod commands;
mod types;

pub use types::*;
