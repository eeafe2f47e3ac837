//! Types for the report on platform adoption, and for buddies: colleagues who are assigned to help a user.

use crate::UserName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// GPU time that one operating-system user spent outside the platform with one command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OffPlatformTotal {
    /// Operating-system user.
    pub user: String,
    /// Command name, which Linux truncates to 15 characters.
    pub command: String,
    /// Number of nodes on which the command ran.
    pub nodes: u64,
    /// GPU time in microseconds.
    pub gpu_us: u64,
}

/// Kind of activity outside the platform that a manual entry in the adoption report records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "NoteSubject")]
pub enum NoteKind {
    /// Models that were deployed without the platform.
    Deployment,
    /// Experiments that were not logged.
    Experiment,
    /// Requests for help by chat, mail or in person.
    Help,
}

/// A user and their buddy: the colleague assigned to help them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BuddyView")]
pub struct Buddy {
    /// The user.
    #[schemars(with = "String")]
    pub user: UserName,
    /// The colleague assigned to help the user.
    #[schemars(with = "String")]
    pub buddy: UserName,
    /// Time at which the buddy was assigned.
    pub since_us: u64,
}
