//! Tombstones of runs and people, and the retention rules.

use platform_spec::{RetentionPolicy, RunId, UserName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Deletions {
    /// Runs that are hidden but can be restored, whether or not they are archived.
    pub deleted_runs: BTreeSet<RunId>,
    pub erased_runs: BTreeSet<RunId>,
    /// Users whose inactive SSO account only reserves their name.
    pub forgotten: BTreeSet<UserName>,
    pub retention: RetentionPolicy,
}
