//! Commands for creating projects from templates.

pub mod new;
pub mod start;
pub mod templates;
