//! Metrics, parameters and tags that MLflow's clients log. A call is stored whole or not at all, and may be repeated.

use crate::entities::{LONGEST_PARAM, LONGEST_TAG, answer, check_key, cut};
use crate::error::Failure;
use crate::inputs::{DATASETS, MADE, MODELS, note};
use crate::logged_models;
use crate::metric::Metric;
use crate::request::{Ask, Pair};
use crate::runs::{ById, find_for_logging, find_own, log_in_own};
use axum::Json;
use coordinator_api::server::Call;
use coordinator_tracking::Batch;
use futures::TryFutureExt as _;
use serde::Deserialize;
use serde_json::{Value, json};

const MOST_METRICS: usize = 1_000;
const MOST_OTHERS: usize = 100;
const MOST_IN_ALL: usize = 1_000;

/// What a client logs in one call.
#[derive(Deserialize)]
pub struct LogBatch {
    #[serde(flatten)]
    run: ById,
    #[serde(default)]
    metrics: Vec<Metric>,
    #[serde(default)]
    params: Vec<Pair>,
    #[serde(default)]
    tags: Vec<Pair>,
}

/// POST runs/log-batch.
pub async fn batch(Ask(call, new): Ask<LogBatch>) -> Result<Json<Value>, Failure> {
    let (metrics, params, tags) = (new.metrics.len(), new.params.len(), new.tags.len());
    if metrics > MOST_METRICS
        || params > MOST_OTHERS
        || tags > MOST_OTHERS
        || metrics + params + tags > MOST_IN_ALL
    {
        return Err(Failure::invalid(format!(
            "the call has {metrics} metrics, {params} parameters and {tags} tags; allowed are {MOST_METRICS} metrics, \
             {MOST_OTHERS} parameters and {MOST_OTHERS} tags, and {MOST_IN_ALL} in all"
        )));
    }
    log(&call, &new.run, new.metrics, new.params, new.tags).await
}

async fn log(
    call: &Call,
    run: &ById,
    metrics: Vec<Metric>,
    params: Vec<Pair>,
    tags: Vec<Pair>,
) -> Result<Json<Value>, Failure> {
    let keys = metrics.iter().map(|metric| &metric.key);
    let keys = keys.chain(params.iter().chain(&tags).map(|pair| &pair.key));
    for key in keys {
        check_key(key)?;
    }
    let run = run.id()?;
    let cut = |pairs: &[Pair], longest| {
        let pairs = pairs.iter();
        pairs
            .map(|pair| (pair.key.clone(), cut(pair.value.clone(), longest)))
            .collect()
    };
    let batch = || Batch {
        metrics: metrics
            .iter()
            .map(|one| (one.key.clone(), one.point()))
            .collect(),
        params: cut(&params, LONGEST_PARAM),
        tags: cut(&tags, LONGEST_TAG),
    };
    log_in_own(call, run, batch).await?;
    logged_models::measure(call, run, metrics).await?;
    Ok(answer(json!({})))
}

/// A metric of a run.
#[derive(Deserialize)]
pub struct LogMetric {
    #[serde(flatten)]
    run: ById,
    #[serde(flatten)]
    metric: Metric,
}

/// POST runs/log-metric.
pub async fn metric(Ask(call, new): Ask<LogMetric>) -> Result<Json<Value>, Failure> {
    log(&call, &new.run, vec![new.metric], Vec::new(), Vec::new()).await
}

/// A parameter or tag of a run.
#[derive(Deserialize)]
pub struct LogPair {
    #[serde(flatten)]
    run: ById,
    #[serde(flatten)]
    pair: Pair,
}

/// POST runs/log-parameter.
pub async fn param(Ask(call, new): Ask<LogPair>) -> Result<Json<Value>, Failure> {
    log(&call, &new.run, Vec::new(), vec![new.pair], Vec::new()).await
}

/// POST runs/set-tag.
pub async fn set_tag(Ask(call, new): Ask<LogPair>) -> Result<Json<Value>, Failure> {
    log(&call, &new.run, Vec::new(), Vec::new(), vec![new.pair]).await
}

/// POST runs/delete-tag.
pub async fn delete_tag(Ask(call, old): Ask<LogPair>) -> Result<Json<Value>, Failure> {
    let run = find_own(&call, old.run.id()?).await?.run;
    let key = &old.pair.key;
    let remove = call
        .app
        .tracking
        .remove_tag(&run, key)
        .err_into::<Failure>();
    call.audited("run.untag", &run, &[("key", key)], remove)
        .await?;
    Ok(answer(json!({})))
}

/// A model that a client of MLflow 2 has saved among the files of its run.
#[derive(Deserialize)]
pub struct LogModel {
    #[serde(flatten)]
    run: ById,
    model_json: String,
}

/// Tag that lists the models of a run.
const HISTORY: &str = "mlflow.log-model.history";

/// POST runs/log-model.
pub async fn model(Ask(call, new): Ask<LogModel>) -> Result<Json<Value>, Failure> {
    let run = find_for_logging(&call, new.run.id()?).await?.run;
    let model: Value = serde_json::from_str(&new.model_json)
        .map_err(|error| Failure::invalid(format!("model_json is no JSON: {error}")))?;
    let known = call.app.tracking.run(&run).await?;
    let known = known.and_then(|run| run.summary.tags.get(HISTORY).cloned());
    let mut models: Vec<Value> = known
        .and_then(|known| serde_json::from_str(&known).ok())
        .unwrap_or_default();
    models.push(model);
    let tags = vec![(HISTORY.to_owned(), Value::Array(models).to_string())];
    let batch = Batch {
        tags,
        ..Batch::default()
    };
    call.app.tracking.log_batch(&run, batch).await?;
    Ok(answer(json!({})))
}

/// What a run has used.
#[derive(Deserialize)]
pub struct Inputs {
    #[serde(flatten)]
    run: ById,
    #[serde(default)]
    datasets: Vec<Value>,
    #[serde(default)]
    models: Vec<Value>,
}

/// POST runs/log-inputs.
pub async fn log_inputs(Ask(call, new): Ask<Inputs>) -> Result<Json<Value>, Failure> {
    let text = |value: &Value| value.as_str().is_some_and(|text| !text.is_empty());
    let is_whole = |one: &Value| text(&one["dataset"]["name"]) && text(&one["dataset"]["digest"]);
    if !new.datasets.iter().all(is_whole) {
        return Err(Failure::invalid("a data set needs a name and a digest"));
    }
    let run = find_for_logging(&call, new.run.id()?).await?.run;
    note(
        &call,
        run,
        vec![(DATASETS, new.datasets), (MODELS, new.models)],
    )
    .await
}

/// POST runs/outputs.
pub async fn log_outputs(Ask(call, new): Ask<Inputs>) -> Result<Json<Value>, Failure> {
    let run = find_for_logging(&call, new.run.id()?).await?.run;
    note(&call, run, vec![(MADE, new.models)]).await
}
