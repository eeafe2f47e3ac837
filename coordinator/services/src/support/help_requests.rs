//! Stores help requests in the tracking store, because users' text and logs do not belong in the replicated log.

use coordinator_tracking::{Edits, Selector, Tracking, TrackingError};
use platform_proto::http::{HelpClosed, HelpView};

const KIND: &str = "help-request";
/// Document scope shared by all help requests, so that one query reads them all.
const SCOPE: &str = "";
/// How long help requests are kept: over a year, so that a week can be compared with the same week last year.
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

/// Stores a help request unless its id exists, closes it if `closed` is given, and returns the stored request.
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

/// Deletes all help requests of a user.
pub async fn erase(tracking: &Tracking, user: String) -> Result<(), TrackingError> {
    let change = tracking.update_documents(KIND, Selector::Scope(SCOPE), move |found, _| {
        let own = found.into_iter().filter(|one| one.body["user"] == user);
        Ok((
            own.fold(Edits::default(), |edits, one| edits.remove(one.id)),
            (),
        ))
    });
    change.await
}

/// Removes the copies of a run's log from the help requests about it. Returns whether there were any.
pub async fn erase_logs(tracking: &Tracking, run: String) -> Result<bool, TrackingError> {
    let is_about = move |request: &HelpView| {
        request
            .run
            .as_ref()
            .is_some_and(|one| one.explanation.run == run)
    };
    // Read first: most runs have no help request, and a nearly full disk rejects the write.
    if !list(tracking).await?.iter().any(&is_about) {
        return Ok(false);
    }
    let change = tracking.update_documents(KIND, Selector::Scope(SCOPE), move |found, _| {
        let mut edits = Edits::default();
        for document in found {
            let mut request: HelpView = document.read()?;
            if is_about(&request)
                && let Some(run) = &mut request.run
            {
                run.log.clear();
                run.log_error = Some("the log was deleted".to_owned());
                // The summary of a failed run may quote its output.
                run.explanation.summary = run.explanation.state.clone();
                edits = edits.put(document.id, SCOPE, &request)?;
            }
        }
        Ok((edits, true))
    });
    change.await
}
