//! Adoption reports, onboarding and notifications.

mod adoption;
mod notifications;
mod onboarding;
