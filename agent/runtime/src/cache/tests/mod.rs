//! Tests that invalid code archives and file lists are rejected.

mod files;
mod package;
