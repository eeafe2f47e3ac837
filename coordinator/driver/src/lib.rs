//! Runs the Raft replica of one coordinator: its event loop, its log and snapshots on disk, and its connections to peers.
//!
//! `coordinator-replica` decides, and this crate does the I/O. The rest of the process reads the state and proposes
//! commands through a [`DriverHandle`].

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
