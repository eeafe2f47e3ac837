//! Converts runs and their parts between their HTTP and stored forms.

pub(crate) mod array;
pub(crate) mod decision;
pub(crate) mod history;
mod idle;
pub(crate) mod run;
pub(crate) mod spec;
