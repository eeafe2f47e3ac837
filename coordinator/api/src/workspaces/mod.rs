//! Workspaces, and the saves of their folders.

pub mod handlers;
pub(crate) mod routes;
pub mod saves;
