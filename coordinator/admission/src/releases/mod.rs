//! Admission of model releases.

mod dropped;
mod guardrails;
mod request;
pub mod scores;
mod service;

pub use dropped::dropped_settings;
pub use guardrails::*;
pub use request::*;
pub use service::ServiceSpec;
