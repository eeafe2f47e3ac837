//! Version numbers of registered models.

pub(crate) mod commands;
mod rules;
mod types;

pub(crate) use types::*;
