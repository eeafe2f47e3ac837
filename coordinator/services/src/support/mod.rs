//! Support of users, as far as the API and the leader share it: stored friction and requests, newcomers, and times of the calendar.

pub mod adoption;
pub mod calendar;
pub mod friction;
pub mod help_requests;
pub mod newcomers;
