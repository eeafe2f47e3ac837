//! The long-running processes, one file each.

pub mod agent;
pub mod coordinator;
pub mod gateway;
pub mod launcher;
pub mod up;
