//! Commands for supporting users: adoption, friction, people, the calendar, alerts and notifications.

pub mod adoption;
pub mod alerts;
pub mod buddy;
pub mod calendar;
pub mod friction;
pub mod notifications;
pub mod people;
