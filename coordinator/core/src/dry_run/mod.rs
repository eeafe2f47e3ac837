//! Support for replays and previews. Nothing here changes the replicated state.

mod baseline;
mod overrides;
mod policy;
mod types;

pub use policy::*;
pub use types::*;
