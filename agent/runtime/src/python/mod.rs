//! What both runtimes need to install a run's Python packages.

pub mod indexes;
pub mod install_locks;
pub mod packages;
pub mod references;
pub mod requirements;
