//! Feature levels, which keep a cluster of mixed versions from using what some of its members do not know.

/// The feature level of this program. A coordinator and an agent tell it each other, so that neither asks for what the other
/// does not know.
pub const FEATURE_LEVEL: u32 = 16;

/// Checkpoints are restored, outputs are stored, stalls are detected, and only runs that can resume are time-sliced.
pub const CHECKPOINTS_LEVEL: u32 = 15;

/// Stored files are repaired, replicas are spread, users manage their own tokens, and people can be removed.
pub const INTEGRITY_LEVEL: u32 = 16;
