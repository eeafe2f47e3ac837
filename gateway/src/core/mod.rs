//! What a gateway decides: which version and replica a request goes to, whether it may be repeated, who may
//! call and how often.
//!
//! Architecture invariant: no tokio, no clock, no randomness, no I/O. Time is passed in, in microseconds
//! since any moment; whoever asks holds the lock.

mod activity;
mod headers;
mod health;
mod path;
mod probes;
mod rate_limit;
mod retry;
mod round_robin;
mod routing;
mod token_cache;
mod traffic;

pub use activity::{Activity, Mark};
pub use headers::{
    Origin, REQUEST_ID, from_http2, numbered_request_id, request_id, to_caller, to_replica,
};
pub use health::Heard;
pub use path::Asked;
pub use rate_limit::Allowance;
pub use retry::{Failure, may_be_repeated};
pub use routing::{Ending, NoWay, Routing, Ticket, Tried, Way};
pub use token_cache::{Caller, Callers, Known, TokenHash, Verdict};
pub use traffic::{Counted, merge};

/// Microseconds of a second.
const SECOND_US: u64 = 1_000_000;
