//! Views of tracked runs and registered models.

mod models;
pub mod registry;
mod search;

pub use models::*;
pub use search::{fields_in, search_results};
