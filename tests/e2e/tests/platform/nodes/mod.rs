//! What the agent does on a node: GPUs, containers, exec sessions and crash recovery.

mod agent_crashes;
pub(crate) mod devices;
pub(crate) mod docker;
mod environment;
mod exec;
mod gang_networks;
mod gpu_containers;
mod latest_docker;
