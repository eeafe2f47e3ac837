//! The service layer of a coordinator: long-lived components and stores below both the API and the leader.
//!
//! Nothing here handles an HTTP request or knows who leads.

pub mod agents;
pub mod blobs;
pub mod channels;
pub mod credentials;
pub mod cron;
pub mod decisions;
pub mod private_files;
pub mod support;
pub mod time_zone;
pub mod traffic;
