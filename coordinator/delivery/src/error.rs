//! Why a destination is refused, or a message was not delivered.

/// What is wrong, in words for the owner of the channel.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct DeliveryError {
    /// Lower case, no final dot.
    pub message: String,
    /// What to do next.
    pub hint: Option<String>,
}

impl DeliveryError {
    /// An error without a hint.
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            hint: None,
        }
    }

    /// Adds what to do next.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}
