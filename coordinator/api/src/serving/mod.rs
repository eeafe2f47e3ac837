//! Deployments of models, and the operations that gateways call.

pub(crate) mod convert;
pub(crate) mod deployments;
pub(crate) mod gateways;
