//! Tests the MLflow-compatible API.

mod access;
mod fuzz;
mod requests;
mod table;
