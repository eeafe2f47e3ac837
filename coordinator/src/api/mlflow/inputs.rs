//! Data sets that a run has used, and models that it has used and made.

use super::ask::Ask;
use super::entities::{answer, without_nothing};
use super::error::Failure;
use super::runs::{ById, find_for_logging};
use crate::api::App;
use crate::api::auth::Call;
use axum::Json;
use coordinator_tracking::{Document, Edits, Which};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::{HashMap, HashSet};

/// The search for runs reads it, too.
const KIND: &str = "inputs";
const DATASETS: &str = "datasets";
const MODELS: &str = "models";
const MADE: &str = "made";

/// What was noted of runs, by their id.
pub async fn of_runs(app: &App, runs: &[&str]) -> Result<HashMap<String, Value>, Failure> {
    let found = app.tracking.documents(KIND, Which::Each(runs)).await?;
    Ok(found.into_iter().map(|one| (one.id, one.body)).collect())
}

/// Data sets and models that a run has used.
pub fn inputs(noted: &Value) -> Value {
    without_nothing(json!({ "dataset_inputs": noted[DATASETS], "model_inputs": noted[MODELS] }))
}

/// Models that it has made.
pub fn outputs(noted: &Value) -> Value {
    without_nothing(json!({ "model_outputs": noted[MADE] }))
}

/// Adds to lists what is not in them yet, by what makes it the same thing.
async fn note(
    call: &Call,
    run: &ById,
    new: Vec<(&'static str, Vec<Value>)>,
) -> Result<Json<Value>, Failure> {
    let run = find_for_logging(call, run.id()?).await?.run;
    let id = run.clone();
    let add = move |found: Vec<Document>, _| {
        let stored = found.into_iter().next().map(|one| one.body);
        let mut lists = match stored {
            Some(Value::Object(lists)) => lists,
            _ => Map::new(),
        };
        for (name, new) in new {
            let list = lists.entry(name).or_insert_with(|| json!([]));
            let Value::Array(list) = list else { continue };
            let mut known: HashSet<String> = list.iter().map(identity).collect();
            list.extend(new.into_iter().filter(|one| known.insert(identity(one))));
        }
        Ok((Edits::default().put(&id, "", &lists)?, ()))
    };
    call.app
        .tracking
        .change_documents(KIND, Which::One(&run), add)
        .await?;
    Ok(answer(json!({})))
}

fn identity(input: &Value) -> String {
    let dataset = &input["dataset"];
    json!([dataset["name"], dataset["digest"], input["model_id"]]).to_string()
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
    note(
        &call,
        &new.run,
        vec![(DATASETS, new.datasets), (MODELS, new.models)],
    )
    .await
}

/// POST runs/outputs.
pub async fn log_outputs(Ask(call, new): Ask<Inputs>) -> Result<Json<Value>, Failure> {
    note(&call, &new.run, vec![(MADE, new.models)]).await
}
