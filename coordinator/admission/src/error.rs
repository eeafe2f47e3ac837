//! The error type for rejected changes to the cluster state, such as a run submission that breaks a rule.

use platform_spec::InvalidValue;
use serde::{Deserialize, Serialize};

/// Returns the rejection if `condition` is false.
pub fn ensure(condition: bool, rejection: impl FnOnce() -> Rejection) -> Result<(), Rejection> {
    match condition {
        true => Ok(()),
        false => Err(rejection()),
    }
}

/// Why a requested change to the cluster state was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    pub kind: RejectionKind,
    /// Error message, including the offending value. Lower case, without a final period.
    pub message: String,
    pub allowed: Option<String>,
    pub hint: Option<String>,
}

/// Category of a rejection, which the API maps to an HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RejectionKind {
    /// A value is malformed or out of range.
    Invalid,
    /// The request violates a guardrail, quota or capacity limit.
    Refused,
    /// A referenced resource does not exist.
    NotFound,
    Conflict,
}

impl Rejection {
    pub fn new(kind: RejectionKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            allowed: None,
            hint: None,
        }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::Invalid, message)
    }

    /// Creates a rejection for a guardrail, quota or capacity violation.
    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::Refused, message)
    }

    /// Sets the description of the accepted values.
    pub fn allowed(mut self, allowed: impl Into<String>) -> Self {
        self.allowed = Some(allowed.into());
        self
    }

    /// Sets the suggested next step.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

impl From<InvalidValue> for Rejection {
    fn from(error: InvalidValue) -> Self {
        Self {
            allowed: error.allowed,
            ..Self::invalid(error.message)
        }
    }
}
