//! Handlers for gateways, which read the routing table and report traffic.

use super::convert::route_table;
use super::token_usage;
use crate::server::{ApiError, Call};
use axum::Json;
use axum::extract::{Path, Query};
use axum::http::HeaderMap;
use platform_proto::http::{
    REPLICA_END_WAIT_MS, ROUTES_ACCESS_HEADER, ROUTES_SERVICES_HEADER, ROUTES_WAIT_MS, ReplicaEnd,
    RouteTable, TrafficReceipt, TrafficReport,
};
use platform_spec::{Role, RunId, SERVICES_LEVEL, TOKEN_PERIOD_US};
use schemars::JsonSchema;
use serde::Deserialize;
use std::time::Duration;

/// Long-poll position in the routing table.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RoutesQuery {
    /// `index` of the gateway's current table.
    after: Option<u64>,
}

/// GET /v1/routes. Returns the routing table. If its index equals `after`, first waits up to 20 seconds for a change.
pub async fn routes(
    Call { app, identity }: Call,
    Query(query): Query<RoutesQuery>,
    headers: HeaderMap,
) -> Result<Json<RouteTable>, ApiError> {
    identity.require(Role::Gateway)?;
    let mut applied = app.driver.watch();
    let changed = async {
        loop {
            applied.borrow_and_update();
            let index = app.driver.read(|state| state.routes_index());
            // An index lower than the gateway's also counts as a change: the cluster may have been restored from a
            // backup.
            if query.after != Some(index) || applied.changed().await.is_err() {
                return;
            }
        }
    };
    let _ = tokio::time::timeout(Duration::from_millis(ROUTES_WAIT_MS), changed).await;
    let mut table = app.driver.read(route_table);
    remove_unsupported(&mut table, &headers);
    Ok(Json(table))
}

/// Removes the routes that a gateway of an earlier release would serve unsafely.
fn remove_unsupported(table: &mut RouteTable, headers: &HeaderMap) {
    // Otherwise it would treat a service as a model, and forward an engine's administrative routes.
    let routes_services = headers.contains_key(ROUTES_SERVICES_HEADER);
    // Otherwise it would serve a restricted version to everybody.
    let enforces_access = headers.contains_key(ROUTES_ACCESS_HEADER);

    if !routes_services {
        table.workspaces.clear();
    }
    table.models.retain_mut(|model| {
        model.versions.retain(|version| {
            (routes_services || version.service.is_none())
                && (enforces_access || version.allowed_tenants.is_none())
        });
        !model.versions.is_empty()
    });
}

/// GET /v1/routes/replicas/{replica}. Tells a gateway whether a replica crashed. Waits up to 2 seconds for its exit.
pub async fn replica_end(
    Call { app, identity }: Call,
    Path(replica): Path<String>,
) -> Result<Json<ReplicaEnd>, ApiError> {
    identity.require(Role::Gateway)?;
    let unknown = || ApiError::not_found(format!("no replica {replica}"));
    let mut parts = replica.rsplitn(3, '-').skip(1);
    let number: u32 = parts
        .next()
        .and_then(|number| number.parse().ok())
        .ok_or_else(unknown)?;
    let run: RunId = parts
        .next()
        .and_then(|run| run.parse().ok())
        .ok_or_else(unknown)?;
    let mut applied = app.driver.watch();
    let ended = async {
        loop {
            applied.borrow_and_update();
            let attempt = app.driver.read(|state| {
                let run = state.runs().get(&run)?;
                run.attempts
                    .iter()
                    .find(|attempt| attempt.number == number)
                    .cloned()
            });
            let attempt = attempt.ok_or_else(unknown)?;
            let end = attempt.members.into_iter().find_map(|member| member.end);
            if end.is_some() || applied.changed().await.is_err() {
                return Ok::<_, ApiError>(end);
            }
        }
    };
    let waited = tokio::time::timeout(Duration::from_millis(REPLICA_END_WAIT_MS), ended).await;
    let end = waited.unwrap_or(Ok(None))?;
    let crash = end.filter(|end| end.kind.is_crash());
    Ok(Json(ReplicaEnd {
        crash: crash.map(|end| end.describe()),
    }))
}

/// POST /v1/traffic. Records a gateway's report of the requests that it has served.
pub async fn traffic(
    Call { app, identity }: Call,
    Json(report): Json<TrafficReport>,
) -> Result<Json<TrafficReceipt>, ApiError> {
    identity.require(Role::Gateway)?;
    let (gateway, usage) = (
        report.gateway.clone(),
        report.usage.clone().unwrap_or_default(),
    );
    if let Some(batch) = usage
        .tokens
        .iter()
        .find(|batch| !batch.from_us.is_multiple_of(TOKEN_PERIOD_US))
    {
        return Err(
            ApiError::invalid(format!("invalid start of token counts: {}", batch.from_us))
                .allowed("the start of a quarter of an hour"),
        );
    }
    Ok(Json(TrafficReceipt {
        accepts_usage: app.supports(SERVICES_LEVEL),
        console_url: app
            .driver
            .read(|state| Some(state.sso_settings().ok()?.public_url.clone())),
        spent_elsewhere: app.traffic.record(report),
        tokens_stored: token_usage::store(&app, &identity, gateway, usage).await,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_proto::http::{ModelRoute, VersionRoute};

    #[test]
    fn earlier_gateway_gets_no_restricted_versions() {
        for (header, models) in [(ROUTES_SERVICES_HEADER, 0), (ROUTES_ACCESS_HEADER, 1)] {
            let mut table = RouteTable::default();
            table.models.push(ModelRoute {
                model: "churn".to_owned(),
                tenant: "nlp".to_owned(),
                token_limits: Default::default(),
                versions: vec![VersionRoute {
                    allowed_tenants: Some(vec!["nlp".to_owned()]),
                    ..VersionRoute::default()
                }],
            });
            let mut headers = HeaderMap::new();
            headers.insert(header, 1.into());

            remove_unsupported(&mut table, &headers);
            assert_eq!(table.models.len(), models);
        }
    }
}
