//! Endpoints that log metrics, parameters and tags. Each request is atomic and safe to retry.

use crate::entities::{MAX_PARAM_CHARS, MAX_TAG_CHARS, check_key, respond, truncate};
use crate::error::MlflowError;
use crate::inputs::{DATASETS, MODELS, OUTPUTS, record_lineage};
use crate::logged_models;
use crate::metric::Metric;
use crate::request::{Args, Pair};
use crate::runs::{RunRef, find_for_logging, find_owned, log_authorized};
use axum::Json;
use coordinator_api::server::Call;
use coordinator_tracking::Batch;
use futures::TryFutureExt as _;
use serde::Deserialize;
use serde_json::{Value, json};

const MAX_METRICS: usize = 1_000;
const MAX_PARAMS_OR_TAGS: usize = 100;
const MAX_BATCH_ITEMS: usize = 1_000;

/// Arguments of `runs/log-batch`.
#[derive(Deserialize)]
pub struct LogBatch {
    #[serde(flatten)]
    run: RunRef,
    #[serde(default)]
    metrics: Vec<Metric>,
    #[serde(default)]
    params: Vec<Pair>,
    #[serde(default)]
    tags: Vec<Pair>,
}

/// POST runs/log-batch. Records several metrics, parameters and tags of a run atomically.
pub async fn batch(Args(call, args): Args<LogBatch>) -> Result<Json<Value>, MlflowError> {
    let (metrics, params, tags) = (args.metrics.len(), args.params.len(), args.tags.len());
    if metrics > MAX_METRICS
        || params > MAX_PARAMS_OR_TAGS
        || tags > MAX_PARAMS_OR_TAGS
        || metrics + params + tags > MAX_BATCH_ITEMS
    {
        return Err(MlflowError::invalid(format!(
            "the batch has {metrics} metrics, {params} parameters and {tags} tags; the limits are \
             {MAX_METRICS} metrics, {MAX_PARAMS_OR_TAGS} parameters, {MAX_PARAMS_OR_TAGS} tags and {MAX_BATCH_ITEMS} in total"
        )));
    }
    log(&call, &args.run, args.metrics, args.params, args.tags).await
}

async fn log(
    call: &Call,
    run: &RunRef,
    metrics: Vec<Metric>,
    params: Vec<Pair>,
    tags: Vec<Pair>,
) -> Result<Json<Value>, MlflowError> {
    let keys = metrics.iter().map(|metric| &metric.key);
    let keys = keys.chain(params.iter().chain(&tags).map(|pair| &pair.key));
    for key in keys {
        check_key(key)?;
    }
    let run = run.id()?;
    let truncate_all = |pairs: &[Pair], max_chars| {
        let pairs = pairs.iter();
        pairs
            .map(|pair| (pair.key.clone(), truncate(pair.value.clone(), max_chars)))
            .collect()
    };
    let batch = || Batch {
        metrics: metrics
            .iter()
            .map(|one| (one.key.clone(), one.point()))
            .collect(),
        params: truncate_all(&params, MAX_PARAM_CHARS),
        tags: truncate_all(&tags, MAX_TAG_CHARS),
    };
    log_authorized(call, run, batch).await?;
    logged_models::record_metrics(call, run, metrics).await?;
    Ok(respond(json!({})))
}

#[derive(Deserialize)]
pub struct LogMetric {
    #[serde(flatten)]
    run: RunRef,
    #[serde(flatten)]
    metric: Metric,
}

/// POST runs/log-metric. Records one value of a run's metric.
pub async fn metric(Args(call, args): Args<LogMetric>) -> Result<Json<Value>, MlflowError> {
    log(&call, &args.run, vec![args.metric], Vec::new(), Vec::new()).await
}

/// A parameter or tag of a run.
#[derive(Deserialize)]
pub struct LogPair {
    #[serde(flatten)]
    run: RunRef,
    #[serde(flatten)]
    pair: Pair,
}

/// POST runs/log-parameter. Records one parameter of a run.
pub async fn param(Args(call, args): Args<LogPair>) -> Result<Json<Value>, MlflowError> {
    log(&call, &args.run, Vec::new(), vec![args.pair], Vec::new()).await
}

/// POST runs/set-tag. Sets a tag on a run.
pub async fn set_tag(Args(call, args): Args<LogPair>) -> Result<Json<Value>, MlflowError> {
    log(&call, &args.run, Vec::new(), Vec::new(), vec![args.pair]).await
}

/// POST runs/delete-tag. Removes a tag from a run.
pub async fn delete_tag(Args(call, args): Args<LogPair>) -> Result<Json<Value>, MlflowError> {
    let run = find_owned(&call, args.run.id()?).await?.run;
    let key = &args.pair.key;
    let remove = call
        .app
        .tracking
        .remove_tag(&run, key)
        .err_into::<MlflowError>();
    call.audited("run.untag", &run, &[("key", key)], remove)
        .await?;
    Ok(respond(json!({})))
}

/// A model that an MLflow 2 client saved in its run's artifacts.
#[derive(Deserialize)]
pub struct LogModel {
    #[serde(flatten)]
    run: RunRef,
    model_json: String,
}

/// Tag that lists the models of a run.
const HISTORY_TAG: &str = "mlflow.log-model.history";

/// POST runs/log-model. Appends a saved model's metadata to the tag that lists the run's models.
pub async fn model(Args(call, args): Args<LogModel>) -> Result<Json<Value>, MlflowError> {
    let run = find_for_logging(&call, args.run.id()?).await?.run;
    let model: Value = serde_json::from_str(&args.model_json)
        .map_err(|error| MlflowError::invalid(format!("model_json is not valid JSON: {error}")))?;
    let stored = call.app.tracking.run(&run).await?;
    let stored = stored.and_then(|run| run.summary.tags.get(HISTORY_TAG).cloned());
    let mut models: Vec<Value> = stored
        .and_then(|stored| serde_json::from_str(&stored).ok())
        .unwrap_or_default();
    models.push(model);
    let tags = vec![(HISTORY_TAG.to_owned(), Value::Array(models).to_string())];
    let batch = Batch {
        tags,
        ..Batch::default()
    };
    call.app.tracking.log_batch(&run, batch).await?;
    Ok(respond(json!({})))
}

/// Data sets and models to record as inputs or outputs of a run.
#[derive(Deserialize)]
pub struct LogInputs {
    #[serde(flatten)]
    run: RunRef,
    #[serde(default)]
    datasets: Vec<Value>,
    #[serde(default)]
    models: Vec<Value>,
}

/// POST runs/log-inputs. Records the data sets and models that a run used.
pub async fn log_inputs(Args(call, args): Args<LogInputs>) -> Result<Json<Value>, MlflowError> {
    let text = |value: &Value| value.as_str().is_some_and(|text| !text.is_empty());
    let is_valid = |one: &Value| text(&one["dataset"]["name"]) && text(&one["dataset"]["digest"]);
    if !args.datasets.iter().all(is_valid) {
        return Err(MlflowError::invalid("a data set needs a name and a digest"));
    }
    let run = find_for_logging(&call, args.run.id()?).await?.run;
    record_lineage(
        &call,
        run,
        vec![(DATASETS, args.datasets), (MODELS, args.models)],
    )
    .await
}

/// POST runs/outputs. Records the models that a run produced.
pub async fn log_outputs(Args(call, args): Args<LogInputs>) -> Result<Json<Value>, MlflowError> {
    let run = find_for_logging(&call, args.run.id()?).await?.run;
    record_lineage(&call, run, vec![(OUTPUTS, args.models)]).await
}
