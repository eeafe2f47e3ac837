//! Validates and proposes changes to help requests, buddies and the calendar.

use crate::server::{ApiError, Call, IdempotencyKey};
use coordinator_core::commands::{ChangeSupport, Command};
use coordinator_core::state::Event;

impl Call {
    /// Proposes a change. Returns the number of its request or calendar entry, if it has one.
    pub(super) async fn change_support(
        &self,
        once: &IdempotencyKey,
        change: ChangeSupport,
    ) -> Result<u64, ApiError> {
        let events = self
            .app
            .propose(
                &self.identity,
                once.checked()?,
                Command::ChangeSupport(change),
            )
            .await?;
        match events.first() {
            Some(Event::SupportChanged { number }) => Ok(*number),
            None => Ok(0),
            Some(_) => Err(IdempotencyKey::reused()),
        }
    }
}

/// A user's text without the blanks around it. Only a text of several `lines` may hold line breaks and tabs.
pub(crate) fn checked_text(
    what: &str,
    text: &str,
    longest: usize,
    lines: bool,
) -> Result<String, ApiError> {
    let text = text.trim();
    let length = text.chars().count();
    if !(1..=longest).contains(&length) {
        return Err(
            ApiError::invalid(format!("the {what} has {length} characters"))
                .allowed(format!("1 to {longest}")),
        );
    }
    if text
        .chars()
        .any(|letter| letter.is_control() && !(lines && letter.is_whitespace()))
    {
        let allowed = if lines {
            "plain text"
        } else {
            "one line of plain text"
        };
        return Err(
            ApiError::invalid(format!("the {what} holds control characters")).allowed(allowed),
        );
    }
    Ok(text.to_owned())
}
