//! Platform-wide settings managed by administrators.

mod exceptions;
mod finance;
mod health;
mod idle;
mod mail;
mod pools;
mod priorities;
mod retention;
mod retries;
mod roles;
mod runs;
mod serving;
mod settings;
mod sso;

pub use exceptions::Exception;
pub use finance::*;
pub use health::*;
pub use idle::*;
pub use mail::*;
pub use pools::*;
pub use priorities::*;
pub use retention::*;
pub use retries::*;
pub use roles::*;
pub use runs::*;
pub use serving::*;
pub use settings::*;
pub use sso::*;
