//! Commands for the model registry.

mod import;
pub mod models;
mod versions;
