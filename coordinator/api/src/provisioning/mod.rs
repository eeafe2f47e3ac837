//! Pools whose nodes are jobs on a host cluster: the provisioner's routes, and the rules for the jobs' agents.

pub mod convert;
pub mod ephemeral;
pub mod files;
pub mod jobs;
pub(crate) mod routes;
