//! Finds the earlier contents of overwritten artifacts, whose hashes only the audit log still has.

use crate::server::{ApiError, App};
use coordinator_tracking::{AuditFilter, TrashEntry, TrashKind};
use platform_spec::OutboxBody;
use platform_spec::tracking::Artifact;
use serde::Deserialize;
use std::collections::BTreeSet;

/// The details of an `artifact.replace` entry.
#[derive(Deserialize)]
struct Replacement {
    path: String,
    from: String,
}

/// Returns the earlier contents of the given artifacts, or of all artifacts of the given run and its nested runs.
pub(super) async fn files(app: &App, entries: &[TrashEntry]) -> Result<Vec<Artifact>, ApiError> {
    let Some(first) = entries.first().filter(|one| one.kind() != TrashKind::Model) else {
        return Ok(Vec::new());
    };
    let is_whole_run = first.kind() == TrashKind::Run;
    let mut runs = vec![first.name.clone()];
    if is_whole_run {
        let nested = app.tracking.run_contents(&first.name).await?.nested;
        runs.extend(nested.into_iter().map(|one| one.run));
    }
    let mut details = BTreeSet::new();
    for run in runs {
        let filter = AuditFilter {
            action: Some("artifact.replace".to_owned()),
            subject: Some(run),
            ..AuditFilter::default()
        };
        // Read the outbox first, because entries move from there to the database.
        app.driver.read(|state| {
            for record in state.outbox() {
                if let OutboxBody::Audit(entry) = &record.body
                    && filter.matches(entry)
                {
                    details.insert(entry.detail.clone());
                }
            }
        });
        let stored = app.tracking.audit(&filter, u32::MAX).await?;
        details.extend(stored.into_iter().map(|entry| entry.detail));
    }
    let paths: BTreeSet<&str> = entries.iter().filter_map(TrashEntry::path).collect();
    let files = details
        .iter()
        .filter_map(|detail| serde_json::from_str::<Replacement>(detail).ok())
        .filter(|old| is_whole_run || paths.contains(old.path.as_str()))
        .map(|old| Artifact {
            path: format!("an earlier {}", old.path),
            sha256: old.from,
            size_bytes: 0,
        });
    Ok(files.collect())
}
