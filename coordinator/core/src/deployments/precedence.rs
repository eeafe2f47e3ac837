//! Gives each tenant's quota to its production runs, the most urgent first. Runs after every log entry.
//!
//! A run that fits next to the tenant's non-preemptible runs gets first call. A replacement that does not fit may borrow
//! idle GPUs, and is preemptible until it fits: that is how a rollout or a drain overlaps old and new replicas when they
//! fill the quota. Growth that does not fit waits like any other run.

use super::replicas::replicas_taken_over;
use super::types::{Deployment, Release};
use crate::quotas::CommittedQuota;
use crate::runs::{Run, RunPhase};
use crate::state::{State, index_preemptible};
use coordinator_admission::releases::Goal;
use platform_spec::{PRODUCTION_LEVEL, Precedence, RunId};
use std::cmp::Reverse;
use std::sync::Arc;

impl State {
    pub(crate) fn assign_precedence(&mut self) {
        if self.rules < PRODUCTION_LEVEL {
            return;
        }
        let mut requests = Vec::new();
        for deployment in self.deployments.values() {
            let releases = deployment.releases.values();
            for release in releases
                .filter(|release| release.goal == Goal::Production && !release.phase.is_ended())
            {
                requests.extend(self.quota_requests(deployment, release));
            }
        }
        if requests.is_empty() {
            return;
        }
        requests.sort_by_key(|(run, precedence)| (Reverse(*precedence), placed_first(run)));

        let mut committed = CommittedQuota::without(self, |_| false);
        let mut changes = Vec::new();
        for (run, precedence) in requests {
            let (precedence, preemptible) = if committed.try_add(run, 1) {
                (Some(precedence), false)
            } else if precedence == Precedence::Growth && run.phase == RunPhase::Queued {
                (None, false)
            } else {
                (Some(precedence), true)
            };
            if (precedence, preemptible) != (run.spec.precedence(), run.spec.preemptible) {
                changes.push((run.id, precedence, preemptible));
            }
        }

        for (id, precedence, preemptible) in changes {
            self.set_precedence(id, precedence, preemptible);
        }
    }

    /// Returns a release's runs that hold no quota yet: those that wait, and those that borrow.
    fn quota_requests(
        &self,
        deployment: &Deployment,
        release: &Release,
    ) -> Vec<(&Run, Precedence)> {
        let needs_quota = |run: &Run| run.phase == RunPhase::Queued || run.can_be_preempted();
        let all = || {
            release
                .validation
                .iter()
                .chain(&release.runs)
                .filter_map(|id| self.runs.get(id))
        };
        let Some(sample) = all().find(|run| needs_quota(run)) else {
            return Vec::new();
        };

        let (urgent, count) = match release.established_replicas {
            // Replicas that keep failing must not preempt the version that would fix them.
            Some(count) if release.is_crash_looping() => (Precedence::Rollout, count),
            Some(count) => (Precedence::Recovery, count),
            None if self.fits_in_place_of_production(deployment, release, sample) => (
                Precedence::Rollout,
                replicas_taken_over(deployment, release),
            ),
            None => (Precedence::Growth, 0),
        };

        // The room that production has given up must not go to another deployment's rollout.
        let owed = deployment.owed_replicas(release).min(count);
        let precedence_at = |position| match position {
            _ if position < owed => Precedence::Recovery,
            _ if position < count => urgent,
            _ => Precedence::Growth,
        };

        let outgoing = self.replica_sets(release).outgoing;
        let mut staying: Vec<&Run> = all()
            .filter(|run| !run.is_ended() && run.cancelled.is_none() && !outgoing.contains(&run.id))
            .collect();
        staying.sort_by_key(|run| placed_first(run));
        (0..)
            .zip(staying)
            .filter(|(_, run)| needs_quota(run))
            .map(|(position, run)| (run, precedence_at(position)))
            .collect()
    }

    /// Whether `release` is a rollout that needs no more GPUs than production, or fits the quota once that has retired.
    fn fits_in_place_of_production(
        &self,
        deployment: &Deployment,
        release: &Release,
        sample: &Run,
    ) -> bool {
        let Some(old) = deployment
            .production_release()
            .filter(|_| deployment.is_successor(release))
        else {
            return false;
        };

        let old_replica = old
            .admitted_replica
            .as_ref()
            .filter(|spec| spec.pool == sample.spec.pool);
        let old_milli = old_replica.map_or(0, |spec| spec.gpu_milli())
            * u64::from(old.established_replicas.unwrap_or(0));
        let is_gone = |run: &Run| old.runs.contains(&run.id) || release.runs.contains(&run.id);
        sample.spec.gpu_milli() * u64::from(release.replicas) <= old_milli
            || CommittedQuota::without(self, is_gone).try_add(sample, release.replicas)
    }

    fn set_precedence(&mut self, id: RunId, precedence: Option<Precedence>, preemptible: bool) {
        // The indexes are keyed by both fields.
        self.dequeue(id);
        let Some(run) = self.runs.get_mut(&id) else {
            return;
        };
        index_preemptible(&mut self.derived.preemptible, run, false);

        let spec = Arc::make_mut(&mut run.spec);
        spec.preemptible = preemptible;
        if let Some(serving) = &mut spec.serving {
            serving.precedence = precedence;
        }

        if run.phase == RunPhase::Queued {
            if run.has_claim {
                self.derived.preemptors.insert(id);
            }
            return self.enqueue(id);
        }

        index_preemptible(&mut self.derived.preemptible, run, true);
        if !preemptible && let Some(attempt) = run.attempts.last_mut() {
            attempt.borrowed_milli = 0;
            self.derived.non_preemptible.insert(id);
        }
        // The planner caches which runs of a node are preemptible.
        self.mark_end_time_changed(id);
    }
}

fn placed_first(run: &Run) -> (bool, RunId) {
    (run.phase != RunPhase::Active, run.id)
}
