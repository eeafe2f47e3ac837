//! User support and adoption: help requests, buddies, the calendar, the directory of people, and reports.

pub mod adoption;
pub mod adoption_report;
pub mod buddies;
pub mod calendar;
mod changes;
mod forget;
pub mod friction;
pub mod help;
pub mod people;
pub(crate) mod routes;
