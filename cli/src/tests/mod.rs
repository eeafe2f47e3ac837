//! Tests that need the definition of every command.

mod aliases;
mod help;
pub mod hints;
mod tenant_flag;
