//! User support and adoption: help requests, buddies, the calendar, the directory of people, and reports.

pub(crate) mod adoption;
pub(crate) mod adoption_report;
pub(crate) mod buddies;
pub(crate) mod calendar;
mod changes;
mod forget;
pub(crate) mod friction;
pub(crate) mod help;
pub(crate) mod people;
