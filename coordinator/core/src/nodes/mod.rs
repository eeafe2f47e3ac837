//! Nodes, their agents and their capacity.

mod agents;
mod capacity;
pub(crate) mod commands;
mod disconnects;
mod first_node;
mod fit;
mod index;
mod rules;
mod types;
mod unsent;

pub use fit::*;
pub(crate) use index::*;
pub use rules::*;
pub use types::*;
