//! The content of audit entries.

pub(crate) mod commands;
pub(crate) mod legacy;
mod record;

pub use record::*;
