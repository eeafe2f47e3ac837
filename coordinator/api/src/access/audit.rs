//! Serves the audit log from the database. Responses include the latest hash, so clients can detect missing entries.

use crate::server::{ApiError, Call, Identity};
use axum::Json;
use axum::extract::Query;
use coordinator_core::state::State as Replicated;
use coordinator_tracking::AuditFilter;
use platform_proto::http::{AuditHead, AuditPage, ReportWithGaps};
use platform_spec::{AuditEntry, OutboxBody, Role, UserName, user_actor, without_tenant};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;

const EXPORT_WAIT: Duration = Duration::from_secs(1);
const DEFAULT_PAGE_SIZE: u32 = 50;
/// Maximum audit entries per page, about 2 MB. `platform audit verify` reads pages of this size.
const MAX_PAGE_SIZE: u32 = 5_000;

/// Filters of the audit log.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AuditQuery {
    /// Only entries with a higher number, oldest first.
    after: Option<u64>,
    /// Only entries with a lower number.
    before: Option<u64>,
    /// Only changes by this user, agent or coordinator, for example `user:ana@nlp`.
    actor: Option<String>,
    /// Only this kind of change, for example `run.submit`.
    action: Option<String>,
    /// Only changes to this resource, for example `run-17`.
    subject: Option<String>,
    /// Only changes since this time.
    since_us: Option<u64>,
    /// Only changes before this time.
    until_us: Option<u64>,
    /// Maximum number of entries to return.
    #[schemars(range(min = 1, max = MAX_PAGE_SIZE), extend("default" = DEFAULT_PAGE_SIZE))]
    limit: Option<u32>,
}

/// GET /v1/audit. Platform administrators and auditors see all entries, others their own.
pub async fn page(
    Call { app, identity }: Call,
    Query(query): Query<AuditQuery>,
) -> Result<Json<ReportWithGaps<AuditPage>>, ApiError> {
    let limit = query.limit.unwrap_or(DEFAULT_PAGE_SIZE);
    if limit == 0 || limit > MAX_PAGE_SIZE {
        return Err(ApiError::invalid(format!("limit {limit} is out of range"))
            .allowed(format!("1 to {MAX_PAGE_SIZE}")));
    }
    let sees_all = identity.role.includes(Role::Auditor);
    let filter = AuditFilter {
        after: query.after,
        before: query.before,
        actors: app.driver.read(|state| {
            if sees_all {
                let requested = query.actor.as_deref();
                Ok(requested.map_or_else(Vec::new, |requested| actors(state, requested)))
            } else {
                own_actors(state, &identity, query.actor.as_deref())
            }
        })?,
        action: query.action,
        subject: query.subject,
        since_us: query.since_us,
        until_us: query.until_us,
    };
    // Earlier changes are usually exported within milliseconds, so wait briefly instead of reporting them as missing.
    let latest = app.driver.read(Replicated::outbox_sequence);
    let is_pending = |state: &Replicated| {
        state
            .outbox()
            .front()
            .is_some_and(|record| record.sequence <= latest)
    };
    let mut applied = app.driver.watch();
    let exported =
        async { while app.driver.read(is_pending) && applied.changed().await.is_ok() {} };
    _ = tokio::time::timeout(EXPORT_WAIT, exported).await;
    // Read the head of the hash chain before the entries, so that the database has every entry up to that head.
    let stored = app.tracking.export_watermark().await?;
    let (waiting, sequence, hash) = app.driver.read(|state| {
        let waiting = state.outbox().iter().filter(|record| {
            (stored + 1..=latest).contains(&record.sequence)
                && matches!(&record.body, OutboxBody::Audit(entry) if filter.matches(entry))
        });
        let (sequence, hash) = state.audit_head_through(stored);
        (waiting.count() as u64, sequence, hash.to_owned())
    });
    let mut entries = app.tracking.audit(&filter, limit).await?;
    let redacted = if identity.role == Role::Auditor {
        redact(&mut entries)
    } else {
        Vec::new()
    };

    let head = AuditHead {
        sequence,
        hash,
        in_parts: app.tracking.is_partial(),
    };
    let page = AuditPage {
        entries,
        waiting,
        redacted,
        head: sees_all.then_some(head),
    };
    app.with_gaps(query.since_us.unwrap_or(0), page).await
}

/// Whether an entry's detail may quote a command line, a program's error, or a URL with a credential in its query.
fn is_sensitive(entry: &AuditEntry) -> bool {
    let has_query = |text: &str| {
        text.split_once("://")
            .is_some_and(|(_, rest)| rest.contains('?'))
    };
    // Old details are not JSON, so search for the field's name.
    match entry.action.as_str() {
        "run.enter" => true,
        "release.step" => entry.detail.contains("failure"),
        "pipeline.decide" => entry.detail.contains("reason"),
        _ => entry.detail.split('"').any(has_query),
    }
}

/// Withholds sensitive details. Returns the numbers of the redacted entries that matched their hash, so that a changed
/// entry still fails verification.
fn redact(entries: &mut [AuditEntry]) -> Vec<u64> {
    let mut intact = Vec::new();
    for entry in entries {
        if is_sensitive(entry) {
            if entry.expected_hash() == entry.hash {
                intact.push(entry.sequence);
            }
            entry.detail = r#"{"redacted":true}"#.to_owned();
        }
    }
    intact
}

/// Returns the audit log actors (such as `user:ana@nlp`) for a name. A bare user name matches in every tenant.
fn actors(state: &Replicated, requested: &str) -> Vec<String> {
    let mut matches = BTreeSet::from([requested.to_owned()]);
    for token in state.tokens().values() {
        let actor = user_actor(&token.user, &token.tenant);
        if without_tenant(&actor) == requested {
            matches.insert(actor);
        }
    }
    // No token records a person's further tenants, or the previous tenants of an SSO user.
    if let Some(user) = requested
        .strip_prefix("user:")
        .and_then(|name| UserName::new(name).ok())
    {
        let has_account = state.account(&user).is_ok();
        let tenants = state.tenants().keys();
        let tenants =
            tenants.filter(|tenant| has_account || state.home_tenant(&user, tenant).is_some());
        matches.extend(tenants.map(|tenant| user_actor(&user, tenant)));
    }
    matches.into_iter().collect()
}

/// Returns the names under which the caller appears in the audit log. Rejects a request for anyone else's entries.
fn own_actors(
    state: &Replicated,
    identity: &Identity,
    requested: Option<&str>,
) -> Result<Vec<String>, ApiError> {
    let own = user_actor(&identity.user, &identity.tenant);
    let unqualified = without_tenant(&own);
    if let Some(other) =
        requested.filter(|requested| *requested != own && *requested != unqualified)
    {
        return Err(ApiError::forbidden(format!(
            "the audit entries of {other:?} are not visible to {}, who has the role {}",
            identity.user,
            identity.role.as_str()
        ))
        .allowed(format!("{own}, or role platform-admin or auditor")));
    }
    // Old entries name the user without a tenant, so include them only if no other tenant has a user of this name.
    let legacy = identity
        .has_unique_name(state)
        .then(|| unqualified.to_owned());
    Ok(legacy.into_iter().chain([own]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(sequence: u64, action: &str, detail: &str) -> AuditEntry {
        let mut entry = AuditEntry {
            sequence,
            at_us: 0,
            actor: "user:ana@nlp".to_owned(),
            action: action.to_owned(),
            subject: "run-1".to_owned(),
            detail: detail.to_owned(),
            previous: String::new(),
            hash: String::new(),
        };
        entry.hash = entry.expected_hash();
        entry
    }

    #[test]
    fn redacts_commands_and_queries_but_never_vouches_for_a_changed_entry() {
        let mut entries = [
            entry(1, "run.enter", r#"{"purpose":"echo private"}"#),
            entry(
                2,
                "run.submit",
                r#"{"source":"https://data.example/a?k=private"}"#,
            ),
            entry(3, "run.submit", r#"{"source":"s3://a/b","name":"why?"}"#),
            entry(4, "run.enter", "private"),
            entry(5, "release.step", r#"{"failure":"KeyError: private"}"#),
        ];
        entries[3].actor = "user:ben@nlp".to_owned();

        assert_eq!(redact(&mut entries), [1, 2, 5]);
        assert!(
            entries
                .iter()
                .all(|entry| !entry.detail.contains("private"))
        );
    }
}
