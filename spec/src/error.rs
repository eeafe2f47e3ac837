//! The error for an invalid value in a request.

use crate::InvalidName;

/// A request value that failed validation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct InvalidValue {
    /// Error message, including the offending value.
    pub message: String,
    pub allowed: Option<String>,
}

impl InvalidValue {
    /// Creates an error without a list of accepted values.
    pub fn new(message: String) -> Self {
        Self {
            message,
            allowed: None,
        }
    }

    pub fn allowed(mut self, allowed: impl Into<String>) -> Self {
        self.allowed = Some(allowed.into());
        self
    }
}

impl From<InvalidName> for InvalidValue {
    fn from(error: InvalidName) -> Self {
        Self::new(error.to_string()).allowed(error.allowed)
    }
}
