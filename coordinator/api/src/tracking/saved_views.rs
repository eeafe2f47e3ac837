//! Lists, saves and deletes views of the console's list of runs.
//!
//! A view is a name for a query string, which the server does not interpret. It grants no access to runs.

use crate::server::{ApiError, Call};
use crate::tracking::changes::Resource;
use axum::Json;
use axum::extract::Path;
use coordinator_services::saved_views::{self, StoredView};
use futures::TryFutureExt as _;
use platform_spec::Role;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const MAX_NAME_CHARS: usize = 80;
const MAX_QUERY_BYTES: usize = 8_000;

/// Request to save a view of the list of runs.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedViewRequest {
    /// Name, up to 80 characters.
    name: String,
    /// Query string of the console's Runs page, up to 8,000 bytes.
    query: String,
    /// Show the view to everybody in the caller's tenant. Needs the role `member`.
    #[serde(default)]
    shared: bool,
}

/// A saved view of the list of runs.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SavedView {
    /// Id of the view.
    id: String,
    /// Name, unique among the views of its owner.
    name: String,
    /// Query string of the console's Runs page.
    query: String,
    /// Whether everybody in the owner's tenant sees the view.
    shared: bool,
    /// Owner.
    user: String,
}

/// The caller's views, and those shared in their tenant.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SavedViewList {
    /// Views, by name.
    views: Vec<SavedView>,
}

impl From<StoredView> for SavedView {
    fn from(view: StoredView) -> Self {
        Self {
            id: view.id(),
            name: view.name,
            query: view.query,
            shared: view.is_shared,
            user: view.user,
        }
    }
}

async fn visible_views(Call { app, identity }: &Call) -> Result<Vec<SavedView>, ApiError> {
    identity.require(Role::Viewer)?;
    let mut views = saved_views::list(&app.tracking, identity.tenant.as_str()).await?;
    views.retain(|view| view.is_shared || view.user == identity.user.as_str());
    Ok(views.into_iter().map(SavedView::from).collect())
}

/// GET /v1/saved-views. Lists the caller's views and those shared in their tenant.
pub async fn list(call: Call) -> Result<Json<SavedViewList>, ApiError> {
    let mut views = visible_views(&call).await?;
    views.sort_by_cached_key(|view| view.name.to_lowercase());
    Ok(Json(SavedViewList { views }))
}

/// POST /v1/saved-views. Creates a view, or replaces the caller's view of that name.
pub async fn save(
    call: Call,
    Json(request): Json<SavedViewRequest>,
) -> Result<Json<SavedView>, ApiError> {
    let Call { app, identity } = &call;
    identity.require(match request.shared {
        true => Role::Member,
        false => Role::Viewer,
    })?;
    let name = request.name.trim();
    if !(1..=MAX_NAME_CHARS).contains(&name.chars().count()) || name.contains(char::is_control) {
        return Err(ApiError::invalid("invalid name for a view")
            .allowed(format!("1 to {MAX_NAME_CHARS} printable characters")));
    }
    let bytes = request.query.len();
    if bytes > MAX_QUERY_BYTES {
        return Err(ApiError::invalid(format!("the view has {bytes} bytes"))
            .allowed(format!("up to {MAX_QUERY_BYTES} bytes"))
            .hint("shorten the filter, or show fewer columns"));
    }
    let view = StoredView {
        tenant: identity.tenant.to_string(),
        user: identity.user.to_string(),
        name: name.to_owned(),
        query: request.query,
        is_shared: request.shared,
    };
    // The audit log gets only the id, because name and query may be private.
    let store = saved_views::save(&app.tracking, view.clone()).err_into::<ApiError>();
    Box::pin(call.audited("view.save", &view.id(), &[], store)).await?;
    Ok(Json(view.into()))
}

/// DELETE /v1/saved-views/{view}. Deletes a view and returns it.
pub async fn remove(call: Call, Path(id): Path<String>) -> Result<Json<SavedView>, ApiError> {
    let views = visible_views(&call).await?;
    let Some(view) = views.into_iter().find(|view| view.id == id) else {
        return Err(ApiError::not_found(format!("view {id:?} does not exist")));
    };
    let name = format!("view {:?}", view.name);
    let resource = Resource::new(name, &view.user, call.identity.tenant.as_str());
    // `require_owner` rejects all viewers, but they may delete their own views.
    if !call.owns(&resource) {
        call.require_owner(&resource)?;
    }
    let delete = saved_views::remove(&call.app.tracking, &id).err_into::<ApiError>();
    Box::pin(call.audited("view.delete", &id, &[], delete)).await?;
    Ok(Json(view))
}
