//! Retention rules. They are not a field of the policy document, because older clients reject fields they do not know.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How long the files of a submitted run are stored after the run has ended. Without a rule they are stored forever.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RetentionPolicy {
    /// Retention of logs.
    pub logs_ms: Option<u64>,
    /// Retention of superseded checkpoints. The checkpoint to resume from always stays.
    pub checkpoints_ms: Option<u64>,
    /// Retention of the files that a run left in its folder. Artifacts that it logged stay.
    pub outputs_ms: Option<u64>,
    /// Retention of the results of pipeline steps.
    pub step_results_ms: Option<u64>,
}

/// The files that one retention rule covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetentionRule {
    Logs,
    Checkpoints,
    Outputs,
    StepResults,
}

impl RetentionRule {
    /// Returns the name that flags, audit entries and the database use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Logs => "logs",
            Self::Checkpoints => "checkpoints",
            Self::Outputs => "outputs",
            Self::StepResults => "step-results",
        }
    }
}

impl RetentionPolicy {
    /// Returns every rule with its period in milliseconds, or `None` if it is off.
    pub fn rules(self) -> [(RetentionRule, Option<u64>); 4] {
        [
            (RetentionRule::Logs, self.logs_ms),
            (RetentionRule::Checkpoints, self.checkpoints_ms),
            (RetentionRule::Outputs, self.outputs_ms),
            (RetentionRule::StepResults, self.step_results_ms),
        ]
    }

    pub fn enabled(self) -> impl Iterator<Item = (RetentionRule, u64)> {
        self.rules()
            .into_iter()
            .filter_map(|(rule, ms)| Some((rule, ms?)))
    }
}
