//! Container networking: firewall rules, isolation on the bridge, and overlay networks for gangs.

pub(crate) mod firewall;
pub(crate) mod gang;
pub(crate) mod isolation;
mod links;
