//! The edge: HTTP/JSON for people and the SDK, gRPC for agents, one port for both.
//!
//! Handlers check the caller's rights, propose a change or read the state, and convert. They decide nothing: rules are
//! in `coordinator_admission`, changes in `State::apply`.
//!
//! Each feature has a folder. All of them build on `server`, and `routes` lists their handlers. The tests that send
//! requests need a complete coordinator, so they are in `coordinator/tests/api`.

mod access;
mod cluster;
mod costs;
pub mod routes;
mod runs;
pub mod server;
mod serving;
mod support;
pub mod tracking;

pub use cluster::members::bootstrap;
pub use routes::reference::reference;
pub use routes::router::{ExtraRoutes, router};
pub use runs::convert::history::{array_from_http, run_from_http};
pub use runs::history::read_frame;
pub use support::adoption_report::post_weekly;
