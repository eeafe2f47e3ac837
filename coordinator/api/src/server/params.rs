//! Validation of request parameters that several features take.

use super::error::ApiError;
use platform_spec::{ArrayId, RunId};

pub(crate) const DEFAULT_PAGE: usize = 50;

pub(crate) const LARGEST_PAGE: usize = 1_000;

/// Reads `run-17`.
pub fn run_id(text: &str) -> Result<RunId, ApiError> {
    text.parse::<RunId>().map_err(ApiError::from)
}

/// Checks the size of a page.
pub fn page_size(asked: Option<usize>) -> Result<usize, ApiError> {
    let limit = asked.unwrap_or(DEFAULT_PAGE);
    if limit == 0 || limit > LARGEST_PAGE {
        return Err(ApiError::invalid(format!("limit {limit} is out of range"))
            .allowed(format!("1 to {LARGEST_PAGE}")));
    }
    Ok(limit)
}

/// Reads `array-17`.
pub fn array_id(text: &str) -> Result<ArrayId, ApiError> {
    text.parse::<ArrayId>().map_err(ApiError::from)
}
