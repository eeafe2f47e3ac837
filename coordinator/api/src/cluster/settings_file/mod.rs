//! Exports and applies the settings file.
//!
//! `keys` and `policy_keys` declare each key once. `reader` and `writer` both visit those declarations, so whatever is
//! exported can be applied. `plan` turns a file into checked changes.

mod document;
pub mod handlers;
mod keys;
mod plan;
mod policy_keys;
mod reader;
#[cfg(test)]
mod tests;
mod values;
mod visitor;
mod writer;
