//! Python package installation code shared by both runtimes.

pub mod indexes;
pub mod install_locks;
pub mod packages;
pub mod references;
pub mod requirements;
