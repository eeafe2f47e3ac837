//! The MLflow API.

mod access;
mod fuzz;
mod requests;
mod table;
