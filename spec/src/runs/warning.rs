//! A signal before the time limit, so that a run can save its work.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Signal that a run receives before its time limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Warning {
    /// Time between the signal and the time limit.
    pub before_ms: u64,
    /// `SIGUSR1`, `SIGUSR2`, `SIGHUP` or `SIGINT`.
    #[serde(default)]
    #[schemars(with = "String")]
    pub signal: WarningSignal,
}

/// Signals allowed as a time limit warning. Each terminates a program that does not handle it, and none is used by the
/// platform to stop a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum WarningSignal {
    /// SIGUSR1.
    #[default]
    #[serde(rename = "SIGUSR1")]
    User1,
    /// SIGUSR2.
    #[serde(rename = "SIGUSR2")]
    User2,
    #[serde(rename = "SIGHUP")]
    Hangup,
    #[serde(rename = "SIGINT")]
    Interrupt,
}

impl WarningSignal {
    pub const ALL: [Self; 4] = [Self::User1, Self::User2, Self::Hangup, Self::Interrupt];

    /// Returns the signal name, such as `SIGUSR1`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::User1 => "SIGUSR1",
            Self::User2 => "SIGUSR2",
            Self::Hangup => "SIGHUP",
            Self::Interrupt => "SIGINT",
        }
    }

    /// Parses the output of [`Self::as_str`].
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|signal| signal.as_str() == text)
    }
}
