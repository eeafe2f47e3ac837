//! Turns a language model into the run of a service: chooses its files, checks the engine's flags and estimates memory.
//!
//! Nothing here runs in `apply`, so these rules can change without a feature level. They are advice: admission checks
//! the resulting run like any other, and the node enforces its memory cap. The engine's command line is completed on
//! the node, by `engineersofai_platform.engines`.

mod cache;
mod config;
mod files;
mod flags;
mod gguf;
mod memory;
mod plan;
#[cfg(test)]
mod tests;
mod weights;

pub use config::{Architecture, HEADER_BYTES, ModelConfig};
pub use plan::{Model, Plan, plan, requirement};
pub use weights::{Format, Weights};
