//! The HTTP operations for runs, pipelines and schedules.

use super::{
    arrays, changes, decisions, diff, exec, handlers, history, log_lines, logs, outputs, pipelines,
    provenance, queue, schedules, search, watch,
};
use crate::server::operations::Access::{Anyone, OwnRun, Owner, Tenant};
use crate::server::operations::{Routes, routes};
use platform_spec::Role::{Member, PlatformAdmin, Viewer};

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        Runs:
        /// List runs, newest first
        list_runs = GET "/v1/runs", Anyone(Viewer) => handlers::list;
        /// Filter, sort and count all runs, submitted or tracked elsewhere
        search_runs = POST "/v1/search/runs", Anyone(Viewer) => search::find;
        /// Group runs by a parameter, tag or project, with the mean and range of their metrics
        search_groups = POST "/v1/search/groups", Anyone(Viewer) => search::groups;
        /// Count the waiting runs, and explain why the oldest wait
        show_queue = GET "/v1/queue", Anyone(Viewer) => queue::show;
        /// Submit a run, an array or a sweep
        /// With `dry_run` it returns the plan: price, position in the queue and warnings.
        submit_run = POST "/v1/runs", Anyone(Member) => handlers::submit;
        /// Show a run
        show_run = GET "/v1/runs/{run}", Tenant(Viewer) => handlers::show;
        /// Explain why a run waits, runs or has ended
        explain_run = GET "/v1/runs/{run}/explain", Tenant(Viewer) => handlers::explain;
        /// Follow the state of a run
        /// The response has a line for each change, and ends when the run has ended.
        watch_run = GET "/v1/runs/{run}/watch", Tenant(Viewer) => watch::watch;
        /// Read the log of a run
        read_log = GET "/v1/runs/{run}/logs", Tenant(Viewer) => logs::logs;
        /// Read a page of the log of a run, or search it
        /// A search may return no lines before it reaches the end. Repeat it from `next` until that is absent.
        read_log_lines = GET "/v1/runs/{run}/logs/lines", Tenant(Viewer) => log_lines::page;
        /// Cancel a run
        cancel_run = POST "/v1/runs/{run}/cancel", Owner => handlers::cancel;
        /// Change the priority or time limits of a waiting or active run
        update_run = POST "/v1/runs/{run}/update", Owner => changes::update_run;
        /// Keep a run from starting until it is released
        /// An active attempt continues.
        hold_run = POST "/v1/runs/{run}/hold", Owner => changes::hold_run;
        /// Remove the hold from a run
        /// An administrator's hold on another user's run needs that administrator's role.
        release_run = POST "/v1/runs/{run}/release", Owner => changes::release_run;
        /// Justify the idle GPUs of a run, so that it is not stopped
        justify_run = POST "/v1/runs/{run}/justify", Owner => handlers::justify;
        /// Upload the outputs that exceeded the limit and are still on their nodes
        /// They become artifacts. Repeat the request until `uploading` is empty.
        upload_outputs = POST "/v1/runs/{run}/outputs", Owner => outputs::upload;
        /// Show an array
        show_array = GET "/v1/arrays/{array}", Tenant(Viewer) => arrays::show;
        /// Follow the state of an array
        /// The response has a line for each change, and ends when all runs have ended.
        watch_array = GET "/v1/arrays/{array}/watch", Tenant(Viewer) => arrays::watch;
        /// Cancel all runs of an array
        cancel_array = POST "/v1/arrays/{array}/cancel", Owner => arrays::cancel;
        /// Change the priority or time limits of all runs of an array that have not ended
        update_array = POST "/v1/arrays/{array}/update", Owner => changes::update_array;
        /// Keep the runs of an array from starting until they are released
        hold_array = POST "/v1/arrays/{array}/hold", Owner => changes::hold_array;
        /// Remove the holds from the runs of an array
        release_array = POST "/v1/arrays/{array}/release", Owner => changes::release_array;

        Tracking:
        /// Show the code version, packages and data sets of a run
        show_provenance = GET "/v1/tracking/{run}/provenance", Tenant(Viewer) => provenance::show;
        /// Compare the code, packages and data of two runs
        diff_runs = GET "/v1/tracking/{run}/diff", Tenant(Viewer) => diff::show;

        Pipelines:
        /// List runs of pipelines, newest first
        list_pipelines = GET "/v1/pipelines", Anyone(Viewer) => pipelines::list;
        /// Show a run of a pipeline with its steps
        show_pipeline = GET "/v1/pipelines/{run}", Tenant(Viewer) => pipelines::show;
        /// List the cache candidates for a step
        list_cache_candidates = GET "/v1/pipelines/{run}/cache", Tenant(Viewer) => pipelines::cache_candidates;
        /// Get the run of a step
        /// Reuses a successful or active run of the tenant with the same key, or else submits a new one. Steps that
        /// no other pipeline waits for are cancelled when the pipeline's run ends.
        submit_step = POST "/v1/pipelines/{run}/steps", OwnRun => pipelines::submit_step;
        /// Wait for steps to finish
        /// Blocks for up to 10 seconds, until the first step finishes.
        wait_for_steps = GET "/v1/pipelines/{run}/ended", Tenant(Viewer) => pipelines::ended;
        /// Record the outcome of a pipeline's model deployment
        decide_model = POST "/v1/pipelines/{run}/decisions", OwnRun => pipelines::decide;
        /// Show the data and code that made a version of a model
        show_lineage = GET "/v1/models/{model}/lineage", Tenant(Viewer) => pipelines::lineage;
        /// List schedules
        list_schedules = GET "/v1/schedules", Anyone(Viewer) => schedules::list;
        /// Show a schedule
        show_schedule = GET "/v1/schedules/{schedule}", Tenant(Viewer) => schedules::show;
        /// Create a schedule, or replace its run and triggers
        /// The caller becomes its owner, and a paused schedule resumes.
        set_schedule = PUT "/v1/schedules/{schedule}", Owner => schedules::set;
        /// Pause, resume, start or take over a schedule
        /// Only administrators of the tenant can take one over.
        change_schedule = POST "/v1/schedules/{schedule}/{action}", Owner => schedules::change;
        /// Remove a schedule
        remove_schedule = DELETE "/v1/schedules/{schedule}", Owner => schedules::remove;
        /// List alerts: outages, drift and accuracy drops in production, and schedules that have paused themselves
        list_alerts = GET "/v1/alerts", Anyone(Viewer) => schedules::alerts;

        Scheduler:
        /// List the newest decisions of the scheduler
        list_decisions = GET "/v1/decisions", Anyone(Viewer) => decisions::list;
        /// List the decisions about a run
        list_decisions_of_run = GET "/v1/runs/{run}/decisions", Tenant(Viewer) => decisions::for_run;
        /// Replay a scheduling decision to verify it
        replay_decision = GET "/v1/decisions/{decision}/replay", Anyone(PlatformAdmin) => decisions::replay;
        /// List the runs of a period, for a simulation
        list_history = GET "/v1/history", Anyone(PlatformAdmin) => history::page;
        /// Download the state at the start of a period, for a simulation
        /// `platform simulate` reads it. Its format differs between versions.
        read_history_frame = GET "/v1/history/frame", Anyone(PlatformAdmin) => history::frame;
    }
}

/// Exec operations. They have no body timeout, because a session may be idle for hours.
pub(crate) fn exec_routes() -> Routes {
    routes! {
        Runs:
        /// Execute a program in a live run, or reach one of its ports
        /// `platform exec` uses it. The request and response form a bidirectional protobuf stream.
        enter_run = POST "/v1/runs/{run}/enter", Owner => exec::exec;
    }
}
