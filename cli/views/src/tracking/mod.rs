//! Views of tracked runs and registered models.

mod models;
pub mod registry;
mod search;
mod trash;

pub use models::*;
pub use search::{fields_in, search_results};
pub use trash::*;
