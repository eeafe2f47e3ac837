//! Invalid archives and file lists are rejected.

mod files;
mod package;
