//! The settings that administrators choose.

mod health;
mod idle;
mod pools;
mod priorities;
mod retries;
mod role;
mod settings;

pub use health::*;
pub use idle::*;
pub use pools::*;
pub use priorities::*;
pub use retries::*;
pub use role::*;
pub use settings::*;
