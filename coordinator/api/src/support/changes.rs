//! Validates and proposes changes to help requests, buddies and the calendar.

use crate::server::{ApiError, Call, IdempotencyKey};
use coordinator_core::commands::{ChangeSupport, Command};
use coordinator_core::state::Event;

impl Call {
    /// Proposes a change. Returns the ID of the affected help request or calendar entry, or 0 for other changes.
    pub(super) async fn change_support(
        &self,
        idempotency_key: &IdempotencyKey,
        change: ChangeSupport,
    ) -> Result<u64, ApiError> {
        let events = self
            .app
            .propose(
                &self.identity,
                idempotency_key.validate()?,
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

/// Trims and validates user text. Line breaks and tabs are only allowed if `multiline` is set.
pub(crate) fn validate_text(
    field: &str,
    text: &str,
    max_chars: usize,
    multiline: bool,
) -> Result<String, ApiError> {
    let text = text.trim();
    let length = text.chars().count();
    if !(1..=max_chars).contains(&length) {
        return Err(ApiError::invalid(format!(
            "invalid length: the {field} has {length} characters"
        ))
        .allowed(format!("1 to {max_chars}")));
    }
    if text
        .chars()
        .any(|letter| letter.is_control() && !(multiline && letter.is_whitespace()))
    {
        let allowed = if multiline {
            "plain text"
        } else {
            "one line of plain text"
        };
        return Err(
            ApiError::invalid(format!("the {field} contains control characters")).allowed(allowed),
        );
    }
    Ok(text.to_owned())
}
