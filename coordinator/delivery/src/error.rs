//! The error for a rejected destination or a failed delivery.

/// A delivery error, worded for the owner of the notification channel.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct DeliveryError {
    /// Description in lower case, without a trailing period.
    pub message: String,
    pub hint: Option<String>,
}

impl DeliveryError {
    /// Creates an error without a hint.
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            hint: None,
        }
    }

    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}
