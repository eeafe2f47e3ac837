//! Settings as a TOML file. Only the server reads the file, so an older client cannot drop a setting that it does not know.

use crate::http::{ChangeEffect, PolicyTested, RetentionView, WaitReplay};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum size of a settings file, enough for about 20,000 tenants with quotas.
pub const MAX_SETTINGS_FILE_BYTES: usize = 3 << 20;

/// The tenants, pools, quotas, budgets, volumes and policy of the platform.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SettingsFile {
    /// Text of the file.
    pub toml: String,
}

/// A settings file to apply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplySettingsRequest {
    /// Text of the file, up to 3 MiB.
    pub toml: String,
    /// Whether to remove or reset what the file omits.
    #[serde(default)]
    pub prune: bool,
    /// Whether to only check the file and return the changes.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether a dry run also simulates the effect on runs.
    #[serde(default)]
    pub simulate: bool,
    /// The `revision` of a dry run. The request fails with `conflict` if it would now make other changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_revision: Option<String>,
}

/// What a settings file changed, or would change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SettingsReport {
    /// Whether anything was changed.
    pub applied: bool,
    /// Identifies `changes`.
    pub revision: String,
    /// The entries that change.
    pub changes: Vec<SettingDifference>,
    /// What `prune` removes or resets. With `prune`, `changes` includes these.
    pub omitted: Vec<SettingDifference>,
    /// Problems that do not prevent the change.
    pub warnings: Vec<String>,
    /// For a dry run that shortens a retention period: the files that would be deleted.
    pub retention: Option<RetentionView>,
    /// For a dry run with `simulate`: the effect on runs.
    pub simulation: Option<SettingsSimulation>,
}

/// The difference in one entry of a settings file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SettingDifference {
    /// The entry, such as `tenant nlp`, `quota nlp/default` or `policy`.
    pub entry: String,
    /// What happens to it.
    pub action: SettingAction,
    /// The keys that differ.
    pub keys: Vec<KeyDifference>,
}

/// What happens to an entry of a settings file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettingAction {
    /// It is created.
    Add,
    /// Some of its keys change.
    Change,
    /// It is removed.
    Remove,
}

/// The old and the new value of a key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct KeyDifference {
    /// Path of the key within its entry, such as `prices.A100-80G`.
    pub key: String,
    /// Old value, as TOML.
    pub before: Option<String>,
    /// New value, as TOML.
    pub after: Option<String>,
}

/// The simulated effect of a settings file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SettingsSimulation {
    /// The effect on live runs.
    pub effect: ChangeEffect,
    /// Recent runs, replayed with the current and the new settings.
    pub replay: Option<WaitReplay>,
    /// If the policy changes: the submissions of the last 7 days that it would have rejected.
    pub policy: Option<PolicyTested>,
}
