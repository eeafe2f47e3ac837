//! What this node fetches or unpacks once for all runs, and lays out for each.

pub mod blobs;
pub mod files;
pub mod package;
#[cfg(test)]
mod tests;
