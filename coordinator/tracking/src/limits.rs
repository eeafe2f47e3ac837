//! Size limits of names, runs, requests and responses.

/// Maximum length of a metric, parameter or tag name.
pub const MAX_NAME_BYTES: usize = 250;

pub const MAX_KEYS_PER_RUN: usize = 10_000;

/// Maximum input of [`Tracking::append_journal`]: the senders' 4 MiB batch limit plus one maximum-size record.
pub const MAX_CALL_BYTES: usize = 8 << 20;

pub const MAX_SERIES_POINTS: usize = 100_000;
