//! Model serving, from the registry to a URL.

mod batch;
pub(crate) mod deployments;
mod frameworks;
mod gateways;
mod imports;
mod llm;
mod malicious_models;
mod production;
mod services;
mod templates;
mod token_usage;
mod web_apps;
