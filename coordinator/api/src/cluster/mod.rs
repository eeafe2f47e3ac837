//! Coordinators, nodes, and the settings of the cluster.

pub mod admin_token;
pub mod bucket;
pub mod ca;
mod convert;
pub mod database_move;
pub mod demo;
pub mod members;
pub mod nodes;
pub mod notifications;
pub mod pools;
pub mod previews;
pub mod quotas;
pub mod reservations;
pub(crate) mod routes;
pub mod settings;
mod settings_file;
pub mod storage;
pub mod storage_space;
pub mod volumes;
