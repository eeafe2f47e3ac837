//! The error with which a command is rejected.

use platform_spec::InvalidValue;
use serde::{Deserialize, Serialize};

/// Refuses unless something holds.
pub fn ensure(condition: bool, rejection: impl FnOnce() -> Rejection) -> Result<(), Rejection> {
    match condition {
        true => Ok(()),
        false => Err(rejection()),
    }
}

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    /// For programs.
    pub kind: RejectionKind,
    /// What was wrong, with the value given. Lower case, no final dot.
    pub message: String,
    /// What would have been accepted.
    pub allowed: Option<String>,
    /// What to do next.
    pub hint: Option<String>,
}

/// Coarse class of a refusal; the API maps it to a status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RejectionKind {
    /// The value itself is wrong.
    Invalid,
    /// A guardrail, quota or capacity says no.
    Refused,
    /// It names something that is not there.
    NotFound,
    /// It was right for a state that has passed.
    Conflict,
}

impl Rejection {
    /// A refusal of this kind.
    pub fn new(kind: RejectionKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            allowed: None,
            hint: None,
        }
    }

    /// An invalid value.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::Invalid, message)
    }

    /// A rule says no.
    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(RejectionKind::Refused, message)
    }

    /// Adds what is allowed.
    pub fn allowed(mut self, allowed: impl Into<String>) -> Self {
        self.allowed = Some(allowed.into());
        self
    }

    /// Adds what to do next.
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
