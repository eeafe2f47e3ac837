//! Handlers that submit, list, show, explain and cancel runs.

use super::convert::{array, run};
use super::{archived, arrays, checkpoints, start_estimates};
use crate::costs::budgets;
use crate::datasets::resolution;
use crate::server::params::{self, DEFAULT_PAGE, MAX_PAGE_SIZE, page_size, run_id};
use crate::server::{ApiError, App, Call, IdempotencyKey, Identity};
use crate::tracking::{annotations, pending_uploads, permissions};
use axum::Json;
use axum::extract::{Path, Query};
use coordinator_admission::{Rejection, RejectionKind};
use coordinator_core::commands::{self, Command};
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::{Event, State as Replicated};
use coordinator_scheduler::explain::{
    WaitKind, explain_spec, held, planned_prefetch, pool_with_room, submitted_by,
};
use coordinator_scheduler::forecast::Start;
use coordinator_services::archive::{ArchiveFilter, Scan};
use platform_proto::http::{
    CancelRequest, Explanation, JustifyRequest, RunList, RunSpec, RunView, SubmitRequest,
    SubmitResponse,
};
use platform_spec::{
    ArrayRequest, CHECKPOINTS_LEVEL, FIRST_NODE_LEVEL, PoolName, Role, RunId, Submission,
    TenantName, WorkloadSpec,
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeSet;

/// Looks up a run. Returns "not found" if the run does not exist or the caller may not see it.
pub fn visible_run<'a>(
    state: &'a Replicated,
    identity: &Identity,
    id: RunId,
) -> Result<&'a Run, ApiError> {
    let run = state
        .runs()
        .get(&id)
        .filter(|run| identity.may_see(&run.tenant))
        .ok_or_else(|| {
            Rejection::new(RejectionKind::NotFound, format!("{id} does not exist"))
                .hint("see the runs with: platform runs list")
        })?;
    match state.is_deleted(id) {
        true => Err(permissions::deleted_run(&id.to_string(), run.is_erased())),
        false => Ok(run),
    }
}

impl App {
    /// Returns a run, archived or not, if the caller may change it.
    pub(crate) async fn owned_run(&self, identity: &Identity, id: RunId) -> Result<Run, ApiError> {
        self.archive()
            .read_runs(&[id], |runs| {
                let run = visible_run(runs.state_of(id), identity, id)?;
                identity.require_owner(runs.state, &run.into())?;
                Ok(run.clone())
            })
            .await?
    }

    /// Parses a spec and checks that the caller may submit it.
    pub(crate) fn authorize_spec(
        &self,
        identity: &Identity,
        spec: RunSpec,
    ) -> Result<WorkloadSpec, ApiError> {
        identity.require(Role::Member)?;
        if spec.launch.http.is_some() || spec.launch.workspace.is_some() {
            return Err(ApiError::invalid("a run cannot set launch.http or launch.workspace").hint("start a service with `platform deploy NAME -- COMMAND`, or a workspace with `platform dev`"));
        }
        let mut spec = WorkloadSpec::from_wire(spec)?;
        spec.spender = self.spender(identity);
        // Clients add Git metadata automatically, so drop it rather than reject the run if a coordinator is too old.
        spec.launch
            .git
            .take_if(|_| !self.supports(CHECKPOINTS_LEVEL));
        // Check the environment as for a container run if the policy has a default image, since the run may use it.
        if self
            .driver
            .read(|state| state.policy().default_image.is_some())
        {
            platform_spec::check_loader(&spec.environment)?;
        }
        if let Some(tenant) = &spec.tenant {
            identity.require_tenant(tenant)?;
        }
        Ok(spec)
    }

    /// Rejects a spec if the caller has not uploaded its source package (the packed working folder).
    pub(crate) async fn require_package(
        &self,
        identity: &Identity,
        spec: &WorkloadSpec,
    ) -> Result<(), ApiError> {
        match &spec.source_sha256 {
            Some(sha256) if !self.may_submit(identity, sha256).await? => {
                let message = format!("the source package {sha256} has not been uploaded");
                Err(
                    ApiError::new(axum::http::StatusCode::CONFLICT, "conflict", message)
                        .hint(format!("upload it first: PUT /v1/blobs/{sha256}")),
                )
            }
            _ => Ok(()),
        }
    }
}

/// POST /v1/runs. Submits a run, array or sweep. With `dry_run`, only previews the submission.
pub async fn submit(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(request): Json<SubmitRequest>,
) -> Result<Json<SubmitResponse>, ApiError> {
    let mut spec = app.authorize_spec(&identity, request.spec)?;
    spec.precedes_nodes =
        app.supports(FIRST_NODE_LEVEL) && app.driver.read(|state| state.nodes().is_empty());
    let array = array::array_request(request.array.as_deref(), request.sweep)?;
    let tenant = spec.tenant.as_ref().unwrap_or(&identity.tenant);
    let mut notes = archived::settle_dependencies(&app, &mut spec.after, tenant).await?;
    if let Some(source) = &spec.launch.resume_from {
        Box::pin(checkpoints::check_resume_source(&app, source, tenant)).await?;
    }
    app.check_storage_quota(
        &identity,
        spec.tenant.as_ref().unwrap_or(&identity.tenant),
        0,
    )
    .await?;
    let has_data = !spec.launch.data.is_empty();
    let earlier = (has_data && !request.dry_run)
        .then(|| resolution::earlier_result(&app, &identity, &key))
        .flatten();
    if has_data && earlier.is_none() {
        notes.extend(
            resolution::resolve_inputs(&app, &identity, tenant, &mut spec.launch.data).await?,
        );
    }
    if request.dry_run {
        let plan = plan(&app, &identity, spec, array.as_ref(), request.outlook);
        let mut plan = plan.await?;
        plan.warnings.extend(notes);
        return Ok(Json(plan));
    }
    app.require_package(&identity, &spec).await?;
    let (spec, role) = (Box::new(spec), Some(identity.role));
    let (tenant, user) = (identity.tenant.clone(), identity.user.clone());
    let command = match array.clone() {
        None => Command::Submit(commands::Submit {
            spec,
            tenant,
            user,
            role,
        }),
        Some(request) => Command::SubmitArray(commands::SubmitArray {
            spec,
            request: Box::new(request),
            tenant,
            user,
            role,
        }),
    };
    let events = match earlier {
        Some(events) => events,
        None => app.propose(&identity, key.validate()?, command).await?,
    };
    metrics::counter!("coordinator_submits_total").increment(1);
    let submitted = events.iter().find_map(|event| match event {
        Event::RunQueued { run, warnings, .. } | Event::RunHeld { run, warnings } => {
            Some((Submission::Run(*run), warnings.clone()))
        }
        Event::ArraySubmitted { array, warnings } => {
            Some((Submission::Array(*array), warnings.clone()))
        }
        _ => None,
    });
    let (submitted, mut warnings) = submitted.ok_or_else(IdempotencyKey::reused)?;
    warnings.extend(notes);
    tracing::debug!(%submitted, user = %identity.user, "submitted");
    let (id, array_id) = match submitted {
        Submission::Run(run) => (run, None),
        Submission::Array(id) => (id.first_run(), Some(id)),
    };
    // A repeated request may return a run that has been archived since.
    app.archive()
        .read_runs(&[id], |runs| {
            let state = runs.state_of(id);
            let created = array_id
                .map(|id| arrays::visible_array(state, &identity, id))
                .transpose()?;
            let run = visible_run(state, &identity, id)?;
            let now_us = coordinator_driver::now_us();
            let size = created.map(|created| created.size as usize);
            let run_view = || run::run_view(state, &identity, run, now_us);
            Ok(Json(SubmitResponse {
                run: created.is_none().then(run_view),
                array: created.map(|created| array::array_view(state, &identity, created, now_us)),
                elements: array::element_count(size, array.as_ref()),
                warnings,
                ..base_response(runs.state, &identity, &run.tenant, &run.spec)
            }))
        })
        .await?
}

async fn plan(
    app: &App,
    identity: &Identity,
    spec: WorkloadSpec,
    array: Option<&ArrayRequest>,
    wants_estimate: bool,
) -> Result<SubmitResponse, ApiError> {
    let role = Some(identity.role);
    let tenant = spec.tenant.as_ref().unwrap_or(&identity.tenant).clone();
    let submit = commands::Submit {
        spec: Box::new(spec.clone()),
        tenant: tenant.clone(),
        user: identity.user.clone(),
        role,
    };
    let (mut plan, resolved, tier, has_queued_runs) = app.driver.read(|state| {
        let (admitted, size) = match array {
            None => (state.admit(&tenant, role, spec)?, None),
            Some(request) => {
                let (admitted, elements) = state.admit_array(&tenant, role, spec, request)?;
                (admitted, Some(elements.len()))
            }
        };
        let own_spec = submitted_by(&admitted.spec, &identity.user);
        let waiting = explain_spec(state, &own_spec, &tenant);
        // Count only the runs queued in the pool where this run would start. Other pools' queues do not delay it.
        let pool = pool_with_room(state, &own_spec, &tenant);
        let pool_spec = pool.map(|pool| admitted.spec.in_pool(pool));
        let effective_spec = pool_spec.as_ref().unwrap_or(&admitted.spec);
        let ahead = state.runs_ahead_if_submitted(effective_spec, &tenant, &identity.user);
        let starts_now = waiting.tier == WaitKind::NextPlan && ahead == 0;
        let plan = SubmitResponse {
            elements: array::element_count(size, array),
            defaulted: admitted.defaulted,
            queue_ahead: ahead,
            starts_now,
            starts_in_pool: pool.filter(|_| starts_now).map(ToString::to_string),
            waits_because: (!starts_now).then_some(waiting.summary),
            warnings: admitted.warnings,
            reasons: waiting.reasons,
            ..base_response(state, identity, &tenant, &admitted.spec)
        };
        let has_queued_runs = state.queues().pools().next().is_some();
        Ok::<_, ApiError>((plan, Box::new(admitted.spec), waiting.tier, has_queued_runs))
    })?;
    // Simulate scheduling to learn whether the free devices would go to this run or to another queued run. The futures
    // are boxed to keep this handler's future small.
    if tier == WaitKind::NextPlan
        && has_queued_runs
        && let Some(start) = Box::pin(start_estimates::predict_start(app, submit.clone())).await?
    {
        (plan.starts_in_pool, plan.waits_because) = match start {
            Start::Now(pool) => (Some(pool.to_string()), None),
            Start::Later(waiting) => {
                plan.reasons = waiting.reasons;
                (None, Some(waiting.summary))
            }
        };
        plan.starts_now = plan.starts_in_pool.is_some();
    }
    if wants_estimate && !plan.starts_now && tier != WaitKind::Held {
        plan.outlook = Box::pin(start_estimates::for_submission(app, submit)).await?;
    }
    app.driver
        .read(|state| note_prefetch(state, &tenant, &resolved, &mut plan));
    note_host_queue(app, &mut plan);
    Ok(plan)
}

/// Adds the fetch of the run's data sets to its plan, and says whether that time is charged.
fn note_prefetch(
    state: &Replicated,
    tenant: &TenantName,
    spec: &WorkloadSpec,
    plan: &mut SubmitResponse,
) {
    if spec.launch.data.is_empty() {
        return;
    }
    if let Some(pool) = spec.pools().find(|pool| state.provisioning(pool).is_some())
        && spec.gpu_milli() > 0
    {
        plan.warnings.push(format!("pool {pool} starts its nodes on demand, so its GPUs are charged while they fetch the data"));
    }
    let pool = spec
        .pools()
        .find(|pool| Some(pool.as_str()) == plan.starts_in_pool.as_deref());
    let in_pool = pool.map(|pool| spec.in_pool(pool));
    if let Some(fetch) = planned_prefetch(
        state,
        in_pool.as_ref().unwrap_or(spec),
        tenant,
        plan.starts_now,
    ) {
        plan.waits_because = Some(match plan.waits_because.take() {
            Some(reason) => format!("{reason}; {fetch}"),
            None => fetch,
        });
        (plan.starts_now, plan.starts_in_pool) = (false, None);
        plan.reasons
            .push("start times do not include the fetch".to_owned());
    }
}

/// Withdraws the promise that a run starts now if that is up to a host cluster.
fn note_host_queue(app: &App, plan: &mut SubmitResponse) {
    let wait = app.driver.read(|state| {
        let pool = PoolName::new(plan.starts_in_pool.as_ref()?).ok()?;
        state.provisioning(&pool)?;
        let problem = app.provisioners.problem(&pool);
        Some(problem.unwrap_or_else(|| {
            format!("the host cluster of pool {pool} decides when a new job starts")
        }))
    });
    if wait.is_some() {
        (plan.starts_now, plan.starts_in_pool, plan.waits_because) = (false, None, wait);
    }
}

/// Builds the response fields shared by dry runs and real submissions.
fn base_response(
    state: &Replicated,
    identity: &Identity,
    tenant: &TenantName,
    spec: &WorkloadSpec,
) -> SubmitResponse {
    let price = run::price_per_hour(state, tenant, spec);
    SubmitResponse {
        spec: spec.into(),
        price_per_hour_micro: price.micro,
        price_at_most: price.is_upper_bound,
        currency: state.policy().currency.clone(),
        budgets: budgets::for_run(state, identity, tenant, spec),
        simulated: run::is_simulated(state, spec),
        ..SubmitResponse::default()
    }
}

/// Filters for listing runs.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListQuery {
    /// Only runs in this state.
    state: Option<String>,
    /// Only runs of this user.
    user: Option<String>,
    /// Only runs of this tenant.
    tenant: Option<String>,
    /// Only runs with this tag, as `KEY=VALUE`.
    tag: Option<String>,
    /// Only runs of this array.
    array: Option<String>,
    /// Whether to return arrays in place of their runs.
    #[serde(default)]
    collapse: bool,
    /// Maximum number of runs to return.
    #[schemars(range(min = 1, max = MAX_PAGE_SIZE), extend("default" = DEFAULT_PAGE))]
    limit: Option<usize>,
    /// Pagination cursor: `next` from the previous page.
    before: Option<String>,
}

struct RunFilter<'a> {
    query: &'a ListQuery,
    tag: Option<(&'a str, &'a str)>,
    /// Runs that match the tag filter through a tag set by their script, rather than at submission.
    tagged_by_script: BTreeSet<RunId>,
}

impl RunFilter<'_> {
    fn matches(&self, run: &Run) -> bool {
        let is =
            |wanted: &Option<String>, value: &str| wanted.as_ref().is_none_or(|it| it == value);
        is(&self.query.user, run.user.as_str())
            && is(&self.query.tenant, run.tenant.as_str())
            && is(&self.query.state, run::run_state(run))
            && self
                .tag
                .is_none_or(|(key, value)| match run.spec.tags.get(key) {
                    // Cost tags take precedence over tags that the script has set.
                    Some(given) => given == value,
                    None => self.tagged_by_script.contains(&run.id),
                })
    }
}

/// GET /v1/runs. Lists submitted runs, newest first.
pub async fn list(
    Call { app, identity }: Call,
    Query(query): Query<ListQuery>,
) -> Result<Json<RunList>, ApiError> {
    let limit = page_size(query.limit)?;
    let before = query.before.as_deref().map(run_id).transpose()?;
    let before = before.unwrap_or(RunId(u64::MAX));
    let array = query.array.as_deref().map(params::array_id).transpose()?;
    let tag = query.tag.as_deref().map(|text| {
        text.split_once('=').ok_or_else(|| {
            ApiError::invalid(format!("invalid tag filter {text:?}")).allowed("KEY=VALUE")
        })
    });
    let tag = tag.transpose()?;
    let tracked = match tag {
        Some((key, value)) => app.tracking.runs_with_tag(key, value).await,
        None => Ok(Vec::new()),
    };
    // List the runs even if the tracking store is unavailable.
    let notice = tracked.as_ref().err().map(|error| {
        format!("only tags set at submission were searched; tags set by scripts are unavailable: {error}")
    });
    let tracked = tracked.unwrap_or_default();
    let tracked = tracked
        .iter()
        .filter_map(|run| permissions::platform_run(run));
    let filter = RunFilter {
        query: &query,
        tag,
        tagged_by_script: tracked.collect(),
    };
    let range = match array {
        None => RunId(0)..before,
        Some(id) => {
            let runs = arrays::run_ids(&app, &identity, id).await?;
            runs.start..runs.end.min(before)
        }
    };
    let scan = app.archive().scan(ArchiveFilter {
        range: Some(range),
        tenants: identity.visible_tenants(),
        user: query.user.clone(),
        outcome: query.state.clone(),
        tag: tag.map(|(key, value)| (key.to_owned(), value.to_owned())),
        ..ArchiveFilter::default()
    });
    let mut scan = scan.matching(|state, run| !state.is_deleted(run.id) && filter.matches(run));
    let wants_ended = matches!(
        query.state.as_deref(),
        None | Some("succeeded" | "failed" | "cancelled")
    );
    if !wants_ended {
        scan.skip_archived();
    }
    let mut page = page(&app, &identity, &mut scan, limit, query.collapse).await;
    page.notice = page.notice.or(notice);
    if wants_ended && page.notice.is_none() && page.next.is_none() {
        let warning = Box::pin(archived::loss_warning(&app, 0)).await;
        page.notice = warning.unwrap_or_else(|error| Some(error.body.message));
    }
    let warning = annotations::apply_to(&app, page.runs.iter_mut().collect()).await;
    page.notice = page.notice.or(warning);
    Ok(Json(page))
}

/// Returns the first `limit` runs. With `collapse`, each array is listed as a single item instead of its runs.
async fn page(
    app: &App,
    identity: &Identity,
    scan: &mut Scan<'_>,
    limit: usize,
    collapse: bool,
) -> RunList {
    let now_us = coordinator_driver::now_us();
    let mut page = RunList::default();
    let mut last = RunId(0);
    while let Some(found) = scan.try_next().await.transpose() {
        let record = match found {
            Ok(record) => record,
            Err(error) => {
                page.notice = Some(format!("archived runs are not listed: {error}"));
                scan.skip_archived();
                continue;
            }
        };
        if page.runs.len() + page.arrays.len() == limit {
            page.next = Some(last.to_string());
            break;
        }
        let run = &record.run;
        if let Some(element) = run.element.as_ref().filter(|_| collapse) {
            // Continue before the array's first element.
            last = element.array.first_run();
            scan.skip_from(last);
            match arrays::view(app, identity, element.array).await {
                Ok(view) => page.arrays.push(view),
                Err(error) => page.notice = Some(error.body.message),
            }
        } else {
            last = run.id;
            page.runs.push(app.driver.read(|state| {
                let excerpt = state
                    .is_archived(run.id)
                    .then(|| state.excerpt([record.clone()]));
                run::live_run_view(
                    app,
                    excerpt.as_ref().unwrap_or(state),
                    identity,
                    run,
                    now_us,
                )
            }));
        }
    }
    page
}

/// GET /v1/runs/{run}. Shows a submitted run.
pub async fn show(
    Call { app, identity }: Call,
    Path(run): Path<String>,
) -> Result<Json<RunView>, ApiError> {
    let id = run_id(&run)?;
    let mut view = app
        .archive()
        .read_run(id, |state| {
            visible_run(state, &identity, id).map(|run| RunView {
                unsent: pending_uploads::view(&app, state, id),
                ..run::live_run_view(&app, state, &identity, run, coordinator_driver::now_us())
            })
        })
        .await??;
    annotations::apply_to(&app, vec![&mut view]).await;
    Ok(Json(view))
}

/// GET /v1/runs/{run}/explain. Explains why a run is waiting, is running or has ended.
pub async fn explain(
    Call { app, identity }: Call,
    Path(run): Path<String>,
) -> Result<Json<Explanation>, ApiError> {
    let id = run_id(&run)?;
    let is_queued = app
        .archive()
        .read_run(id, |state| {
            visible_run(state, &identity, id)
                .map(|run| run.phase == RunPhase::Queued && !state.is_held(run))
        })
        .await??;
    let estimate = if is_queued {
        start_estimates::for_run(&app, id).await?
    } else {
        None
    };
    app.archive()
        .read_run(id, |state| {
            let run = visible_run(state, &identity, id)?;
            let now_us = coordinator_driver::now_us();
            // Use the wall clock, because the Raft log's time advances only when an entry is written.
            let mut waiting = held(state, run, now_us)
                .unwrap_or_else(|| coordinator_scheduler::explain::explain(state, run));
            if let Some(estimate) = &estimate {
                waiting = waiting.with_estimate(estimate);
            }
            if run.phase == RunPhase::Queued {
                waiting.reasons.extend(explain_priority(&run.spec));
            }
            let view = run::live_run_view(&app, state, &identity, run, now_us);
            if run.awaits_host() && view.detail.as_ref() != Some(&waiting.summary) {
                // The provisioner's problem becomes the summary, above the job's last known status.
                waiting.reasons = vec![waiting.summary.clone()];
            }
            Ok(Json(Explanation {
                run: view.id,
                state: view.state,
                tier: waiting.tier.as_str().to_owned(),
                summary: match (waiting.tier, view.detail) {
                    (_, Some(detail)) if run.awaits_host() => detail,
                    (WaitKind::WaitingForData, Some(detail)) => detail,
                    (WaitKind::NotWaiting, Some(detail)) => {
                        format!("{}: {detail}", waiting.summary)
                    }
                    _ => waiting.summary,
                },
                reasons: waiting.reasons,
                queue_ahead: state.runs_ahead(run).unwrap_or(0),
                outlook: estimate,
                hint: waiting.hint,
            }))
        })
        .await?
}

/// POST /v1/runs/{run}/cancel. Cancels a waiting or active run.
pub async fn cancel(
    Call { app, identity }: Call,
    Path(run): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<CancelRequest>,
) -> Result<Json<RunView>, ApiError> {
    identity.require(Role::Member)?;
    let id = run_id(&run)?;
    app.owned_run(&identity, id).await?;
    let command = Command::Cancel(commands::Cancel {
        run: id,
        reason: request.reason,
    });
    app.propose(&identity, key.validate()?, command).await?;
    tracing::info!(run = %id, user = %identity.user, "cancelled");
    show(Call { app, identity }, Path(run)).await
}

/// POST /v1/runs/{run}/justify. Records why a run's GPUs are idle, so that for a while it is not stopped for that.
pub async fn justify(
    Call { app, identity }: Call,
    Path(run): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<JustifyRequest>,
) -> Result<Json<RunView>, ApiError> {
    identity.require(Role::Member)?;
    let id = run_id(&run)?;
    app.owned_run(&identity, id).await?;
    if request.dry_run {
        return app.driver.read(|state| {
            let for_ms = state.check_justification(id, &request.reason, request.for_ms)?;
            let run = visible_run(state, &identity, id)?;
            let now_us = coordinator_driver::now_us();
            let mut view = run::run_view(state, &identity, run, now_us);
            view.justification = Some(platform_proto::http::Justification {
                by: identity.actor(),
                reason: request.reason,
                at_us: now_us,
                until_us: now_us.saturating_add(for_ms.saturating_mul(1000)),
            });
            Ok(Json(view))
        });
    }
    let command = Command::Justify(commands::Justify {
        run: id,
        reason: request.reason,
        for_ms: request.for_ms,
    });
    app.propose(&identity, key.validate()?, command).await?;
    show(Call { app, identity }, Path(run)).await
}

/// Explains the effect of a queued run's priority. Returns `None` for the default priority.
pub fn explain_priority(spec: &WorkloadSpec) -> Option<String> {
    let class = spec.priority_class.as_deref();
    let priority = match class {
        Some(class) => format!("its priority is {} ({class})", spec.priority),
        None => format!("its priority is {}", spec.priority),
    };
    let effect = if spec.never_preempts {
        "it is scheduled before the tenant's lower-priority runs, but never preempts them"
    } else {
        "it is scheduled before the tenant's lower-priority runs, and may preempt them"
    };
    (spec.priority != 0 || class.is_some_and(|class| class != "normal"))
        .then(|| format!("{priority}: {effect}"))
}
