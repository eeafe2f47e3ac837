//! What a gateway decides: which version and replica a request goes to, whether it may be repeated, who may
//! call and how often.
//!
//! Architecture invariant: no tokio, no clock, no randomness, no I/O. Time is passed in, in microseconds
//! since any moment; whoever asks holds the lock.

mod activity;
mod address;
mod allowance;
mod callers;
mod headers;
mod health;
mod repeating;
mod routing;
mod shares;
mod traffic;
mod trials;

pub use activity::{Activity, Mark};
pub use address::Asked;
pub use allowance::Allowance;
pub use callers::{Caller, Callers, Known, TokenHash, Verdict};
pub use headers::{
    Origin, REQUEST_ID, from_http2, numbered_request_id, request_id, to_caller, to_replica,
};
pub use health::Heard;
pub use repeating::{Failure, may_be_repeated};
pub use routing::{Ending, NoWay, Routing, Ticket, Tried, Way};
pub use traffic::{Counted, merge};

/// Microseconds of a second.
const SECOND_US: u64 = 1_000_000;
