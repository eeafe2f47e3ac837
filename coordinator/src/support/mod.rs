//! Support of users, as far as the API and the leader share it: stored friction and requests, newcomers, and times of the calendar.

pub mod friction;
pub mod newcomers;
pub mod requests;
pub mod times;

/// Notices, pairings and abandoned deployments are all counted in weeks.
pub const WEEK_US: u64 = 7 * 86_400 * 1_000_000;
