//! Changes to pools and to the platform-wide policy.

pub(crate) mod commands;
mod rules;
