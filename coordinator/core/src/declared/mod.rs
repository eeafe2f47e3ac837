//! The settings that a settings file declares, and the command that changes many of them at once.

pub(crate) mod commands;
mod quota_checks;
mod rules;
mod types;

pub use rules::AppliedSettings;
pub use types::*;
