//! MLflow trace endpoints. Trace metadata is stored verbatim, and the spans are stored as an artifact.

use crate::entities::{Tags, ms, parse_search, respond};
use crate::error::MlflowError;
use crate::files::remove_all_files;
use crate::locations::Owner;
use crate::request::{Args, Int64, Page, StringList, Time};
use crate::{experiments, logged_models};
use axum::Json;
use coordinator_api::server::Call;
use coordinator_api::tracking::changes::Resource;
use coordinator_services::credentials::secrets::random_hex;
use coordinator_tracking::search::{Entity, Field, FieldType, FieldValue, Grammar, compare};
use coordinator_tracking::{Document, Edits, Selector, TrackingError};
use futures::TryFutureExt as _;
use platform_spec::Role;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

const KIND: &str = "trace";
const PAGE_SIZE: usize = 100;
const MAX_PAGE_SIZE: usize = 500;
/// The tag that points clients to the artifact with the spans.
const LOCATION_TAG: &str = "mlflow.artifactLocation";
const NAME_TAG: &str = "mlflow.traceName";
const RUN_KEY: &str = "mlflow.sourceRun";

const GRAMMAR: Grammar = Grammar {
    attributes: &[
        ("status", "state", FieldType::Keyword),
        ("state", "state", FieldType::Keyword),
        ("name", "name", FieldType::Text),
        ("trace_id", "id", FieldType::Id),
        ("request_id", "id", FieldType::Id),
        ("run_id", "run", FieldType::Text),
        ("timestamp_ms", "time", FieldType::Number),
        ("timestamp", "time", FieldType::Number),
        ("request_time", "time", FieldType::Number),
        ("execution_time_ms", "duration", FieldType::Number),
        ("execution_time", "duration", FieldType::Number),
    ],
    has_metrics: false,
    has_params: true,
    has_datasets: false,
    is_strict: true,
};

/// Trace metadata sent by the client.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct TraceInfo {
    trace_id: String,
    #[serde(default)]
    tags: Tags,
    #[serde(default)]
    trace_metadata: Tags,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    assessments: Vec<Value>,
    /// Remaining fields, stored verbatim.
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// A stored trace with its ownership information.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Trace {
    #[serde(skip)]
    scope: String,
    #[serde(flatten)]
    info: TraceInfo,
    /// The user who logged the trace. Keep `owner` and `assessors` declared after `info`, so that they override any
    /// client-supplied fields with the same names.
    #[serde(default, rename = "platform_owner")]
    owner: String,
    /// The user who added each assessment, by assessment id. Unlisted assessments belong to the trace's owner.
    #[serde(default, rename = "platform_assessors")]
    assessors: BTreeMap<String, String>,
}

impl Trace {
    fn from_document(document: Document) -> Result<Self, TrackingError> {
        let stored = document.read()?;
        Ok(Self {
            scope: document.scope,
            ..stored
        })
    }

    fn tenant(&self) -> &str {
        self.scope.split_once('/').map_or("", |(_, tenant)| tenant)
    }

    /// Returns the owner and tenant, for authorisation checks.
    pub fn resource(&self) -> Resource {
        Resource::new(&self.info.trace_id, &self.owner, self.tenant())
    }

    /// Returns the owner and tenant of an assessment (feedback on the trace), or `None` if the id is unknown.
    fn assessment(&self, id: &str) -> Option<Resource> {
        let user = self.assessors.get(id).unwrap_or(&self.owner);
        let mut all = self.info.assessments.iter();
        let exists = all.any(|existing| existing["assessment_id"] == id);
        exists.then(|| Resource::new(format!("{}/{id}", self.info.trace_id), user, self.tenant()))
    }

    /// Preserves the owner and any later assessments when a trace is sent again.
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

    /// Returns the start time in milliseconds since the Unix epoch.
    fn time(&self) -> Option<f64> {
        let time: jiff::Timestamp = self.text("request_time")?.parse().ok()?;
        Some(time.as_millisecond() as f64)
    }
}

impl Entity for Trace {
    fn field_value(&self, field: &Field) -> Option<FieldValue<'_>> {
        let info = &self.info;
        match field {
            Field::Attribute("id") => Some(FieldValue::text(&info.trace_id)),
            Field::Attribute("state") => self.text("state").map(FieldValue::text),
            Field::Attribute("name") => info.tags.get(NAME_TAG).map(FieldValue::text),
            Field::Attribute("run") => info.trace_metadata.get(RUN_KEY).map(FieldValue::text),
            Field::Attribute("time") => self.time().map(FieldValue::Number),
            Field::Attribute("duration") => {
                let seconds = self.text("execution_duration")?.strip_suffix('s')?;
                Some(FieldValue::Number(seconds.parse::<f64>().ok()? * 1000.0))
            }
            Field::Tag(name) => info.tags.get(name).map(FieldValue::text),
            Field::Param(name) => info.trace_metadata.get(name).map(FieldValue::text),
            _ => None,
        }
    }
}

/// Looks up a trace, checking read access.
pub async fn find(call: &Call, id: &str) -> Result<Trace, MlflowError> {
    let found = call.app.tracking.documents(KIND, Selector::Id(id)).await?;
    let found = found
        .into_iter()
        .next()
        .map(Trace::from_document)
        .transpose()?;
    let is_visible = |trace: &Trace| is_trace_id(id) && call.identity.may_see_named(trace.tenant());
    found
        .filter(is_visible)
        .ok_or_else(|| MlflowError::unknown("trace", id))
}

/// Validates a trace id. It must not look like a logged model's id, which would give access to that model's files.
fn is_trace_id(id: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || letter == '-';
    (1..=100).contains(&id.len())
        && id.chars().all(is_plain)
        && !id.starts_with(logged_models::ID_PREFIX)
}

/// Updates a trace. The caller must check authorisation first.
async fn change<T: Send + 'static>(
    call: &Call,
    id: &str,
    change: impl FnOnce(&mut Trace) -> Result<T, TrackingError> + Send + 'static,
) -> Result<T, MlflowError> {
    let store = |found: Vec<Document>, _| {
        let deleted = || TrackingError::NotFound("the trace was deleted".to_owned());
        let document = found.into_iter().next().ok_or_else(deleted)?;
        let id = document.id.clone();
        let mut trace = Trace::from_document(document)?;
        let result = change(&mut trace)?;
        Ok((Edits::default().put(id, &trace.scope, &trace)?, result))
    };
    Ok(call
        .app
        .tracking
        .update_documents(KIND, Selector::Id(id), store)
        .await?)
}

#[derive(Deserialize)]
pub struct StartTrace {
    trace: NewTrace,
}

#[derive(Deserialize)]
struct NewTrace {
    trace_info: TraceInfo,
}

/// POST traces. Stores a trace's metadata. Resending a trace updates it in place.
pub async fn start(Args(call, args): Args<StartTrace>) -> Result<Json<Value>, MlflowError> {
    let Call { app, identity } = &call;
    identity.require(Role::Member)?;
    let info = args.trace.trace_info;
    let trace_location = info.other.get("trace_location").unwrap_or(&Value::Null);
    let experiment = trace_location["mlflow_experiment"]["experiment_id"].as_str();
    let experiment = experiment.unwrap_or(experiments::DEFAULT_ID);
    let experiment = experiments::find(app, identity, experiment).await?;
    let mut trace = Trace {
        scope: experiments::scope(&call, &experiment.id),
        info,
        owner: identity.user.to_string(),
        assessors: BTreeMap::new(),
    };
    let id = trace.info.trace_id.clone();
    if !is_trace_id(&id) {
        return Err(MlflowError::invalid(format!(
            "invalid trace_id {id:?}: expected 1 to 100 letters, digits or -, not starting with m-"
        )));
    }
    let existing = find(&call, &id).await.ok();
    if let Some(existing) = &existing {
        call.authorize_logging(&existing.resource()).await?;
    }
    let owner = existing.map_or_else(|| trace.owner.clone(), |existing| existing.owner);
    let location = format!("{}/traces/{id}/artifacts", experiment.location());
    trace.info.tags.insert(LOCATION_TAG.to_owned(), location);
    let (document, mut stored) = (id.clone(), trace.clone());
    let put = move |found: Vec<Document>, _| {
        if let Some(existing) = found
            .into_iter()
            .next()
            .map(Trace::from_document)
            .transpose()?
        {
            if existing.scope != stored.scope || existing.owner != owner {
                return Err(TrackingError::Exists(format!(
                    "trace {document} already exists and belongs to another experiment or user"
                )));
            }
            stored.inherit(existing);
        }
        Ok((Edits::default().put(&document, &stored.scope, &stored)?, ()))
    };
    app.tracking
        .update_documents(KIND, Selector::Id(&id), put)
        .await?;
    Ok(respond(json!({ "trace": { "trace_info": trace.info } })))
}

#[derive(Deserialize)]
pub struct TraceId {
    trace_id: String,
}

/// GET traces/ID. Returns a trace's metadata.
pub async fn show(Args(call, args): Args<TraceId>) -> Result<Json<Value>, MlflowError> {
    let trace = find(&call, &args.trace_id).await?;
    Ok(respond(json!({ "trace": { "trace_info": trace.info } })))
}

/// Arguments of `traces/batchGetInfos`.
#[derive(Deserialize)]
pub struct TraceIds {
    trace_ids: StringList,
}

/// POST traces/batchGetInfos. Returns the metadata of several traces, skipping ids that are not found.
pub async fn batch_get(Args(call, args): Args<TraceIds>) -> Result<Json<Value>, MlflowError> {
    let mut found = Vec::new();
    for id in &args.trace_ids.0 {
        match find(&call, id).await {
            Ok(trace) => found.push(trace.info),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(respond(json!({ "trace_infos": found })))
}

/// Arguments of `traces/search`.
#[derive(Deserialize)]
pub struct Search {
    #[serde(default)]
    locations: Vec<Value>,
    filter: Option<String>,
    #[serde(default)]
    order_by: StringList,
    #[serde(flatten)]
    page: Page,
}

/// POST traces/search. Returns the traces that match a filter, newest first by default.
pub async fn search(Args(call, search): Args<Search>) -> Result<Json<Value>, MlflowError> {
    let (filter, order) = parse_search(search.filter.as_deref(), &search.order_by.0, &GRAMMAR)?;
    let mut found = Vec::new();
    let mut scopes = BTreeSet::new();
    for location in &search.locations {
        let experiment = location["mlflow_experiment"]["experiment_id"].as_str();
        let scope = experiments::scope(&call, experiment.unwrap_or_default());
        if !scopes.insert(scope.clone()) {
            continue;
        }
        let traces = call
            .app
            .tracking
            .documents(KIND, Selector::Scope(&scope))
            .await?;
        for trace in traces {
            found.push(Trace::from_document(trace)?);
        }
    }
    found.retain(|trace| filter.matches(trace));
    found.reverse();
    found.sort_by(|one, other| compare(&order, one, other));
    let (page, next) = search.page.paginate(found, PAGE_SIZE, MAX_PAGE_SIZE)?;
    let page: Vec<_> = page.into_iter().map(|trace| trace.info).collect();
    Ok(respond(json!({ "traces": page, "next_page_token": next })))
}

/// Selects the traces to delete, by id or by age.
#[derive(Deserialize)]
pub struct DeleteTraces {
    experiment_id: String,
    max_timestamp_millis: Option<Time>,
    max_traces: Option<Int64>,
    #[serde(default)]
    request_ids: StringList,
}

/// POST traces/delete-traces. Deletes traces of an experiment, selected by id or by age.
pub async fn delete(Args(call, args): Args<DeleteTraces>) -> Result<Json<Value>, MlflowError> {
    call.identity.require(Role::Member)?;
    let until = args.max_timestamp_millis.map(|time| ms(time.us) as f64);
    if until.is_none() && args.request_ids.0.is_empty() {
        return Err(MlflowError::invalid(
            "either request_ids or max_timestamp_millis is required",
        ));
    }
    let limit = args
        .max_traces
        .map_or(usize::MAX, |Int64(limit)| limit.max(0) as usize);
    let scope = experiments::scope(&call, &args.experiment_id);
    let tracking = &call.app.tracking;
    let mut removed = Vec::new();
    for trace in tracking.documents(KIND, Selector::Scope(&scope)).await? {
        let trace = Trace::from_document(trace)?;
        let (id, time) = (&trace.info.trace_id, trace.time().unwrap_or_default());
        let is_selected =
            args.request_ids.0.contains(id) || until.is_some_and(|until| time <= until);
        if is_selected && is_trace_id(id) && removed.len() < limit {
            call.require_owner(&trace.resource())?;
            removed.push(trace.info.trace_id);
        }
    }
    if !removed.is_empty() {
        let edits = removed.iter().fold(Edits::default(), Edits::remove);
        let remove =
            tracking.update_documents(KIND, Selector::Scope(&scope), |_, _| Ok((edits, ())));
        let (count, ids) = (removed.len().to_string(), removed.join(" "));
        let subject = experiments::subject(&args.experiment_id);
        call.audited(
            "trace.delete",
            &subject,
            &[("count", &count), ("traces", &ids)],
            remove.err_into::<MlflowError>(),
        )
        .await?;
    }
    for id in &removed {
        remove_all_files(&call.app, &Owner::Trace(id.clone())).await?;
    }
    Ok(Json(json!({ "traces_deleted": removed.len() })))
}

/// A trace tag to set or delete.
#[derive(Deserialize)]
pub struct Tag {
    trace_id: String,
    key: String,
    #[serde(default)]
    value: String,
}

/// PATCH traces/ID/tags. Sets a tag on a trace.
pub async fn set_tag(Args(call, args): Args<Tag>) -> Result<Json<Value>, MlflowError> {
    call.authorize_logging(&find(&call, &args.trace_id).await?.resource())
        .await?;
    change(&call, &args.trace_id, |trace| {
        trace.info.tags.insert(args.key, args.value);
        Ok(())
    })
    .await?;
    Ok(respond(json!({})))
}

/// DELETE traces/ID/tags. Removes a tag from a trace.
pub async fn delete_tag(Args(call, args): Args<Tag>) -> Result<Json<Value>, MlflowError> {
    call.require_owner(&find(&call, &args.trace_id).await?.resource())?;
    let key = args.key.clone();
    let remove = change(&call, &args.trace_id, move |trace| {
        let missing = || TrackingError::NotFound(format!("the trace has no tag {key:?}"));
        trace.info.tags.remove(&key).map(drop).ok_or_else(missing)
    });
    call.audited("trace.untag", &args.trace_id, &[("key", &args.key)], remove)
        .await?;
    Ok(respond(json!({})))
}

/// Feedback on a trace, or its expected result.
#[derive(Deserialize)]
pub struct Assessment {
    trace_id: String,
    #[serde(default)]
    assessment_id: String,
    #[serde(default)]
    assessment: Map<String, Value>,
}

/// Checks that the caller may change an assessment, and returns the assessment's name for the audit log.
async fn require_assessor(call: &Call, args: &Assessment) -> Result<String, MlflowError> {
    let found = find(call, &args.trace_id)
        .await?
        .assessment(&args.assessment_id);
    let found = found.ok_or_else(|| no_assessment(&args.assessment_id))?;
    call.require_owner(&found)?;
    Ok(found.name)
}

/// POST traces/ID/assessments. Adds feedback or an expected result. Any member may, to review others' traces.
pub async fn assess(Args(call, args): Args<Assessment>) -> Result<Json<Value>, MlflowError> {
    call.identity.require(Role::Member)?;
    let mut one = args.assessment;
    let now = jiff::Timestamp::now().to_string();
    one.insert("trace_id".to_owned(), args.trace_id.clone().into());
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
    let user = match find(&call, &args.trace_id).await?.assessment(&id) {
        Some(existing) => {
            call.authorize_logging(&existing).await?;
            existing.user
        }
        None => call.identity.user.to_string(),
    };
    let saved = change(&call, &args.trace_id, |trace| {
        trace.assessors.insert(id, user);
        let one = Value::Object(one);
        let all = &mut trace.info.assessments;
        // Replace an assessment with the same id, so that retries are idempotent.
        all.retain(|existing| existing["assessment_id"] != one["assessment_id"]);
        all.push(one.clone());
        Ok(one)
    });
    Ok(respond(json!({ "assessment": saved.await? })))
}

/// PATCH traces/ID/assessments/ID. Updates an assessment: feedback on a trace, or its expected result.
pub async fn change_assessment(
    Args(call, args): Args<Assessment>,
) -> Result<Json<Value>, MlflowError> {
    let subject = require_assessor(&call, &args).await?;
    let saved = change(&call, &args.trace_id, move |trace| {
        let mut all = trace.info.assessments.iter_mut();
        let existing =
            all.find(|existing| existing["assessment_id"] == args.assessment_id.as_str());
        let Some(Value::Object(existing)) = existing else {
            return Err(no_assessment(&args.assessment_id));
        };
        existing.extend(args.assessment);
        // Restore the id in case the client changed it, because the id determines ownership.
        existing.insert("assessment_id".to_owned(), args.assessment_id.into());
        existing.insert(
            "last_update_time".to_owned(),
            jiff::Timestamp::now().to_string().into(),
        );
        Ok(Value::Object(existing.clone()))
    });
    let saved = call.audited("assessment.change", &subject, &[], saved);
    Ok(respond(json!({ "assessment": saved.await? })))
}

fn no_assessment(id: &str) -> TrackingError {
    TrackingError::NotFound(format!("the trace has no assessment {id:?}"))
}

/// DELETE traces/ID/assessments/ID. Removes an assessment: feedback on a trace, or its expected result.
pub async fn delete_assessment(
    Args(call, args): Args<Assessment>,
) -> Result<Json<Value>, MlflowError> {
    let subject = require_assessor(&call, &args).await?;
    let remove = change(&call, &args.trace_id, move |trace| {
        trace.assessors.remove(&args.assessment_id);
        let all = &mut trace.info.assessments;
        let before = all.len();
        all.retain(|existing| existing["assessment_id"] != args.assessment_id.as_str());
        match all.len() < before {
            true => Ok(()),
            false => Err(no_assessment(&args.assessment_id)),
        }
    });
    call.audited("assessment.delete", &subject, &[], remove)
        .await?;
    Ok(respond(json!({})))
}
