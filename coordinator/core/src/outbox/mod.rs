//! Records that wait for export to the database.

pub(crate) mod commands;
mod rules;
