//! Caches downloaded code archives and files on the node, and extracts them into runs' working directories.

pub mod blobs;
pub mod files;
pub mod package;
#[cfg(test)]
mod tests;
