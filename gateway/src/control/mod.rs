//! Background tasks that keep the gateway in sync with the coordinator.

pub(crate) mod certificate;
pub(crate) mod routes;
pub(crate) mod traffic;
