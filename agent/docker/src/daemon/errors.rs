//! Failed requests to the Docker daemon: their status and message, and when to retry them.

use agent_runtime::attempt::LaunchFailure;
use bollard::errors::Error;
use std::time::Duration;

/// Name prefix of the crash points around Docker requests. A crash point lets a test crash the agent there.
pub(crate) const DAEMON_REQUEST: &str = "call Docker to";
/// Delay between requests to an unresponsive daemon, which may be restarting.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum attempts to signal or remove a container.
pub(crate) const MAX_TRIES: u32 = 30;

pub(crate) fn is_not_found(error: &Error) -> bool {
    status(error) == Some(404)
}

pub(crate) fn status(error: &Error) -> Option<u16> {
    match error {
        Error::DockerResponseServerError { status_code, .. } => Some(*status_code),
        _ => None,
    }
}

/// Returns the daemon's error message without bollard's prefix.
pub(crate) fn error_message(error: Error) -> String {
    match error {
        Error::DockerResponseServerError { message, .. } => message,
        Error::DockerStreamError { error } => error,
        other => other.to_string(),
    }
}

pub(crate) fn unavailable(error: Error) -> LaunchFailure {
    LaunchFailure::node(format!(
        "the Docker daemon on this node is not responding: {}",
        error_message(error)
    ))
}

/// Converts an error response from Docker with `explain`. An error without a response means Docker is unreachable.
pub(crate) fn rejected(error: Error, explain: impl FnOnce(&str) -> LaunchFailure) -> LaunchFailure {
    match status(&error) {
        Some(_) => explain(&error_message(error)),
        None => unavailable(error),
    }
}
