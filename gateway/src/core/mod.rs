//! Pure gateway logic: routing, retries, token caching and rate limits.
//!
//! Architecture invariant: no tokio, clock, randomness or I/O. Callers handle locking, and pass in the time in
//! microseconds since an arbitrary epoch.

mod activity;
pub mod browser;
mod caller;
pub mod cors;
mod headers;
mod health;
pub mod llm;
mod options;
mod path;
mod probes;
mod rate_limit;
mod retry;
mod round_robin;
mod routing;
mod token_cache;
mod traffic;
mod usage;
pub mod web_app;

pub use activity::{Activity, Mark};
pub use caller::Caller;
pub use headers::{
    API_KEY, Origin, REQUEST_ID, api_key_to_bearer, from_http2, name_caller, numbered_request_id,
    request_id, strip_hop_by_hop, upstream_headers,
};
pub use health::Outcome;
pub use options::RouteOptions;
pub use path::RequestTarget;
pub use rate_limit::RateLimiter;
pub use retry::{Failure, is_retryable};
pub use routing::{Completion, RetryState, RouteError, Routing, Selection, Ticket};
pub use token_cache::{TokenCache, TokenHash, TokenStatus, Validation};
pub use traffic::{TrafficCounters, cohort_report, merge};
pub use usage::Usage;

const SECOND_US: u64 = 1_000_000;
