//! Plain types that the command line, the HTTP API, the replicated state and the agents share.
//!
//! Clients send these types, the log and its snapshots store them, and agents receive them, all under the same names. So
//! a field is never renamed or removed, and a new one has a default with which nothing is written.

mod adoption;
mod amounts;
mod dual;
mod error;
mod feature_levels;
mod files;
mod ids;
pub mod number;
mod policy;
mod records;
pub mod renamed_fields;
pub mod runs;
mod team_calendar;
mod time;
pub mod tracking;

pub use adoption::*;
pub use amounts::*;
pub use error::*;
pub use feature_levels::*;
pub use files::*;
pub use ids::*;
pub use policy::*;
pub use records::*;
pub use runs::*;
pub use team_calendar::*;
pub use time::*;
