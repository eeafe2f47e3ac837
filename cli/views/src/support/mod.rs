//! Views of adoption, people, help requests and notifications.

mod adoption;
mod notifications;
mod onboarding;
mod people;

pub use adoption::*;
pub use notifications::*;
pub use onboarding::*;
pub use people::*;
