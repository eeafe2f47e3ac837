//! Shows and changes the cost tags that a tenant owns.

use crate::server::{ApiError, App, Identity};
use coordinator_core::commands::{Command, ParentChange, SetOwnedTags};
use coordinator_core::state::State;
use platform_proto::http::TenantChange;
use platform_spec::{Role, TenantName};
use std::collections::BTreeSet;

const MAX_LISTED_USES: usize = 100;

/// Keys and values.
type Tags = BTreeSet<(String, String)>;

pub fn texts(tags: &Tags) -> Vec<String> {
    tags.iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect()
}

/// Names other tenants' work that has one of the tags, for a caller who may see all tenants.
pub fn foreign_uses(
    state: &State,
    identity: &Identity,
    owner: &TenantName,
    tags: &Tags,
) -> Vec<String> {
    if identity.role != Role::PlatformAdmin {
        return Vec::new();
    }

    let mut uses = state.foreign_tag_uses(owner, tags);
    uses.truncate(MAX_LISTED_USES);
    uses
}

fn parse(text: &str) -> Result<(String, String), ApiError> {
    let (key, value) = text.split_once('=').ok_or_else(|| {
        ApiError::invalid(format!("cost tag `{text:.200}` has no value"))
            .allowed("KEY=VALUE, such as team=nlp")
    })?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Validates the request's tags, and returns all that the tenant would own. Repeating a request changes nothing.
pub fn after_change(
    state: &State,
    tenant: &TenantName,
    request: &TenantChange,
) -> Result<Tags, ApiError> {
    let mut tags = state.owned_tags(tenant);
    for text in &request.remove_owned_tags {
        tags.remove(&parse(text)?);
    }
    for text in &request.add_owned_tags {
        tags.insert(parse(text)?);
    }

    state.check_owned_tags(tenant, &tags)?;
    Ok(tags)
}

/// Applies the request's tags, unless its other changes would be rejected.
pub async fn change(
    app: &App,
    identity: &Identity,
    tenant: &TenantName,
    parent: &ParentChange,
    request: &TenantChange,
) -> Result<(), ApiError> {
    if request.add_owned_tags.is_empty() && request.remove_owned_tags.is_empty() {
        return Ok(());
    }

    // The command replaces all tags, so two requests must not interleave.
    let _guard = app.limit_changes.lock().await;
    let tags = app.driver.read(|state| {
        state.check_tenant_change(tenant, parent, request.weight)?;
        after_change(state, tenant, request)
    })?;

    let command = Command::SetOwnedTags(SetOwnedTags {
        tenant: tenant.clone(),
        tags,
    });
    app.propose(identity, None, command).await.map(drop)
}
