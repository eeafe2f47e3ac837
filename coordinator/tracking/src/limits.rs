//! Size limits of names, runs, requests and responses.

/// Most bytes of a metric's, parameter's or tag's name.
pub const MAX_NAME_BYTES: usize = 250;

/// Most metric names of one run.
pub const MAX_KEYS_PER_RUN: usize = 10_000;

/// Most bytes of one call of [`Tracking::append_journal`]. Senders stop at 4 MiB; the double leaves
/// room for one largest record behind others.
pub const MAX_CALL_BYTES: usize = 8 << 20;

/// Most points that one read of a series returns.
pub const MAX_SERIES_POINTS: usize = 100_000;
