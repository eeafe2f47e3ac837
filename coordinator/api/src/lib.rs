//! The coordinator's API: HTTP/JSON for users and the SDK, and gRPC for agents, on one port.
//!
//! Handlers authorize the caller, propose a command or read the state, and convert types. Business rules belong in
//! `coordinator_admission`, and state changes in `State::apply`.
//!
//! Each feature has a folder that builds on `server` and declares its operations in `routes.rs`.
//! Request-level tests need a complete coordinator, so they are in `coordinator/tests/api`.

pub mod access;
mod agents;
pub mod cluster;
pub mod costs;
pub mod datasets;
pub mod deletion;
mod monitoring;
pub mod provisioning;
pub mod routes;
pub mod runs;
pub mod server;
pub mod serving;
pub mod support;
pub mod tracking;
pub mod workspaces;

pub use deletion::expiry::expire_deleted;
pub use runs::convert::history::{array_from_http, run_from_http};
pub use runs::history::read_frame;
pub use support::adoption_report::post_weekly;
