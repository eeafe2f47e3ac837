//! The replicated state and the one function that changes it.
//!
//! [`State::apply`] is pure and total: the same entries give the same state on every replica, a
//! refused command gives [`Event::Rejected`], and asserts guard only our own invariants. Plans made
//! outside are rechecked here item by item, so a stale or wrong plan can never give a device twice.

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
