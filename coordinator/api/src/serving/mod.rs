//! Deployments of models, and the operations that gateways call.

mod access;
pub mod convert;
pub mod deployments;
pub mod gateways;
pub mod llm;
mod progress;
mod rollback;
pub(crate) mod routes;
mod services;
pub mod token_usage;
