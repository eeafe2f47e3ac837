//! The client of the local Docker daemon.

pub(crate) mod capabilities;
pub(crate) mod client;
pub(crate) mod credentials;
pub(crate) mod errors;
pub(crate) mod failures;
pub(crate) mod images;
mod registry;
mod storage;
