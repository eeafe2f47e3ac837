//! The coordinator's replicated state, and the commands that change it.
//!
//! Everything here is deterministic: no clock, no randomness, no I/O, and no `HashMap`, whose order could differ between
//! replicas. Time comes from the log, and a rejected command is an event, never a panic.
//!
//! [`state`] defines the state and applies log entries; [`commands`] lists the commands. Every other module is one feature.
//! A feature has those of these files that it needs, and one more for each larger topic:
//!
//! - `types.rs`: what is stored.
//! - `index.rs`: what is derived from it, and rebuilt after a snapshot is read.
//! - `rules.rs`: the methods of `State` that query and change it.
//! - `commands.rs`: its log commands, with their feature levels and audit records.

pub mod access;
pub mod archive;
pub mod arrays;
pub mod audit;
pub mod budgets;
pub mod cluster;
pub mod commands;
pub mod costs;
pub mod declared;
pub mod deletion;
pub mod dependencies;
pub mod deployments;
pub mod dry_run;
pub mod fair_share;
pub mod health;
mod idle;
mod models;
pub mod nodes;
pub mod notifications;
mod outbox;
pub mod people;
pub mod pipelines;
pub mod placement;
pub mod prefetch;
pub mod provisioning;
pub mod queues;
pub mod quotas;
pub mod reservations;
pub mod runs;
pub mod schedules;
pub mod secrets;
mod settings;
pub mod sso;
pub mod state;
pub mod support;
mod tenants;
mod volumes;
pub mod workspaces;
