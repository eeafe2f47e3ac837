//! Deployments of models, and the routing table of the gateways.

mod deployments;
mod routes;

pub use deployments::*;
pub use routes::*;
