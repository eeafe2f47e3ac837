//! The node's blob cache, and extraction of its packages and files into working directories.

pub mod blobs;
pub mod files;
pub mod package;
#[cfg(test)]
mod tests;
