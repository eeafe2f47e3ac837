//! The gRPC service that agents call.

mod data;
mod reports;
pub mod service;
