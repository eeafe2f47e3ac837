//! Changes to the tenant hierarchy.

pub(crate) mod commands;
mod rules;
