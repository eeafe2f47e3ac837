//! Data sets that a run has used, and models that it has used and made.

use crate::entities::{answer, without_nothing};
use crate::error::Failure;
use axum::Json;
use coordinator_api::server::{App, Call};
use coordinator_tracking::{Document, Edits, Which};
use serde_json::{Map, Value, json};
use std::collections::{HashMap, HashSet};

/// The search for runs reads it, too.
const KIND: &str = "inputs";
pub(crate) const DATASETS: &str = "datasets";
pub(crate) const MODELS: &str = "models";
pub(crate) const MADE: &str = "made";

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
pub(crate) async fn note(
    call: &Call,
    run: String,
    new: Vec<(&'static str, Vec<Value>)>,
) -> Result<Json<Value>, Failure> {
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
