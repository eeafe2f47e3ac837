//! The replicated state machine.
//!
//! [`State::apply`] is pure and total: the same entries produce the same state on every replica, an invalid command
//! produces [`Event::Rejected`], and assertions guard only internal invariants. Each item of a scheduler plan is
//! revalidated here, so a stale or wrong plan can never allocate a device twice.

mod apply;
mod data;
mod derived;
mod event;
mod handler;
mod invariants;
mod reindex;

pub use apply::*;
pub use data::*;
pub use derived::*;
pub use event::*;
pub(crate) use handler::*;
pub use invariants::*;
