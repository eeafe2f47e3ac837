//! Tests that need the definition of every command.

mod help;
pub mod hints;
