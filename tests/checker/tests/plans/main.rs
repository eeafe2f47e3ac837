//! The checker accepts the plans of the scheduler and rejects plans that were made wrong on purpose.

mod advance_reservations;
mod bad_input;
mod concurrent_preemptions;
mod guarantee;
mod provisioned;
mod random_histories;
mod trials;
mod usage_limits;
mod wait_bounds;
mod wrong_order;
mod wrong_plans;
