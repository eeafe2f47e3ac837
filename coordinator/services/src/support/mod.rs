//! User support shared by the API and the leader: friction events, help requests, onboarding and the calendar.

pub mod adoption;
pub mod calendar;
pub mod friction;
pub mod help_requests;
pub mod newcomers;
