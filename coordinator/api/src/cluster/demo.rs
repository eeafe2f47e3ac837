//! Decides whether a platform may be filled with sample data, and passes the request to `platform up`.

use crate::server::{ApiError, App, Call};
use axum::Json;
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{OutboxBody, Role};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeSet;
use tokio::sync::oneshot;

/// Prefixes of the audit actions that starting a platform and logging in cause. Every other action counts as data, so
/// a new feature is protected without a change here.
const ROUTINE_ACTIONS: [&str; 7] = [
    "agent.",
    "clock.",
    "cluster.",
    "demo.",
    "node.",
    "token.",
    "user.login",
];
/// Kinds of documents that a platform writes without being used. A mistyped command is recorded as friction.
const ROUTINE_DOCUMENTS: [&str; 2] = ["friction", "file-use-start"];

/// Confirms that the sample data is stored.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SampleDataAdded {
    /// Whether the platform now restarts. `GET /v1/whoami` has `sample_data` once it is back.
    restarting: bool,
}

/// POST /v1/demo. Responds once the sample data is on disk.
pub async fn fill(call: Call) -> Result<Json<SampleDataAdded>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    require_empty(&call.app).await?;
    let Some(host) = call.app.demo_host.get() else {
        return Err(conflict(
            "only `platform up` can show sample data, and this is a separate coordinator",
        ));
    };
    call.audit("demo.request", "sample-data", &[]).await?;
    let (reply, result) = oneshot::channel();
    // If the host has stopped, `reply` is dropped, which is reported below.
    let _ = host.send(reply).await;
    result
        .await
        .map_err(|_| ApiError::unavailable("the platform is stopping"))??;
    Ok(Json(SampleDataAdded { restarting: true }))
}

/// Fails if the state or the database has anything that sample data would hide, and says what that is.
pub async fn require_empty(app: &App) -> Result<(), ApiError> {
    if app.driver.read(|state| state.is_sample_data) {
        return Err(conflict("this platform already has sample data")
            .hint("see it with `platform open`; to start again, stop the platform and run: platform demo --remove"));
    }
    // Read the outbox before the database, so that an entry that is exported in between is not missed.
    let (mut counts, mut actions) = app.driver.read(|state| {
        let counts = [
            ("run", state.runs().len() + state.archived_count() as usize),
            ("tenant", state.tenants().keys().skip(1).count()),
            ("additional node", state.nodes().len().saturating_sub(1)),
        ];
        let actions = state
            .outbox()
            .iter()
            .filter_map(|record| match &record.body {
                OutboxBody::Audit(entry) => Some(entry.action.clone()),
                _ => None,
            });
        let counts = counts.map(|(kind, count)| (kind.to_owned(), count as i64));
        (counts.to_vec(), actions.collect::<BTreeSet<_>>())
    });
    counts.extend(app.tracking.record_counts().await?);
    let mut found: Vec<String> = counts
        .into_iter()
        .filter(|(kind, count)| *count > 0 && !ROUTINE_DOCUMENTS.contains(&kind.as_str()))
        .map(|(kind, count)| {
            format!(
                "{count} {kind}{}",
                if count == 1 || kind.ends_with('s') {
                    ""
                } else {
                    "s"
                }
            )
        })
        .collect();
    if found.is_empty() {
        actions.extend(app.tracking.audited_actions().await?);
        actions.retain(|action| {
            !ROUTINE_ACTIONS
                .iter()
                .any(|prefix| action.starts_with(prefix))
        });
        found.extend(
            actions
                .iter()
                .map(|action| format!("{action} in the audit log")),
        );
    }
    if found.is_empty() {
        return Ok(());
    }
    Err(conflict(&format!(
        "this platform has data ({}), so no sample data was added",
        found.join(", ")
    )))
}

fn conflict(message: &str) -> ApiError {
    Rejection::new(RejectionKind::Conflict, message)
        .hint("start the demo next to it: platform demo --separate --listen 127.0.0.1:0")
        .into()
}
