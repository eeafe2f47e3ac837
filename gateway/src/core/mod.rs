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
    Origin, REQUEST_ID, from_http2, numbered_request_id, request_id, strip_hop_by_hop,
    upstream_headers,
};
pub use health::Outcome;
pub use path::RequestTarget;
pub use rate_limit::RateLimiter;
pub use retry::{Failure, is_retryable};
pub use routing::{Completion, RetryState, RouteError, Routing, Selection, Ticket};
pub use token_cache::{Caller, TokenCache, TokenHash, TokenStatus, Validation};
pub use traffic::{TrafficCounters, merge};

/// Microseconds of a second.
const SECOND_US: u64 = 1_000_000;
