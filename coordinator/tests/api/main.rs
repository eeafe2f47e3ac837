//! API tests against a coordinator on a real port.

mod access;
mod agent_sessions;
mod aliases;
mod archive;
mod authorization;
mod console_sessions;
mod credentials;
mod datasets;
mod deletion;
mod garbage;
mod harness;
mod mlflow;
mod openapi;
mod ownership;
mod people;
mod provisioning;
mod quotas;
mod run_changes;
mod run_search;
mod saved_views;
mod serving;
mod spending;
mod table;
mod tracked_runs;
