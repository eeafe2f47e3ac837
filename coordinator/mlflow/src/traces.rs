//! Traces of calls: what MLflow's clients say of each is kept as it is; its spans are a file of the trace.

use crate::entities::{Tags, answer, ms, searched};
use crate::error::Failure;
use crate::files::forget_all;
use crate::locations::Owner;
use crate::request::{Ask, Page, Texts, Time, Whole};
use crate::{experiments, logged_models};
use axum::Json;
use coordinator_api::server::Call;
use coordinator_api::tracking::changes::Resource;
use coordinator_services::credentials::secrets::random_hex;
use coordinator_tracking::search::{Cell, Entity, Field, Grammar, Kind, compare};
use coordinator_tracking::{Document, Edits, TrackingError, Which};
use futures::TryFutureExt as _;
use platform_spec::Role;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

const KIND: &str = "trace";
const PAGE: usize = 100;
const LARGEST_PAGE: usize = 500;
/// Tag by which clients find the file with the spans.
const LOCATION: &str = "mlflow.artifactLocation";
const NAME: &str = "mlflow.traceName";
const RUN: &str = "mlflow.sourceRun";

const GRAMMAR: Grammar = Grammar {
    attributes: &[
        ("status", "state", Kind::Word),
        ("state", "state", Kind::Word),
        ("name", "name", Kind::Text),
        ("trace_id", "id", Kind::Id),
        ("request_id", "id", Kind::Id),
        ("run_id", "run", Kind::Text),
        ("timestamp_ms", "time", Kind::Number),
        ("timestamp", "time", Kind::Number),
        ("request_time", "time", Kind::Number),
        ("execution_time_ms", "duration", Kind::Number),
        ("execution_time", "duration", Kind::Number),
    ],
    has_metrics: false,
    has_params: true,
    has_datasets: false,
    is_strict: true,
};

/// What a client says of a trace.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Info {
    trace_id: String,
    #[serde(default)]
    tags: Tags,
    #[serde(default)]
    trace_metadata: Tags,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    assessments: Vec<Value>,
    /// What is only kept.
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// A trace.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Trace {
    #[serde(skip)]
    scope: String,
    #[serde(flatten)]
    info: Info,
    /// The user who logged it. This and the next field follow `info`, so they replace a client's fields of the same name.
    #[serde(default, rename = "platform_owner")]
    owner: String,
    /// The user who added each assessment, by its id. Others belong to the owner of the trace.
    #[serde(default, rename = "platform_assessors")]
    assessors: BTreeMap<String, String>,
}

impl Trace {
    fn of(document: Document) -> Result<Self, TrackingError> {
        let stored = document.read()?;
        Ok(Self {
            scope: document.scope,
            ..stored
        })
    }

    fn tenant(&self) -> &str {
        self.scope.split_once('/').map_or("", |(_, tenant)| tenant)
    }

    /// Its owner.
    pub fn resource(&self) -> Resource {
        Resource::new(&self.info.trace_id, &self.owner, self.tenant())
    }

    /// The owner of an assessment, if it exists.
    fn assessment(&self, id: &str) -> Option<Resource> {
        let user = self.assessors.get(id).unwrap_or(&self.owner);
        let mut all = self.info.assessments.iter();
        let exists = all.any(|known| known["assessment_id"] == id);
        exists.then(|| Resource::new(format!("{}/{id}", self.info.trace_id), user, self.tenant()))
    }

    /// Carries over what sending a trace again must not change: its owner, and the assessments added since.
    fn inherit(&mut self, stored: Self) {
        let is_added = |one: &Value| {
            let id = one["assessment_id"].as_str();
            id.is_some_and(|id| stored.assessors.contains_key(id))
        };
        self.info.assessments.retain(|one| !is_added(one));
        let added = stored.info.assessments.into_iter().filter(is_added);
        self.info.assessments.extend(added);
        (self.owner, self.assessors) = (stored.owner, stored.assessors);
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.info.other.get(name)?.as_str()
    }

    /// When it began, in milliseconds.
    fn time(&self) -> Option<f64> {
        let time: jiff::Timestamp = self.text("request_time")?.parse().ok()?;
        Some(time.as_millisecond() as f64)
    }
}

impl Entity for Trace {
    fn cell(&self, field: &Field) -> Option<Cell<'_>> {
        let info = &self.info;
        match field {
            Field::Attribute("id") => Some(Cell::text(&info.trace_id)),
            Field::Attribute("state") => self.text("state").map(Cell::text),
            Field::Attribute("name") => info.tags.get(NAME).map(Cell::text),
            Field::Attribute("run") => info.trace_metadata.get(RUN).map(Cell::text),
            Field::Attribute("time") => self.time().map(Cell::Number),
            Field::Attribute("duration") => {
                let seconds = self.text("execution_duration")?.strip_suffix('s')?;
                Some(Cell::Number(seconds.parse::<f64>().ok()? * 1000.0))
            }
            Field::Tag(name) => info.tags.get(name).map(Cell::text),
            Field::Param(name) => info.trace_metadata.get(name).map(Cell::text),
            _ => None,
        }
    }
}

/// A trace that the caller may see.
pub async fn find(call: &Call, id: &str) -> Result<Trace, Failure> {
    let found = call.app.tracking.documents(KIND, Which::One(id)).await?;
    let found = found.into_iter().next().map(Trace::of).transpose()?;
    let is_seen = |trace: &Trace| is_trace_id(id) && call.identity.may_see_named(trace.tenant());
    found
        .filter(is_seen)
        .ok_or_else(|| Failure::unknown("trace", id))
}

/// Files of traces and of logged models are stored by id. A trace with the id of a model would give access to its files.
fn is_trace_id(id: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || letter == '-';
    (1..=100).contains(&id.len())
        && id.chars().all(is_plain)
        && !id.starts_with(logged_models::ID_PREFIX)
}

/// Stores a change that the caller has authorised.
async fn change<T: Send + 'static>(
    call: &Call,
    id: &str,
    change: impl FnOnce(&mut Trace) -> Result<T, TrackingError> + Send + 'static,
) -> Result<T, Failure> {
    let store = |found: Vec<Document>, _| {
        let gone = || TrackingError::Missing("the trace was deleted".to_owned());
        let document = found.into_iter().next().ok_or_else(gone)?;
        let id = document.id.clone();
        let mut trace = Trace::of(document)?;
        let answer = change(&mut trace)?;
        Ok((Edits::default().put(id, &trace.scope, &trace)?, answer))
    };
    Ok(call
        .app
        .tracking
        .change_documents(KIND, Which::One(id), store)
        .await?)
}

/// A trace that has ended.
#[derive(Deserialize)]
pub struct New {
    trace: NewTrace,
}

/// What is said of it. Its spans follow as a file.
#[derive(Deserialize)]
struct NewTrace {
    trace_info: Info,
}

/// POST traces. Sent again it is the same trace.
pub async fn start(Ask(call, new): Ask<New>) -> Result<Json<Value>, Failure> {
    let Call { app, identity } = &call;
    identity.require(Role::Member)?;
    let info = new.trace.trace_info;
    let place = info.other.get("trace_location").unwrap_or(&Value::Null);
    let experiment = place["mlflow_experiment"]["experiment_id"].as_str();
    let experiment = experiment.unwrap_or(experiments::DEFAULT);
    let experiment = experiments::find(app, identity, experiment).await?;
    let mut trace = Trace {
        scope: experiments::scope(&call, &experiment.id),
        info,
        owner: identity.user.to_string(),
        assessors: BTreeMap::new(),
    };
    let id = trace.info.trace_id.clone();
    if !is_trace_id(&id) {
        return Err(Failure::invalid(format!(
            "trace_id {id:?} is not valid; allowed are 1 to 100 letters, digits and -, not starting with m-"
        )));
    }
    let known = find(&call, &id).await.ok();
    if let Some(known) = &known {
        call.authorize_logging(&known.resource()).await?;
    }
    let owner = known.map_or_else(|| trace.owner.clone(), |known| known.owner);
    let location = format!("{}/traces/{id}/artifacts", experiment.location());
    trace.info.tags.insert(LOCATION.to_owned(), location);
    let (document, mut stored) = (id.clone(), trace.clone());
    let put = move |found: Vec<Document>, _| {
        if let Some(known) = found.into_iter().next().map(Trace::of).transpose()? {
            if known.scope != stored.scope || known.owner != owner {
                return Err(TrackingError::Exists(format!(
                    "trace {document} exists already, of another experiment or user"
                )));
            }
            stored.inherit(known);
        }
        Ok((Edits::default().put(&document, &stored.scope, &stored)?, ()))
    };
    app.tracking
        .change_documents(KIND, Which::One(&id), put)
        .await?;
    Ok(answer(json!({ "trace": { "trace_info": trace.info } })))
}

/// A trace by its id.
#[derive(Deserialize)]
pub struct ById {
    trace_id: String,
}

/// GET traces/ID.
pub async fn show(Ask(call, wanted): Ask<ById>) -> Result<Json<Value>, Failure> {
    let trace = find(&call, &wanted.trace_id).await?;
    Ok(answer(json!({ "trace": { "trace_info": trace.info } })))
}

/// Traces by their ids.
#[derive(Deserialize)]
pub struct ByIds {
    trace_ids: Texts,
}

/// POST traces/batchGetInfos.
pub async fn several(Ask(call, wanted): Ask<ByIds>) -> Result<Json<Value>, Failure> {
    let mut found = Vec::new();
    for id in &wanted.trace_ids.0 {
        if let Ok(trace) = find(&call, id).await {
            found.push(trace.info);
        }
    }
    Ok(answer(json!({ "trace_infos": found })))
}

/// A search for traces.
#[derive(Deserialize)]
pub struct Search {
    #[serde(default)]
    locations: Vec<Value>,
    filter: Option<String>,
    #[serde(default)]
    order_by: Texts,
    #[serde(flatten)]
    page: Page,
}

/// POST traces/search. The newest first, where no order is asked for.
pub async fn search(Ask(call, search): Ask<Search>) -> Result<Json<Value>, Failure> {
    let (filter, order) = searched(search.filter.as_deref(), &search.order_by.0, &GRAMMAR)?;
    let mut found = Vec::new();
    let mut scopes = BTreeSet::new();
    for location in &search.locations {
        let experiment = location["mlflow_experiment"]["experiment_id"].as_str();
        let scope = experiments::scope(&call, experiment.unwrap_or_default());
        if !scopes.insert(scope.clone()) {
            continue;
        }
        let traces = call.app.tracking.documents(KIND, Which::Of(&scope)).await?;
        for trace in traces {
            found.push(Trace::of(trace)?);
        }
    }
    found.retain(|trace| filter.holds(trace));
    found.reverse();
    found.sort_by(|one, other| compare(&order, one, other));
    let (page, next) = search.page.cut(found, PAGE, LARGEST_PAGE)?;
    let page: Vec<_> = page.into_iter().map(|trace| trace.info).collect();
    Ok(answer(json!({ "traces": page, "next_page_token": next })))
}

/// Traces to delete: these, or the oldest ones.
#[derive(Deserialize)]
pub struct Old {
    experiment_id: String,
    max_timestamp_millis: Option<Time>,
    max_traces: Option<Whole>,
    #[serde(default)]
    request_ids: Texts,
}

/// POST traces/delete-traces.
pub async fn delete(Ask(call, old): Ask<Old>) -> Result<Json<Value>, Failure> {
    call.identity.require(Role::Member)?;
    let until = old.max_timestamp_millis.map(|time| ms(time.us) as f64);
    if until.is_none() && old.request_ids.0.is_empty() {
        return Err(Failure::invalid(
            "either request_ids or max_timestamp_millis is needed",
        ));
    }
    let most = old
        .max_traces
        .map_or(usize::MAX, |Whole(most)| most.max(0) as usize);
    let scope = experiments::scope(&call, &old.experiment_id);
    let tracking = &call.app.tracking;
    let mut removed = Vec::new();
    for trace in tracking.documents(KIND, Which::Of(&scope)).await? {
        let trace = Trace::of(trace)?;
        let (id, time) = (&trace.info.trace_id, trace.time().unwrap_or_default());
        let is_meant = old.request_ids.0.contains(id) || until.is_some_and(|until| time <= until);
        if is_meant && is_trace_id(id) && removed.len() < most {
            call.require_owner(&trace.resource())?;
            removed.push(trace.info.trace_id);
        }
    }
    if !removed.is_empty() {
        let edits = removed.iter().fold(Edits::default(), Edits::remove);
        let remove = tracking.change_documents(KIND, Which::Of(&scope), |_, _| Ok((edits, ())));
        let (count, ids) = (removed.len().to_string(), removed.join(" "));
        let subject = experiments::subject(&old.experiment_id);
        call.audited(
            "trace.delete",
            &subject,
            &[("count", &count), ("traces", &ids)],
            remove.err_into::<Failure>(),
        )
        .await?;
    }
    for id in &removed {
        forget_all(&call.app, &Owner::Trace(id.clone())).await?;
    }
    Ok(Json(json!({ "traces_deleted": removed.len() })))
}

/// A tag of a trace.
#[derive(Deserialize)]
pub struct Tag {
    trace_id: String,
    key: String,
    #[serde(default)]
    value: String,
}

/// PATCH traces/ID/tags.
pub async fn set_tag(Ask(call, new): Ask<Tag>) -> Result<Json<Value>, Failure> {
    call.authorize_logging(&find(&call, &new.trace_id).await?.resource())
        .await?;
    change(&call, &new.trace_id, |trace| {
        trace.info.tags.insert(new.key, new.value);
        Ok(())
    })
    .await?;
    Ok(answer(json!({})))
}

/// DELETE traces/ID/tags.
pub async fn delete_tag(Ask(call, old): Ask<Tag>) -> Result<Json<Value>, Failure> {
    call.require_owner(&find(&call, &old.trace_id).await?.resource())?;
    let key = old.key.clone();
    let remove = change(&call, &old.trace_id, move |trace| {
        let missing = || TrackingError::Missing(format!("the trace has no tag {key:?}"));
        trace.info.tags.remove(&key).map(drop).ok_or_else(missing)
    });
    call.audited("trace.untag", &old.trace_id, &[("key", &old.key)], remove)
        .await?;
    Ok(answer(json!({})))
}

/// What somebody thinks of a trace, or expects of it.
#[derive(Deserialize)]
pub struct Assess {
    trace_id: String,
    #[serde(default)]
    assessment_id: String,
    #[serde(default)]
    assessment: Map<String, Value>,
}

/// Rejects a caller who may not change an assessment, and returns its name for the audit log.
async fn require_assessor(call: &Call, wanted: &Assess) -> Result<String, Failure> {
    let found = find(call, &wanted.trace_id)
        .await?
        .assessment(&wanted.assessment_id);
    let found = found.ok_or_else(|| no_assessment(&wanted.assessment_id))?;
    call.require_owner(&found)?;
    Ok(found.name)
}

/// POST traces/ID/assessments. Members review each other's traces.
pub async fn assess(Ask(call, new): Ask<Assess>) -> Result<Json<Value>, Failure> {
    call.identity.require(Role::Member)?;
    let mut one = new.assessment;
    let now = jiff::Timestamp::now().to_string();
    one.insert("trace_id".to_owned(), new.trace_id.clone().into());
    if one
        .get("assessment_id")
        .and_then(Value::as_str)
        .is_none_or(str::is_empty)
    {
        one.insert(
            "assessment_id".to_owned(),
            format!("a-{}", random_hex::<16>()?).into(),
        );
    }
    for time in ["create_time", "last_update_time"] {
        one.entry(time).or_insert_with(|| now.clone().into());
    }
    let id = one["assessment_id"].as_str().unwrap_or_default().to_owned();
    let user = match find(&call, &new.trace_id).await?.assessment(&id) {
        Some(known) => {
            call.authorize_logging(&known).await?;
            known.user
        }
        None => call.identity.user.to_string(),
    };
    let kept = change(&call, &new.trace_id, |trace| {
        trace.assessors.insert(id, user);
        let one = Value::Object(one);
        let all = &mut trace.info.assessments;
        // Sent again it is the same.
        all.retain(|known| known["assessment_id"] != one["assessment_id"]);
        all.push(one.clone());
        Ok(one)
    });
    Ok(answer(json!({ "assessment": kept.await? })))
}

/// PATCH traces/ID/assessments/ID.
pub async fn change_assessment(Ask(call, new): Ask<Assess>) -> Result<Json<Value>, Failure> {
    let subject = require_assessor(&call, &new).await?;
    let kept = change(&call, &new.trace_id, move |trace| {
        let mut all = trace.info.assessments.iter_mut();
        let known = all.find(|known| known["assessment_id"] == new.assessment_id.as_str());
        let Some(Value::Object(known)) = known else {
            return Err(no_assessment(&new.assessment_id));
        };
        known.extend(new.assessment);
        // The id decides who owns it.
        known.insert("assessment_id".to_owned(), new.assessment_id.into());
        known.insert(
            "last_update_time".to_owned(),
            jiff::Timestamp::now().to_string().into(),
        );
        Ok(Value::Object(known.clone()))
    });
    let kept = call.audited("assessment.change", &subject, &[], kept);
    Ok(answer(json!({ "assessment": kept.await? })))
}

fn no_assessment(id: &str) -> TrackingError {
    TrackingError::Missing(format!("the trace has no assessment {id:?}"))
}

/// DELETE traces/ID/assessments/ID.
pub async fn delete_assessment(Ask(call, old): Ask<Assess>) -> Result<Json<Value>, Failure> {
    let subject = require_assessor(&call, &old).await?;
    let remove = change(&call, &old.trace_id, move |trace| {
        trace.assessors.remove(&old.assessment_id);
        let all = &mut trace.info.assessments;
        let before = all.len();
        all.retain(|known| known["assessment_id"] != old.assessment_id.as_str());
        match all.len() < before {
            true => Ok(()),
            false => Err(no_assessment(&old.assessment_id)),
        }
    });
    call.audited("assessment.delete", &subject, &[], remove)
        .await?;
    Ok(answer(json!({})))
}
