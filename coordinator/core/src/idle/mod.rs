//! Runs that hold GPUs but are idle or stalled.

pub(crate) mod commands;
mod rules;
mod stalls;

pub(crate) use rules::*;
