//! Runs one coordinator's Raft replica: the event loop, the on-disk log and snapshots, and peer connections.
//!
//! `coordinator-replica` contains the logic, and this crate performs the I/O. The rest of the process reads the state
//! and proposes commands through a [`DriverHandle`].

mod batching;
mod caller;
mod clock;
mod config;
mod event_loop;
mod handle;
pub mod peers;
pub mod storage;

pub use caller::Caller;
pub use clock::now_us;
pub use config::{Clock, DriverConfig};
pub use event_loop::{DriverThread, start};
pub use handle::{AppliedCommand, DriverHandle, ProposeError};
