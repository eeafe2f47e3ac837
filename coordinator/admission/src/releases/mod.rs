//! Admission of model releases.

mod guardrails;
mod request;
pub mod scores;

pub use guardrails::*;
pub use request::*;
