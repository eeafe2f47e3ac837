//! Platform-wide settings managed by administrators.

mod access;
mod delivery;
mod exceptions;
mod finance;
mod health;
mod idle;
mod pools;
mod priorities;
mod retention;
mod retries;
mod roles;
mod runs;
mod serving;
mod settings;
mod sso;

pub use access::*;
pub use delivery::*;
pub use exceptions::Exception;
pub use finance::*;
pub use health::*;
pub use idle::*;
pub use pools::*;
pub use priorities::*;
pub use retention::*;
pub use retries::*;
pub use roles::*;
pub use runs::*;
pub use serving::*;
pub use settings::*;
pub use sso::*;
