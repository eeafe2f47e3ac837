//! Keeps each job and its nodes consistent with the job's run, the host's reports and the time.

use super::commands::ReportJobs;
use super::types::Job;
use crate::nodes::{Node, NodeCondition};
use crate::notifications::truncate_with_ellipsis;
use crate::runs::{Attempt, EndKind, RankEnd, Run, RunPhase, StopReason};
use crate::state::{Event, State};
use platform_spec::provisioning::{JobState, JobStatus};
use platform_spec::{NodeName, PoolName};
use std::collections::BTreeSet;

const MAX_TEXT_BYTES: usize = 1000;
/// How long the job of a lost node is kept, so that its agent can reconnect and upload what it has.
const LOST_NODE_TIMEOUT_MS: u64 = 30 * 60 * 1000;
/// Evictions count as losses once this many attempts in a row have not started, so that they cannot repeat forever.
const MAX_UNSTARTED_ATTEMPTS: usize = 3;
const MAX_BACKOFF_SECONDS: u64 = 30;

/// Makes text from a host or an agent safe to store and print.
pub(super) fn one_line(text: &str) -> String {
    let text = text.replace(char::is_control, " ").trim().to_owned();
    if text.len() <= MAX_TEXT_BYTES {
        return text;
    }
    truncate_with_ellipsis(&text, MAX_TEXT_BYTES - '…'.len_utf8())
}

impl State {
    /// Returns a node's job. A job has the name of its first node, so that name finds it even after the node has left.
    pub fn job_of(&self, node: &NodeName) -> Option<&Job> {
        let pool = self.provisioned.get(self.provisioned_pool_of(node)?)?;
        let name = self
            .nodes
            .get(node)
            .and_then(|node| node.provisioned.as_ref()?.job.as_deref());
        pool.jobs.get(name.unwrap_or(node.as_str()))
    }

    pub(super) fn job_mut(&mut self, first_node: &NodeName) -> Option<&mut Job> {
        let mut pools = self.provisioned.values_mut();
        pools.find_map(|pool| pool.jobs.get_mut(first_node.as_str()))
    }

    /// Returns the job for whose agents the run is waiting.
    pub fn awaited_job(&self, run: &Run) -> Option<&Job> {
        let rank = run.live_ranks().next().filter(|_| run.awaits_host())?;
        self.job_of(&rank.node)
    }

    fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.provisioned
            .values()
            .flat_map(|pool| pool.jobs.values())
    }

    /// Returns the first node of each matching job.
    pub(super) fn jobs_where(&self, matches: impl Fn(&Job) -> bool) -> Vec<NodeName> {
        let jobs = self.jobs().filter(|job| matches(job));
        jobs.filter_map(|job| job.nodes.first().cloned()).collect()
    }

    pub(super) fn nodes_of<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = &'a Node> {
        job.nodes.iter().filter_map(|name| self.nodes.get(name))
    }

    fn attempt_on(&self, job: &Job) -> Option<&Attempt> {
        let (run, number) = job.last_attempt;
        self.runs.get(&run)?.attempt(number)
    }

    pub(super) fn is_awaited(&self, job: &Job) -> bool {
        self.attempt_on(job)
            .is_some_and(|attempt| attempt.awaits_host && !attempt.is_ended())
    }

    /// Reduces a provisioner's report to what it would change. Returns `None` if that is nothing.
    pub fn job_changes(&self, mut report: ReportJobs) -> Option<ReportJobs> {
        let pool = self.provisioned.get(&report.pool)?;
        report.error = report.error.as_deref().map(one_line);
        report.jobs.retain(|name, new| {
            let Some(old) = pool.jobs.get(name).map(|job| &job.status) else {
                return false;
            };
            new.reason = new.reason.as_deref().map(one_line);
            // The report about a job that has vanished no longer has these.
            new.host_id = new
                .host_id
                .as_deref()
                .or(old.host_id.as_deref())
                .map(one_line);
            new.started_us = new.started_us.or(old.started_us);
            !old.state.is_terminal() && new != old
        });
        (!report.jobs.is_empty() || report.error != pool.error).then_some(report)
    }

    pub(super) fn report_jobs(&mut self, report: &ReportJobs) -> Vec<Event> {
        let Some(report) = self.job_changes(report.clone()) else {
            return Vec::new();
        };
        let mut changed = Vec::new();
        if let Some(pool) = self.provisioned.get_mut(&report.pool) {
            pool.error = report.error;
            for (name, status) in report.jobs {
                if let Some(job) = pool.jobs.get_mut(&name) {
                    job.status = status;
                    changed.push(job.clone());
                }
            }
        }
        let mut events = vec![Event::JobsChanged { pool: report.pool }];
        for job in changed {
            for node in &job.nodes {
                self.meter_job(node, &job.status);
            }
            if let Some(message) = job.end_message() {
                events.extend(self.end_job(&job, &message));
            }
        }
        events
    }

    /// Handles the host's report that a job is over. A rank that may have started stays until its node's lease expires,
    /// because a host also gives up on machines that it cannot reach.
    fn end_job(&mut self, job: &Job, message: &str) -> Vec<Event> {
        let is_eviction = job.status.state == JobState::Ended;
        let mut events = Vec::new();
        for name in &job.nodes {
            self.start_leaving(name, message);
            if is_eviction {
                events.extend(self.evict_for_host(name));
            }
            events.push(Event::NodeChanged { node: name.clone() });
        }
        if self.is_awaited(job) {
            events.extend(self.fail_to_start(job, message));
        } else if is_eviction && self.nodes_of(job).any(Node::is_lost) {
            self.refund_loss(job);
        }
        events
    }

    /// Takes back the loss that was counted if a node's lease expired before its job was known to be evicted.
    fn refund_loss(&mut self, job: &Job) {
        let was_counted = self.attempt_on(job).is_some_and(|attempt| {
            attempt
                .end
                .as_ref()
                .is_some_and(|end| end.kind == EndKind::Lost)
                && attempt.started_us.is_some()
                && matches!(attempt.stopping, None | Some(StopReason::MemberFailed))
        });
        if let Some(run) = self.runs.get_mut(&job.last_attempt.0)
            && was_counted
            && !run.is_ended()
        {
            run.losses = run.losses.saturating_sub(1);
        }
    }

    /// Stops the run on a node that the host is taking away, at no cost to its retries.
    pub(super) fn evict_for_host(&mut self, name: &NodeName) -> Vec<Event> {
        let key = self.nodes.get(name).and_then(|node| node.members.first());
        let Some(run) = key.and_then(|key| self.runs.get_mut(&key.run)) else {
            return Vec::new();
        };
        let unstarted = run.attempts.iter().rev().take_while(|attempt| {
            let preemptor = attempt.stopping.as_ref().and_then(StopReason::preemptor);
            attempt.started_us.is_none() && preemptor.is_none()
        });
        if unstarted.count() > MAX_UNSTARTED_ATTEMPTS {
            // The agent stops the rank by itself, which counts as a loss.
            return Vec::new();
        }
        // Another rank may have crashed on its broken connection to this node before the eviction was known.
        if let Some(attempt) = run.attempts.last_mut()
            && attempt.stopping == Some(StopReason::MemberFailed)
        {
            attempt.stopping = Some(StopReason::Evicted);
        }
        let id = run.id;
        self.stop_attempt(id, StopReason::Evicted)
    }

    /// Ends the attempt that waits for a job, and delays the next one if this counted as a loss.
    pub(super) fn fail_to_start(&mut self, job: &Job, message: &str) -> Vec<Event> {
        let is_loss = self
            .attempt_on(job)
            .is_some_and(|attempt| attempt.stopping.is_none());
        let kind = if is_loss {
            EndKind::LaunchFailed { node_fault: true }
        } else {
            EndKind::Stopped
        };
        let mut events = Vec::new();
        for name in &job.nodes {
            events.extend(self.release_rank_on(name, kind.clone(), message));
        }
        let run = self.runs.get(&job.run);
        if let Some(run) = run.filter(|run| is_loss && run.phase == RunPhase::Queued) {
            let seconds = 2_u64.saturating_pow(run.losses).min(MAX_BACKOFF_SECONDS);
            self.set_hold(
                job.run,
                Some(self.time_us.saturating_add(seconds * 1_000_000)),
            );
        }
        events
    }

    pub(super) fn release_rank_on(
        &mut self,
        name: &NodeName,
        kind: EndKind,
        message: &str,
    ) -> Vec<Event> {
        let Some(&key) = self.nodes.get(name).and_then(|node| node.members.first()) else {
            return Vec::new();
        };
        let message = message.to_owned();
        self.release(key, RankEnd { kind, message }, self.time_us)
    }

    /// Whether an exhausted budget forbids the start of the run that waits for this job (I13).
    pub(super) fn is_over_budget(&self, job: &Job) -> bool {
        let is_blocked = |run: &Run| self.is_budget_blocked(&run.tenant, &run.spec);
        self.is_awaited(job) && self.runs.get(&job.run).is_some_and(is_blocked)
    }

    fn job_due_us(&self, job: &Job) -> Option<u64> {
        self.is_over_budget(job)
            .then_some(self.time_us)
            .or(job.due_us)
    }

    pub(crate) fn next_job_timer_us(&self) -> Option<u64> {
        self.jobs().filter_map(|job| self.job_due_us(job)).min()
    }

    pub(crate) fn expire_job_timers(&mut self) -> Vec<Event> {
        let due = self.jobs_where(|job| {
            self.job_due_us(job)
                .is_some_and(|at_us| at_us <= self.time_us)
        });
        due.iter().flat_map(|job| self.reconcile_job(job)).collect()
    }

    /// Reconciles the jobs that `events` affect, and returns the resulting events.
    pub(crate) fn reconcile_jobs(&mut self, events: &[Event]) -> Vec<Event> {
        if self.provisioned.is_empty() {
            return Vec::new();
        }
        let affected = events.iter().filter_map(|event| match event {
            Event::NodeChanged { node } | Event::MemberChanged { node, .. } => self.job_of(node),
            Event::RunPlaced { run } | Event::RunStopping { run } => {
                self.job_of(&self.runs.get(run)?.last_attempt()?.members.first()?.node)
            }
            _ => None,
        });
        let mut jobs: BTreeSet<NodeName> = affected
            .filter_map(|job| job.nodes.first().cloned())
            .collect();
        // A placement may have retired idle nodes to make room.
        if events
            .iter()
            .any(|event| matches!(event, Event::RunPlaced { .. }))
        {
            jobs.extend(self.jobs_where(|job| {
                job.idle_since_us.is_some() && self.nodes_of(job).any(Node::is_retired)
            }));
        }
        jobs.iter()
            .flat_map(|job| self.reconcile_job(job))
            .collect()
    }

    /// Makes every change that is due for a job and its nodes, and sets its timer. Idempotent.
    pub(super) fn reconcile_job(&mut self, first_node: &NodeName) -> Vec<Event> {
        let pool = self.provisioned_pool_of(first_node).cloned();
        let Some((pool, mut job)) = pool.zip(self.job_of(first_node).cloned()) else {
            return Vec::new();
        };
        job.due_us = None;
        let mut events = Vec::new();
        if self.is_awaited(&job) {
            events.extend(self.reconcile_waiting_run(&pool, &mut job));
        }
        let idle_since_us = job.idle_since_us.take().unwrap_or(self.time_us);
        for name in job.nodes.clone() {
            events.extend(self.reconcile_node(&pool, &mut job, &name, idle_since_us));
        }
        for name in &job.nodes {
            if self.nodes.get(name).is_none_or(Node::is_retired) {
                events.extend(self.stop_waiting_for(name));
            }
        }
        self.resize_pool(&pool, self.max_nodes(&pool));
        let is_empty = self.nodes_of(&job).next().is_none();
        if is_empty && !job.is_released {
            job.is_released = true;
            events.push(Event::JobsChanged { pool: pool.clone() });
        }
        if is_empty && !job.is_claimed {
            job.status = JobStatus::new(JobState::Ended, None);
            for name in &job.nodes {
                self.meter_job(name, &job.status);
            }
        }
        if let Some(pool) = self.provisioned.get_mut(&pool) {
            if is_empty && job.status.state.is_terminal() {
                pool.jobs.remove(&job.name);
            } else {
                pool.jobs.insert(job.name.clone(), job);
            }
        }
        events
    }

    /// Whether `at_us` has passed. If not, the job is reconciled again at that time.
    fn is_due(&self, job: &mut Job, at_us: u64) -> bool {
        if at_us > self.time_us {
            job.due_us = Some(job.due_us.unwrap_or(at_us).min(at_us));
        }
        at_us <= self.time_us
    }

    /// Ends the wait for a job if the run is being stopped. No agent has received the run, so none needs to confirm.
    fn reconcile_waiting_run(&mut self, pool: &PoolName, job: &mut Job) -> Vec<Event> {
        let mut message = "its job had not started yet";
        let mut events = Vec::new();
        if let Some(run) = self.runs.get(&job.run)
            && run
                .start_by_us()
                .is_some_and(|at_us| self.is_due(job, at_us))
        {
            let missed = run.missed_start_deadline();
            events.extend(
                self.cancel(job.run, &missed.by, missed.reason)
                    .unwrap_or_default(),
            );
        } else if self.is_over_budget(job) {
            message = "a budget was exhausted while it waited for its job";
            events.extend(self.stop_attempt(job.run, StopReason::Evicted));
        } else if !job.is_claimed && job.nodes.len() > self.max_nodes(pool) as usize {
            // No provisioner would create this job, so it would block the pool forever.
            message = "the pool has shrunk below the size of its job";
            events.extend(self.stop_attempt(job.run, StopReason::Evicted));
        } else if job.is_released {
            events.extend(self.stop_attempt(job.run, StopReason::Evicted));
        }
        if self
            .attempt_on(job)
            .is_some_and(|attempt| attempt.stopping.is_some())
        {
            job.due_us = None;
            events.extend(self.fail_to_start(job, message));
        }
        events
    }

    fn reconcile_node(
        &mut self,
        pool: &PoolName,
        job: &mut Job,
        name: &NodeName,
        idle_since_us: u64,
    ) -> Vec<Event> {
        let Some(node) = self.nodes.get(name) else {
            return Vec::new();
        };
        if let Some(message) = job.end_message().filter(|_| node.is_lost()) {
            let mut events = self.release_rank_on(name, EndKind::Lost, &message);
            events.extend(self.remove_node(name));
            return events;
        }
        if !node.members.is_empty() {
            return Vec::new();
        }
        let was_never_used = self
            .attempt_on(job)
            .is_some_and(|attempt| attempt.awaits_host);
        let run = self.runs.get(&job.last_attempt.0);
        let wait_ms = run.and_then(|run| run.reconnect_timeout_ms(&EndKind::Lost));
        let wait_us = LOST_NODE_TIMEOUT_MS
            .max(wait_ms.unwrap_or(0))
            .saturating_mul(1000);
        if was_never_used
            || node.is_given_up
            || node
                .lost_us
                .is_some_and(|at_us| self.is_due(job, at_us.saturating_add(wait_us)))
        {
            return self.remove_node(name);
        }
        let idle_timeout_ms = self
            .provisioning(pool)
            .map_or(0, |settings| settings.idle_timeout_ms);
        let reason = if job.nodes.len() > 1 {
            "its part of a multi-node run has ended"
        } else if node.is_leaving() || !is_usable(node) {
            "it cannot take further runs"
        } else if self.is_shrinking(pool) {
            "the pool has shrunk"
        } else if node.is_lost() {
            return Vec::new();
        } else if self.is_due(job, idle_since_us.saturating_add(idle_timeout_ms * 1000)) {
            "it reached the pool's idle timeout"
        } else {
            job.idle_since_us = Some(idle_since_us);
            return Vec::new();
        };
        self.dismiss(job, name, reason)
    }

    /// Retires a node. Its agent is dismissed only after the job's last rank, since a host may end a job with its first
    /// agent.
    fn dismiss(&mut self, job: &Job, name: &NodeName, reason: &str) -> Vec<Event> {
        let is_over = self.attempt_on(job).is_none_or(Attempt::is_ended);
        let node = self.provisioned_node_mut(name);
        let Some(node) = node.filter(|node| !node.is_retired || node.is_dismissed != is_over)
        else {
            return Vec::new();
        };
        node.is_dismissed = is_over;
        self.start_leaving(name, reason);
        self.retire_node(name);
        vec![Event::NodeChanged { node: name.clone() }]
    }
}

/// Whether a node has no cordon and no fault. A new job is cheaper than a repair.
fn is_usable(node: &Node) -> bool {
    matches!(node.condition, NodeCondition::Ready | NodeCondition::Lost)
        && node.launch_failures == 0
        && !node.faults.iter().any(|fault| fault.blocks_placement())
}
