//! Table tests of `State::apply`, one module per feature.

mod admission;
mod arrays;
mod budgets;
mod cluster;
mod costs;
mod dependencies;
mod deployments;
mod health;
mod idle;
mod models;
mod nodes;
mod notifications;
mod outbox;
mod people;
mod pipelines;
mod placement;
mod queues;
mod quotas;
mod runs;
mod schedules;
mod secrets;
mod settings;
mod sso;
