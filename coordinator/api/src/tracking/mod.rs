//! Tracked runs, metrics, registered models and blobs.

pub mod annotations;
pub mod blobs;
pub mod changes;
mod gaps;
pub mod handlers;
pub(crate) mod pending_uploads;
pub mod permissions;
pub mod ranges;
pub(crate) mod routes;
pub mod saved_views;
mod storage_quota;
pub mod visibility;
