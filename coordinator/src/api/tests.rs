//! The routes, asked over a coordinator's real port.

mod access;
mod belongings;
mod mlflow;
mod mlflow_access;
mod mlflow_inputs;
mod mlflow_table;
mod openapi;
mod platform;
mod sessions;
mod table;
mod tracked;
mod who_may;
