//! Checks I15: production returns to its replica count, and until it does, its owner is told why not.
//!
//! A replica counts if its simulated process would answer a request. Whether a missing one could start is decided by
//! counting GPUs, without the scheduler, the quota rules or the product's explanation.

use crate::guardrails::Guardrails;
use crate::releases::{Target, deployment_of, replicas, reported_ready};
use coordinator_core::deployments::{Deployment, Release};
use coordinator_core::nodes::Node;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use coordinator_scheduler::explain::{outage_cause, replica_status};
use platform_spec::{ModelName, PRODUCTION_LEVEL, RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

pub const CHECK_INTERVAL_US: u64 = 500_000;
/// Time for an agent to find the leader after the faults, and to report.
const REPORT_US: u64 = 20_000_000;
/// Covers a report, a hung replica's grace period and a preempted run's, and the replacement's start.
const RECOVERY_US: u64 = 90_000_000;
const ROLLOUT_US: u64 = 120_000_000;
const DOWN_NOTICE_US: u64 = 10_000_000 + REPORT_US;
const DEGRADED_NOTICE_US: u64 = 60_000_000 + REPORT_US;

/// Something that the platform must do within a time limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    Recover,
    FinishRollout,
    ShowOutage,
    NotifyDown,
    NotifyDegraded,
    EndOutage,
}

impl Duty {
    fn limit_and_failure(self) -> (u64, &'static str) {
        match self {
            Self::Recover => (RECOVERY_US, "has not recovered"),
            Self::FinishRollout => (ROLLOUT_US, "has not finished its rollout or restart"),
            Self::ShowOutage => (REPORT_US, "shows no outage"),
            Self::NotifyDown => (DOWN_NOTICE_US, "is down without a notice"),
            Self::NotifyDegraded => (DEGRADED_NOTICE_US, "is degraded without a notice"),
            Self::EndOutage => (REPORT_US, "still reports an outage"),
        }
    }
}

/// What the oracle knows at one moment.
pub struct Cluster<'a> {
    pub state: &'a State,
    pub guardrails: &'a Guardrails,
    /// Runs whose process would answer a request.
    pub answering: BTreeSet<RunId>,
}

/// The time for which each duty has been open in the current stage.
#[derive(Default)]
pub struct Recovery {
    open_us: BTreeMap<(ModelName, Duty), u64>,
}

impl Recovery {
    /// Returns whether no duty is open, or the violation if one is overdue.
    pub fn check(&mut self, cluster: &Cluster<'_>) -> Result<bool, String> {
        let mut is_settled = true;
        for production in cluster.productions() {
            let model = &production.deployment.model;
            let duties = production.open_duties();
            // Each outage has its own notices. Other times add up, so that flapping does not reset them.
            for notice in [Duty::NotifyDown, Duty::NotifyDegraded] {
                if !duties.contains(&notice) {
                    self.open_us.remove(&(model.clone(), notice));
                }
            }

            for duty in duties {
                is_settled = false;
                let open_us = self.open_us.entry((model.clone(), duty)).or_default();
                *open_us += CHECK_INTERVAL_US;

                let (limit_us, failure) = duty.limit_and_failure();
                if *open_us > limit_us {
                    let seconds = limit_us / 1_000_000;
                    return Err(format!(
                        "{model} {failure} after {seconds} s: {}",
                        production.describe()
                    ));
                }
            }
        }
        Ok(is_settled)
    }
}

/// Returns a violation if agents have reported too few replicas and the state has no outage with a cause.
/// This must hold after every log entry, also during faults.
pub fn unexplained_shortage(state: &State, guardrails: &Guardrails) -> Option<String> {
    if state.rules() < PRODUCTION_LEVEL {
        return None;
    }
    guardrails
        .releases
        .targets
        .iter()
        .find_map(|(model, target)| {
            let deployment = &state.deployments()[model];
            let ready: u32 = routed(deployment)
                .map(|release| reported_ready(state, release))
                .sum();
            let is_explained = || {
                deployment.outage.is_some()
                    && outage_cause(state, deployment).is_some_and(|cause| !cause.is_empty())
            };
            (ready < target.requested && !is_explained()).then(|| {
                format!(
                    "{model} has {ready} of {} replicas, but no outage with a cause",
                    target.requested
                )
            })
        })
}

/// Returns the releases behind the production URL.
fn routed(deployment: &Deployment) -> impl Iterator<Item = &Release> {
    let releases = deployment.releases.iter();
    releases
        .filter(|(version, _)| {
            deployment.production == Some(**version) || deployment.weight_percent(**version) > 0
        })
        .map(|(_, release)| release)
}

impl Cluster<'_> {
    pub fn productions(&self) -> impl Iterator<Item = Production<'_>> {
        self.guardrails
            .releases
            .targets
            .iter()
            .map(|(model, target)| {
                let deployment = &self.state.deployments()[model];
                let runs = routed(deployment).flat_map(|release| &release.runs);
                Production {
                    cluster: self,
                    deployment,
                    release: &deployment.releases[&target.version],
                    target: *target,
                    serving: runs
                        .filter(|run| self.answering.contains(run))
                        .copied()
                        .collect(),
                }
            })
    }

    fn held_milli(&self, tenant: &TenantName, counts: impl Fn(&Run) -> bool) -> u64 {
        let runs = self.state.active_runs();
        runs.filter(|run| run.tenant == *tenant && counts(run))
            .map(Run::held_milli)
            .sum()
    }
}

/// A deployment that has a version in production.
pub struct Production<'a> {
    cluster: &'a Cluster<'a>,
    deployment: &'a Deployment,
    release: &'a Release,
    target: Target,
    /// Replicas that answer requests to the production URL.
    serving: BTreeSet<RunId>,
}

impl Production<'_> {
    pub fn is_short(&self) -> bool {
        self.serving.len() < self.target.requested as usize
    }

    fn open_duties(&self) -> Vec<Duty> {
        let is_short = self.is_short();
        let mut duties = Vec::new();
        if is_short && self.obstacle().is_none() {
            duties.push(Duty::Recover);
        }
        // Earlier rules have neither outages nor rolling updates. They are judged only by whether replicas return.
        if self.cluster.state.rules() < PRODUCTION_LEVEL {
            return duties;
        }

        let has_outage = self.deployment.outage.is_some();
        let is_notified_down = self.last_notice_says("is down");
        let is_notified = is_notified_down || self.last_notice_says("is degraded");
        let is_complete =
            self.release.runs.intersection(&self.serving).count() >= self.target.requested as usize;
        let conditions = [
            (Duty::ShowOutage, is_short && !has_outage),
            (
                Duty::NotifyDown,
                self.serving.is_empty() && !is_notified_down,
            ),
            (Duty::NotifyDegraded, is_short && !is_notified),
            (Duty::EndOutage, is_complete && (has_outage || is_notified)),
            (Duty::FinishRollout, !is_short && self.can_finish_rollout()),
        ];
        duties.extend(
            conditions
                .into_iter()
                .filter_map(|(duty, is_open)| is_open.then_some(duty)),
        );
        duties
    }

    fn last_notice_says(&self, status: &str) -> bool {
        let channels = self.cluster.state.notifications().channels.iter();
        channels
            .flat_map(|channel| channel.queue.waiting())
            .rfind(|notice| notice.subject == self.deployment.model.as_str())
            .is_some_and(|notice| notice.title.ends_with(status))
    }

    /// Returns the reason for which the next missing replica need not start, if there is one.
    pub fn obstacle(&self) -> Option<&'static str> {
        let Cluster {
            state, guardrails, ..
        } = self.cluster;
        let tenant = &self.deployment.tenant;
        let budget = guardrails.exhausted_budgets.get(tenant);
        if budget.is_some_and(|budget| budget.stop_production) {
            return Some("production short: stopped by its budget");
        }

        let is_growth = self.serving.len() >= self.target.reached as usize;
        let policy = state.policy();
        let breaks_policy = policy
            .required_tags
            .keys()
            .any(|tag| !self.release.spec.request.tags.contains_key(tag))
            || policy
                .gpu_memory_caps_mib
                .contains_key(self.deployment.model.as_str());
        if is_growth && (budget.is_some() || breaks_policy) {
            return Some("production short: growth not admitted");
        }

        if !self.fits_quota(gpus(self.release)) {
            return Some("production short: quota too small");
        }
        let has_room = state
            .nodes()
            .values()
            .any(|node| self.obtainable_gpus(node) >= gpus(self.release));
        (!has_room).then_some("production short: no GPUs to take")
    }

    /// Whether a run of the same tenant is no reason for a replica to wait: preemptible batch work, or a run of this
    /// deployment that serves nobody.
    fn must_yield(&self, run: &Run) -> bool {
        match deployment_of(self.cluster.state, run) {
            Some((deployment, _)) => {
                deployment.model == self.deployment.model && !self.serving.contains(&run.id)
            }
            None => run.spec.preemptible,
        }
    }

    fn fits_quota(&self, more_gpus: u64) -> bool {
        let tenant = &self.deployment.tenant;
        let held_milli = self.cluster.held_milli(tenant, |run| !self.must_yield(run));
        self.cluster
            .guardrails
            .quota_milli(tenant)
            .is_none_or(|quota| held_milli + more_gpus * 1000 <= quota)
    }

    /// Counts a node's healthy GPUs that are idle, used by runs that must yield, or borrowed by other tenants.
    fn obtainable_gpus(&self, node: &Node) -> u64 {
        let Cluster {
            state, guardrails, ..
        } = self.cluster;
        if !node.is_ready() {
            return 0;
        }
        let devices = node.description.devices.iter().map(|device| &device.id);
        let mut obtainable: BTreeSet<_> =
            devices.filter(|id| !node.is_device_blocked(id)).collect();

        let mut reclaimed = BTreeSet::new();
        for key in &node.members {
            let run = &state.runs()[&key.run];
            let yields = if run.tenant == self.deployment.tenant {
                self.must_yield(run)
            } else {
                let rest_milli = self.cluster.held_milli(&run.tenant, |other| {
                    other.id != run.id && !reclaimed.contains(&other.id)
                });
                let is_borrowed = guardrails
                    .quota_milli(&run.tenant)
                    .is_some_and(|quota| rest_milli >= quota);
                run.spec.preemptible && is_borrowed
            };

            if yields {
                reclaimed.insert(run.id);
            } else {
                for grant in run.live_ranks().flat_map(|rank| &rank.devices) {
                    obtainable.remove(&grant.device);
                }
            }
        }
        obtainable.len() as u64
    }

    /// Whether a restart or a rollout is in progress for which the places of production's replicas are enough.
    fn can_finish_rollout(&self) -> bool {
        let state = self.cluster.state;
        let mut ranks = replicas(state, self.release).flat_map(Run::live_ranks);
        let are_places_usable = ranks.all(|rank| {
            let node = &state.nodes()[&rank.node];
            node.is_ready()
                && rank
                    .devices
                    .iter()
                    .all(|grant| !node.is_device_blocked(&grant.device))
        });

        // The only replica is not given up for an untried version.
        let has_rollout = self.target.requested > 1
            && self.deployment.releases.iter().any(|(version, new)| {
                *version != self.target.version
                    && !new.phase.is_ended()
                    && new.replicas <= self.target.requested
                    && gpus(new) <= gpus(self.release)
            });
        (has_rollout || self.release.restart_before.is_some())
            && are_places_usable
            && self.fits_quota(0)
    }

    fn describe(&self) -> String {
        let Cluster {
            state,
            guardrails,
            answering,
        } = self.cluster;
        let mut text = format!(
            "{} replicas answer, {:?}, quota {:?}",
            self.serving.len(),
            self.target,
            guardrails.quota_milli(&self.deployment.tenant)
        );

        let releases = self.deployment.releases.iter();
        for (version, release) in releases.filter(|(_, release)| !release.phase.is_ended()) {
            let waiting = replicas(state, release).find(|run| !answering.contains(&run.id));
            let status = waiting
                .map(|run| replica_status(state, run))
                .or(release.failure.clone());
            text += &format!(
                "; v{version} is {} with {} x {} GPUs, {:?} ({})",
                release.phase.as_str(),
                release.replicas,
                gpus(release),
                release.rolling_update,
                status.unwrap_or_default()
            );
        }
        text
    }
}

/// Returns the GPUs of one replica.
pub fn gpus(release: &Release) -> u64 {
    release.spec.gpus.unwrap_or(0).into()
}
