//! Requests for help in the tracking store. They hold users' text and logs, which do not belong in the replicated log.

use coordinator_tracking::{Edits, Selector, Tracking, TrackingError};
use platform_proto::http::{HelpClosed, HelpView};

const KIND: &str = "help-request";
/// All documents have one scope, so that one query reads them.
const SCOPE: &str = "";
/// Over a year, so that a week can be compared with the same week of the previous year.
const RETENTION_US: u64 = 400 * 86_400 * 1_000_000;

/// Returns all help requests, oldest first.
pub async fn list(tracking: &Tracking) -> Result<Vec<HelpView>, TrackingError> {
    let documents = tracking.documents(KIND, Selector::Scope(SCOPE)).await?;
    documents.iter().map(|document| document.read()).collect()
}

pub async fn get(tracking: &Tracking, id: u64) -> Result<Option<HelpView>, TrackingError> {
    let documents = tracking
        .documents(KIND, Selector::Id(&id.to_string()))
        .await?;
    documents
        .first()
        .map(|document| document.read())
        .transpose()
}

/// Inserts a request unless its id exists, applies `closed` if it is still open, and returns the stored request.
pub async fn store(
    tracking: &Tracking,
    request: HelpView,
    closed: Option<HelpClosed>,
) -> Result<HelpView, TrackingError> {
    let id = request.id.to_string();
    let change = tracking.update_documents(KIND, Selector::Id(&id), move |found, _| {
        let mut request = found
            .first()
            .map_or(Ok(request), |document| document.read())?;
        request.closed = request.closed.or(closed);
        Ok((
            Edits::default().put(request.id.to_string(), SCOPE, &request)?,
            request,
        ))
    });
    change.await
}

pub async fn expire(tracking: &Tracking, now_us: u64) -> Result<(), TrackingError> {
    let change = tracking.update_documents(KIND, Selector::Scope(SCOPE), move |found, _| {
        let expired = found
            .into_iter()
            .filter(|document| document.created_us.saturating_add(RETENTION_US) <= now_us);
        Ok((
            expired.fold(Edits::default(), |edits, document| {
                edits.remove(document.id)
            }),
            (),
        ))
    });
    change.await
}
