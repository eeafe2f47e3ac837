//! The REST API of MLflow's tracking server, on the stores that the platform has: code that speaks to MLflow works with
//! the platform's address in `MLFLOW_TRACKING_URI` and a token in `MLFLOW_TRACKING_TOKEN`.
//!
//! Runs are the tracked runs of `/v1/tracking`, and models are those of its registry. What only MLflow knows (experiments,
//! logged models, traces) is kept in documents beside them. What a request may do is decided as everywhere: a run is
//! changed by who has begun it, and seen by the tenant. Behaviour that clients rely on is that of MLflow 3.18.

mod artifacts;
mod ask;
mod entities;
mod error;
mod experiments;
mod inputs;
mod logged_models;
mod logging;
mod manifest;
mod places;
mod registry;
mod runs;
mod traces;
mod versions;

use super::{ApiError, App};
use crate::api::methods::{delete, get, patch, post};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use axum::{Router, middleware};
use error::Failure;

/// From 3.4 on clients would send traces as protocol buffers, and not as files of the trace.
const VERSION: &str = "3.3.2";

/// Routes that need a token.
pub fn router() -> Router<App> {
    Router::new()
        .nest("/api/{api}/mlflow", service())
        .nest("/ajax-api/{api}/mlflow", service())
        .nest("/api/{api}/mlflow-artifacts", artifacts::router())
        .nest("/ajax-api/{api}/mlflow-artifacts", artifacts::router())
        .route("/get-artifact", get(artifacts::of_run))
}

/// Routes by which clients find out what answers.
pub fn open() -> Router<App> {
    Router::new()
        .route("/version", get(async || VERSION))
        .route("/health", get(async || "OK"))
}

fn service() -> Router<App> {
    Router::new()
        .merge(of_experiments())
        .merge(of_runs())
        .merge(of_logged_models())
        .merge(of_models())
        .merge(of_traces())
        .route("/server-info", get(runs::server_info))
        .fallback(async || Failure::no_endpoint())
        .layer(middleware::from_fn(to_the_end))
}

/// Some changes take several steps. A client that leaves must not cut them off between two.
async fn to_the_end(request: Request, next: Next) -> Response {
    let answered = tokio::spawn(next.run(request)).await;
    answered.unwrap_or_else(|error| ApiError::internal(error.to_string()).into_response())
}

fn of_experiments() -> Router<App> {
    let search = experiments::search;
    Router::new()
        .route("/experiments/create", post(experiments::create))
        .route("/experiments/get", get(experiments::show))
        .route("/experiments/get-by-name", get(experiments::by_name))
        .route("/experiments/search", get(search).merge(post(search)))
        .route("/experiments/update", post(experiments::rename))
        .route("/experiments/delete", post(experiments::delete))
        .route("/experiments/restore", post(experiments::restore))
        .route(
            "/experiments/set-experiment-tag",
            post(experiments::set_tag),
        )
        .route(
            "/experiments/delete-experiment-tag",
            post(experiments::delete_tag),
        )
}

fn of_runs() -> Router<App> {
    Router::new()
        .route("/runs/create", post(runs::create))
        .route("/runs/get", get(runs::show))
        .route("/runs/search", post(runs::search))
        .route("/runs/update", post(runs::update))
        .route("/runs/delete", post(runs::delete))
        .route("/runs/restore", post(runs::restore))
        .route("/runs/log-metric", post(logging::metric))
        .route("/runs/log-parameter", post(logging::param))
        .route("/runs/log-batch", post(logging::batch))
        .route("/runs/set-tag", post(logging::set_tag))
        .route("/runs/delete-tag", post(logging::delete_tag))
        .route("/runs/log-model", post(logging::model))
        .route("/runs/log-inputs", post(inputs::log_inputs))
        .route("/runs/outputs", post(inputs::log_outputs))
        .route("/metrics/get-history", get(runs::history))
        .route("/artifacts/list", get(artifacts::list_of_run))
}

fn of_logged_models() -> Router<App> {
    use logged_models as models;
    let one = get(models::show)
        .merge(patch(models::finalize))
        .merge(delete(models::delete));
    Router::new()
        .route("/logged-models", post(models::create))
        .route("/logged-models/search", post(models::search))
        .route("/logged-models/{model_id}", one)
        .route("/logged-models/{model_id}/params", post(models::log_params))
        .route("/logged-models/{model_id}/tags", patch(models::set_tags))
        .route(
            "/logged-models/{model_id}/tags/{tag_key}",
            delete(models::delete_tag),
        )
        .route(
            "/logged-models/{model_id}/artifacts/directories",
            get(models::list_files),
        )
}

fn of_models() -> Router<App> {
    let latest = versions::latest;
    let alias = get(versions::by_alias)
        .merge(post(registry::set_alias))
        .merge(delete(registry::delete_alias));
    Router::new()
        .route("/registered-models/create", post(registry::create))
        .route("/registered-models/get", get(registry::show))
        .route("/registered-models/search", get(registry::search))
        .route("/registered-models/update", patch(registry::update))
        .route("/registered-models/rename", post(registry::rename))
        .route("/registered-models/delete", delete(registry::delete))
        .route("/registered-models/set-tag", post(registry::set_tag))
        .route(
            "/registered-models/delete-tag",
            delete(registry::delete_tag),
        )
        .route("/registered-models/alias", alias)
        .route(
            "/registered-models/get-latest-versions",
            get(latest).merge(post(latest)),
        )
        .route("/model-versions/create", post(versions::create))
        .route("/model-versions/get", get(versions::show))
        .route("/model-versions/search", get(versions::search))
        .route("/model-versions/update", patch(versions::update))
        .route(
            "/model-versions/transition-stage",
            post(versions::transition),
        )
        .route("/model-versions/delete", delete(versions::delete))
        .route(
            "/model-versions/get-download-uri",
            get(versions::download_uri),
        )
        .route("/model-versions/set-tag", post(versions::set_tag))
        .route("/model-versions/delete-tag", delete(versions::delete_tag))
}

fn of_traces() -> Router<App> {
    let assessment = patch(traces::change_assessment).merge(delete(traces::delete_assessment));
    Router::new()
        .route("/traces", post(traces::start))
        .route("/traces/search", post(traces::search))
        .route("/traces/batchGetInfos", post(traces::several))
        .route("/traces/delete-traces", post(traces::delete))
        .route("/traces/{trace_id}", get(traces::show))
        .route(
            "/traces/{trace_id}/tags",
            patch(traces::set_tag).merge(delete(traces::delete_tag)),
        )
        .route("/traces/{trace_id}/assessments", post(traces::assess))
        .route("/traces/{trace_id}/assessments/{assessment_id}", assessment)
}
