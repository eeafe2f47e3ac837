//! Handlers for tracked runs, metrics and models. The SDK sends their data as journals (append-only record logs).

use super::pending_uploads;
use super::permissions::{
    check_access, deletion_error, is_workload_writer, may_see_run, platform_run, submitted_run,
    viewer,
};
use crate::server::is_hidden;
use crate::server::params::array_id;
use crate::server::{ApiError, App, Call, Identity};
use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query};
use coordinator_core::runs::{Run, RunOutcome, RunPhase};
use coordinator_core::state::State as Replicated;
use coordinator_tracking as store;
use coordinator_tracking::TrackingError;
use coordinator_tracking::search::{Filter, Order, RUN_GRAMMAR};
use platform_proto::http::{
    JournalAnswer, MetricLatest, MetricSeries, ModelList, ModelVersion, ModelView, RecordResult,
    ReportWithGaps, TrackedList, TrackedRun,
};
use platform_spec::tracking::NOTE_TAG;
use platform_spec::{ArrayId, Role};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

const DEFAULT_PAGE: u32 = 50;
const MAX_PAGE_SIZE: u32 = 1_000;
const DEFAULT_POINTS: usize = 1_000;
const MAX_POINTS: usize = store::MAX_SERIES_POINTS;

/// POST /v1/tracking/{run}/journal. Stores a run's records, sent by `platform sync` or the SDK outside the platform.
pub async fn append(
    call: Call,
    Path(tracked): Path<String>,
    Query(query): Query<AppendQuery>,
    lines: Bytes,
) -> Result<Json<JournalAnswer>, ApiError> {
    let Call { app, identity } = &call;
    identity.require(Role::Member)?;
    if query.writer.starts_with("agent-") {
        return Err(ApiError::forbidden(format!(
            "writer {:?} is reserved for agents",
            query.writer
        ))
        .allowed("'w-' followed by 16 hexadecimal digits"));
    }
    if !is_workload_writer(&query.writer) {
        return Err(ApiError::invalid(format!(
            "invalid writer {:?}",
            query.writer.chars().take(80).collect::<String>()
        ))
        .allowed("'w-' followed by 16 hexadecimal digits"));
    }
    let existing = check_access(app, identity, &tracked).await?;
    let id = platform_run(&tracked);
    let submitted = app
        .archive()
        .read_runs(id.as_slice(), |runs| {
            Some(call.submitted_resource(&tracked, runs.get(id?)?))
        })
        .await?;
    let resource = match &existing {
        Some(run) => Some(call.run_resource(&run.summary)),
        None => submitted.clone(),
    };
    if let Some(resource) = resource {
        call.authorize_logging(&resource).await?;
    }
    let mut has_files = false;

    let author = store::Author {
        user: identity.user.to_string(),
        tenant: submitted.map_or_else(|| identity.tenant.to_string(), |run| run.tenant),
    };
    let outcome = app
        .tracking
        .append_journal_checked(&tracked, &author, &query.writer, lines, |hashes| {
            has_files = true;
            app.inaccessible_blobs(identity, hashes)
        })
        .await?;
    if let Some(id) = id {
        app.archive().note_upload(id).await?;
    }
    if let Some(existing) = existing.filter(|_| has_files) {
        let before = existing
            .artifacts
            .iter()
            .map(|file| (&file.path, &file.sha256));
        let before: BTreeMap<_, _> = before.collect();
        for new in app.tracking.artifacts(&tracked).await? {
            if let Some(old) = before.get(&new.path) {
                call.audit_replacement(&tracked, old, &new).await?;
            }
        }
    }
    let results = outcome
        .results
        .iter()
        .map(|result| serde_json::from_str::<RecordResult>(result))
        .collect::<Result<_, _>>()
        .map_err(|error| {
            ApiError::internal(format!(
                "failed to parse the tracking store's response: {error}"
            ))
        })?;
    Ok(Json(JournalAnswer {
        watermark: outcome.watermark,
        results,
    }))
}

/// Writer of a journal.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AppendQuery {
    /// Id of the writing process: `w-` and 16 hexadecimal digits, generated when it starts.
    writer: String,
}

/// Filter, sort order and page of a tracked run search.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListQuery {
    /// Only runs that fit this filter, for example `metrics.val_loss < 0.3 and tags.team = 'nlp'`. Fields are
    /// `metrics.NAME`, `params.NAME`, `tags.NAME`, `name`, `run`, `status`, `user`, `start_time` and `end_time` (in
    /// milliseconds). Comparisons are `=`, `!=`, `<`, `<=`, `>`, `>=`, `like`, `ilike`, `in` and `is null`.
    #[serde(rename = "where")]
    filter: Option<String>,
    /// Comma-separated sort fields, such as `metrics.val_loss` or `metrics.accuracy desc`. Defaults to newest first.
    sort: Option<String>,
    /// Only runs of this array.
    array: Option<String>,
    /// Whether to return parameters and metrics, too.
    #[serde(default)]
    details: bool,
    /// Maximum number of runs to return.
    #[schemars(range(min = 1, max = MAX_PAGE_SIZE), extend("default" = DEFAULT_PAGE))]
    limit: Option<u32>,
    /// Pagination cursor: `next` from the previous page, with the same filter and order.
    after: Option<String>,
    /// Only runs before this one, usually the last run of the previous page.
    before: Option<String>,
}

impl ListQuery {
    fn search(self) -> Result<store::search::RunSearch, ApiError> {
        let limit = self.limit.unwrap_or(DEFAULT_PAGE);
        if limit == 0 || limit > MAX_PAGE_SIZE {
            return Err(ApiError::invalid(format!("limit {limit} is out of range"))
                .allowed(format!("1 to {MAX_PAGE_SIZE}")));
        }
        let filter = Filter::parse(self.filter.as_deref().unwrap_or_default(), &RUN_GRAMMAR);
        let fields = self.sort.as_deref().unwrap_or_default().split(',');
        let fields = fields.filter(|field| !field.trim().is_empty());
        let order = fields.map(|field| Order::parse(field, &RUN_GRAMMAR));
        let (skip, newest) = match &self.after {
            None => (0, None),
            Some(after) => parse_cursor(after).map(|(skip, newest)| (skip, Some(newest)))?,
        };
        Ok(store::search::RunSearch {
            filter: filter.map_err(ApiError::invalid)?,
            order: order.collect::<Result<_, _>>().map_err(ApiError::invalid)?,
            limit: limit as usize,
            with_details: self.details,
            resolves_unknown: true,
            before: self.before,
            skip,
            newest,
            ..Default::default()
        })
    }
}

/// Encodes the next page's cursor: the number of runs to skip, and the newest run included in the search.
pub fn next_cursor(
    search: &store::search::RunSearch,
    found: &store::search::SearchPage,
) -> Option<String> {
    let skip = search.skip + found.runs.len();
    found.has_more.then(|| format!("{skip}.{}", found.newest))
}

/// Parses a cursor from [`next_cursor`].
pub fn parse_cursor(text: &str) -> Result<(usize, i64), ApiError> {
    let cursor = text
        .split_once('.')
        .and_then(|(skip, newest)| Some((skip.parse().ok()?, newest.parse().ok()?)));
    cursor.ok_or_else(|| {
        ApiError::invalid(format!("invalid page cursor {text:?}"))
            .allowed("the cursor returned with the previous page")
    })
}

impl App {
    /// Searches among the runs that the caller may see, or among those of an array.
    pub async fn search_runs(
        &self,
        identity: &Identity,
        search: &store::search::RunSearch,
        array: Option<ArrayId>,
    ) -> Result<store::search::SearchPage, TrackingError> {
        let first = array.map(ArrayId::first_run);
        let elements = self
            .archive()
            .read_runs(first.as_slice(), |runs| {
                Some(runs.state_of(first?).arrays().get(&array?)?.runs())
            })
            .await?;
        let sees = |runs: &[&store::RunSummary]| {
            self.driver.read(|state| {
                let is_in_array = |run: &store::RunSummary| {
                    let pair = elements.as_ref().zip(platform_run(&run.run));
                    array.is_none() || pair.is_some_and(|(ids, id)| ids.contains(&id))
                };
                let runs = runs.iter();
                runs.map(|run| is_in_array(run) && may_see_run(state, identity, run))
                    .collect()
            })
        };
        let resolves_unknown = search.resolves_unknown && !search.asks_for_unknown();
        let status_of = |run: &store::RunSummary| {
            self.driver.read(|state| {
                if resolves_unknown && run.status == "unknown" {
                    let submitted = submitted_run(state, run)?;
                    return Some(tracking_status(&submitted));
                }
                inferred_end(self, state, run).map(|end| end.status)
            })
        };
        let search = store::search::RunSearch {
            viewer: viewer(identity),
            ..search.clone()
        };
        self.tracking
            .search_with_status(&search, sees, status_of)
            .await
    }
}

/// GET /v1/tracking. Lists tracked runs, by default newest first.
pub async fn list(
    Call { app, identity }: Call,
    Query(query): Query<ListQuery>,
) -> Result<Json<ReportWithGaps<TrackedList>>, ApiError> {
    let array = query.array.as_deref().map(array_id).transpose()?;
    let search = query.search()?;
    let found = app.search_runs(&identity, &search, array).await?;
    let next = next_cursor(&search, &found);
    let runs = app.driver.read(|state| {
        let runs = found.runs.into_iter();
        runs.map(|run| with_inferred_end(&app, state, run))
            .collect()
    });
    app.with_gaps(0, TrackedList { runs, next }).await
}

/// GET /v1/tracking/{run}. Shows what a run has recorded: parameters, metrics, files and models.
pub async fn show(
    Call { app, identity }: Call,
    Path(tracked): Path<String>,
) -> Result<Json<TrackedRun>, ApiError> {
    let Some(run) = check_access(&app, &identity, &tracked).await? else {
        let unknown = ApiError::not_found(format!("no tracking data for {tracked:?}"))
            .hint("to log metrics, use the Python package in your script: import engineersofai_platform as platform");
        return Err(app.with_gap_hint(unknown).await);
    };
    if let Some(error) = deletion_error(&app, &run.summary).await? {
        if run.models.is_empty() {
            return Err(error);
        }
        // The SDK loads a model only after it has checked who owns the model's run.
        return Ok(Json(TrackedRun {
            status: "deleted".to_owned(),
            error: Some(error.body.message),
            tags: BTreeMap::new(),
            note: None,
            models: run.models,
            ..summary_view(run.summary)
        }));
    }
    let details = app.tracking.details(&tracked).await?;
    let (git, view) = app.driver.read(|state| {
        let git = submitted_run(state, &run.summary).and_then(|run| run.spec.launch.git.clone());
        (git, with_inferred_end(&app, state, run))
    });
    let mut run = TrackedRun {
        checkpoints: details.checkpoints,
        resumes: details.resumes,
        outputs: details.outputs,
        provenance: details.provenance,
        first_failure: details.first_failure,
        ..view
    };
    if let Some(git) = git {
        run.provenance.get_or_insert_default().git = Some(*git);
    }
    Ok(Json(run))
}

fn tracking_status(run: &Run) -> &'static str {
    match &run.phase {
        RunPhase::Ended { outcome, .. } => match outcome {
            RunOutcome::Succeeded => "finished",
            RunOutcome::Failed => "failed",
            RunOutcome::Cancelled => "killed",
        },
        _ if run
            .last_attempt()
            .is_some_and(|attempt| attempt.ended_us.is_none()) =>
        {
            "running"
        }
        _ => "scheduled",
    }
}

/// How a tracked run ended, according to its submitted run.
pub struct InferredEnd {
    /// `finished`, `failed` or `killed`.
    pub status: &'static str,
    pub at_us: u64,
    error: Option<String>,
}

/// Returns when and how a run ended, if its script was killed before closing the tracked run. Returns `None` while
/// retries or uploads are pending, since the script may have recorded a more specific reason.
pub fn inferred_end(
    app: &App,
    state: &Replicated,
    tracked: &store::RunSummary,
) -> Option<InferredEnd> {
    let is_open = tracked.status == "running";
    // Avoid decoding every archived run of a search: only trials that were stopped early have this field.
    let is_ordinary = |record: &String| !record.contains(r#""stopped_early":true"#);
    if !is_open && (tracked.run.contains('.') || tracked.archived.as_ref().is_some_and(is_ordinary))
    {
        return None;
    }
    let run = submitted_run(state, tracked)?;
    end_from_submitted(app, state, &run, is_open)
}

/// Like [`inferred_end`], given the submitted run and whether the tracked run is still open.
pub(crate) fn end_from_submitted(
    app: &App,
    state: &Replicated,
    run: &Run,
    is_open: bool,
) -> Option<InferredEnd> {
    let RunPhase::Ended { at_us, .. } = run.phase else {
        return None;
    };
    // A script that handles the stop reports success or an exception, but it has neither finished nor failed.
    if run.was_stopped_early() {
        return Some(InferredEnd {
            status: "killed",
            at_us,
            error: None,
        });
    }
    let is_over = is_open && !pending_uploads::is_uploading(app, state, run);
    let attempt = run.last_attempt().filter(|_| is_over)?;
    let end = attempt.end.as_ref()?;
    let is_success = end.kind.is_success();
    Some(InferredEnd {
        status: if is_success { "finished" } else { "failed" },
        at_us: attempt.ended_us?,
        error: (!is_success).then(|| end.describe()),
    })
}

/// Marks the tracked run of a killed script as ended, using the outcome of its platform run.
pub(crate) fn with_inferred_end(
    app: &App,
    state: &Replicated,
    tracked: store::TrackedRun,
) -> TrackedRun {
    let end = inferred_end(app, state, &tracked.summary);
    let view = tracked_view(tracked);
    match end {
        Some(end) => TrackedRun {
            status: end.status.to_owned(),
            ended_us: Some(end.at_us),
            error: view.error.or(end.error),
            ..view
        },
        None => view,
    }
}

/// Metric and resolution.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SeriesQuery {
    /// Name of the metric.
    key: String,
    /// Maximum number of points to return. Longer series are downsampled.
    #[schemars(range(min = 2, max = MAX_POINTS), extend("default" = DEFAULT_POINTS))]
    max_points: Option<usize>,
}

/// GET /v1/tracking/{run}/metrics. Returns the values that a run has recorded for the metric named `key`.
pub async fn series(
    Call { app, identity }: Call,
    Path(tracked): Path<String>,
    Query(query): Query<SeriesQuery>,
) -> Result<Json<MetricSeries>, ApiError> {
    if let Some(run) = check_access(&app, &identity, &tracked).await?
        && let Some(error) = deletion_error(&app, &run.summary).await?
    {
        return Err(error);
    }
    let max_points = query.max_points.unwrap_or(DEFAULT_POINTS);
    if !(2..=MAX_POINTS).contains(&max_points) {
        return Err(
            ApiError::invalid(format!("max_points {max_points} is out of range"))
                .allowed(format!("2 to {MAX_POINTS}")),
        );
    }
    let Some(series) = app
        .tracking
        .series(&tracked, &query.key, max_points)
        .await?
    else {
        return Err(ApiError::not_found(format!(
            "{tracked} has no metric {:?}",
            query.key
        )));
    };
    Ok(Json(MetricSeries {
        key: query.key,
        count: series.count,
        points: series.points,
    }))
}

/// GET /v1/models. Lists registered models. Their names are shared by all tenants, so everybody may list them.
/// Manifests and files are visible only to the model's tenant. A restricted deployment hides its model.
pub async fn models(
    Call { app, identity }: Call,
) -> Result<Json<ReportWithGaps<ModelList>>, ApiError> {
    let mut registered = app.tracking.models().await?;
    app.driver
        .read(|state| registered.retain(|model| !is_hidden(state, &identity, &model.name)));

    let mut models = Vec::with_capacity(registered.len());
    for model in registered {
        models.push(model_view(&app, &identity, model).await?);
    }
    app.with_gaps(0, ModelList { models }).await
}

/// GET /v1/models/{name}. Shows a registered model with its versions.
pub async fn model(
    Call { app, identity }: Call,
    Path(name): Path<String>,
) -> Result<Json<ModelView>, ApiError> {
    let hidden = app.driver.read(|state| is_hidden(state, &identity, &name));
    let Some(model) = app.tracking.model(&name).await?.filter(|_| !hidden) else {
        let unknown = ApiError::not_found(format!("model {name:?} does not exist"))
            .hint("see the models with: platform models list");
        return Err(app.with_gap_hint(unknown).await);
    };
    model_view(&app, &identity, model).await.map(Json)
}

/// Converts the latest point of each metric to its HTTP form.
pub fn latest_view(latest: BTreeMap<String, store::LatestPoint>) -> BTreeMap<String, MetricLatest> {
    latest
        .into_iter()
        .map(|(key, latest)| {
            (
                key,
                MetricLatest {
                    step: latest.point.step,
                    value: latest.point.value,
                    count: latest.count,
                },
            )
        })
        .collect()
}

async fn model_view(
    app: &App,
    identity: &Identity,
    model: store::RegisteredModel,
) -> Result<ModelView, ApiError> {
    let is_shown = if model.tenant.is_empty() {
        // Old models have no recorded tenant, so use the tenant of the run that registered the model's first version.
        let first = model.versions.first().map(|version| version.run.as_str());
        let training_run = app.tracking.run(first.unwrap_or_default()).await?;
        let sees = |run: store::TrackedRun| {
            let see = |state: &Replicated| may_see_run(state, identity, &run.summary);
            app.driver.read(see)
        };
        training_run.is_some_and(sees)
    } else {
        identity.may_see_named(&model.tenant)
    };
    let versions = model.versions.into_iter().map(|version| {
        if is_shown {
            return version;
        }
        ModelVersion {
            manifest: serde_json::json!({}),
            files: Vec::new(),
            ..version
        }
    });
    Ok(ModelView {
        name: model.name,
        tenant: model.tenant,
        versions: versions.collect(),
        contents_hidden: !is_shown,
    })
}

fn summary_view(run: store::RunSummary) -> TrackedRun {
    TrackedRun {
        private: !run.is_shared && platform_run(&run.run).is_none(),
        run: run.run,
        name: run.name,
        parent: run.parent,
        status: run.status,
        user: run.user,
        started_us: run.started_us,
        ended_us: run.ended_us,
        error: run.error,
        note: run.tags.get(NOTE_TAG).cloned(),
        tags: run.tags,
        params: BTreeMap::new(),
        metrics: BTreeMap::new(),
        artifacts: Vec::new(),
        models: Vec::new(),
        progress: run.progress,
        checkpoints: Vec::new(),
        resumes: Vec::new(),
        outputs: Vec::new(),
        provenance: None,
        first_failure: None,
    }
}

fn tracked_view(run: store::TrackedRun) -> TrackedRun {
    TrackedRun {
        params: run.params,
        metrics: latest_view(run.metrics),
        artifacts: run.artifacts,
        models: run.models,
        ..summary_view(run.summary)
    }
}
