//! State invariants. Tests and simulations check them after every event.

use super::data::State;
use crate::runs::RunPhase;
use platform_spec::{RankPhase, WHOLE_DEVICE_MILLI};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Identifier of the invariant, such as `I1`.
    pub invariant: &'static str,
    pub detail: String,
}

fn violation(invariant: &'static str, detail: String) -> Violation {
    Violation { invariant, detail }
}

impl State {
    /// Checks all invariants that can be evaluated on a single state.
    pub fn violations(&self) -> Vec<Violation> {
        let mut violations = self.verify_capacity();
        violations.extend(self.verify_grants());
        violations.extend(self.verify_queues());
        let mut fresh = self.clone();
        fresh.reindex();
        let errors = self.check_dependency_invariants(&fresh);
        let errors = errors
            .into_iter()
            .chain(self.check_array_invariants(&fresh))
            .chain(self.check_provisioning_invariants())
            .chain(self.check_pipeline_invariants(&fresh));
        violations.extend(errors.map(|detail| violation("I6", detail)));
        violations.extend(self.verify_usage(&fresh));
        if self.derived.queues != fresh.derived.queues {
            let detail = "queue order differs after reindexing".to_owned();
            violations.push(violation("I11", detail));
        }
        violations.extend(self.verify_memory_caps());
        violations.extend(self.verify_budgets());
        let mismatches = self.check_meter_invariants().into_iter();
        violations.extend(mismatches.map(|detail| violation("I7", detail)));
        let mismatches = self.check_recent_use_invariants().into_iter();
        violations.extend(mismatches.map(|detail| violation("I9", detail)));
        violations
    }

    /// I1: on every device, granted compute and memory never exceed capacity.
    fn verify_capacity(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        for (name, node) in &self.nodes {
            for (device, grants) in node.description.devices.iter().zip(&node.devices) {
                let share: u32 = grants.holders.values().map(|grant| grant.share_milli).sum();
                let memory: u64 = grants.holders.values().map(|grant| grant.memory_mib).sum();
                if share > WHOLE_DEVICE_MILLI
                    || memory > device.memory_mib
                    || share != grants.share_milli
                    || memory != grants.memory_mib
                {
                    let detail = format!(
                        "{name} {}: {share} milli-GPUs and {memory} MiB granted",
                        device.id
                    );
                    violations.push(violation("I1", detail));
                }
            }
            let devices = node.description.devices.iter().zip(&node.devices);
            for (device, grants) in devices {
                if grants.is_withheld != node.is_device_blocked(&device.id) {
                    let detail = format!(
                        "{name} {}: is_withheld={} does not match the device's faults",
                        device.id, grants.is_withheld
                    );
                    violations.push(violation("I1", detail));
                }
            }
            // Reserved CPU and memory may exceed capacity, because a node can re-register with less than is allocated.
            // The node then accepts no new runs until resources are released.
            let reserved = node
                .members
                .iter()
                .filter_map(|key| {
                    let attempt = self.runs.get(&key.run)?.attempt(key.attempt)?;
                    attempt.members.get(key.member as usize)
                })
                .fold((0, 0), |(cpu, memory), rank| {
                    (cpu + rank.cpu_milli, memory + rank.memory_mib)
                });
            if reserved != (node.cpu_reserved_milli, node.memory_reserved_mib) {
                let detail =
                    format!("{name}: reserved CPU or memory differs from the sum over ranks");
                violations.push(violation("I1", detail));
            }
        }
        violations
    }

    /// I2, I3: only live ranks of a run's latest attempt hold GPU shares.
    fn verify_grants(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        for (name, node) in &self.nodes {
            for key in node
                .members
                .iter()
                .chain(node.devices.iter().flat_map(|grants| grants.holders.keys()))
            {
                let live = self
                    .runs
                    .get(&key.run)
                    .and_then(|run| run.last_attempt())
                    .filter(|attempt| attempt.number == key.attempt)
                    .and_then(|attempt| attempt.members.get(key.member as usize))
                    .is_some_and(|rank| rank.phase != RankPhase::Ended && rank.node == *name);
                if !live {
                    let detail = format!("{name}: {key:?} holds resources but is not live");
                    violations.push(violation("I2", detail));
                }
            }
        }
        for run in self.runs.values() {
            for attempt in run.attempts.iter().rev().skip(1) {
                if !attempt.is_ended() {
                    let detail = format!(
                        "{} attempt {} is still live although a later attempt exists",
                        run.id, attempt.number
                    );
                    violations.push(violation("I3", detail));
                }
            }
        }
        violations
    }

    fn verify_queues(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        let in_queues: usize = self
            .pools
            .keys()
            .map(|pool| self.derived.queues.waiting(pool))
            .sum();
        let queued = in_queues + self.held_count() + self.derived.awaiting_data.len();
        let mut expected = 0;
        for run in self.runs.values() {
            let in_queue = self.derived.queues.contains(run);
            expected += usize::from(run.phase == RunPhase::Queued);
            let waits = run.phase == RunPhase::Queued && !self.is_held(run);
            let active = run.phase == RunPhase::Active;
            let alive = run
                .last_attempt()
                .is_some_and(|attempt| !attempt.is_ended());
            let stopping = alive
                && run
                    .last_attempt()
                    .is_some_and(|attempt| attempt.stopping.is_some());
            if in_queue != waits
                || (run.hold.is_some() && !active && run.phase != RunPhase::Held)
                || self.derived.awaiting_data.contains(&run.id) != run.prefetch.is_some()
                || active != alive
                || self.derived.active.contains(&run.id) != alive
                || self.derived.stopping.contains(&run.id) != stopping
                || self.live.contains(&run.id) == run.is_ended()
            {
                let detail = format!(
                    "{}: phase {:?}, queued {in_queue}, alive {alive}",
                    run.id, run.phase
                );
                violations.push(violation("I6", detail));
            }
        }
        if queued != expected {
            let detail = format!("{queued} runs in queues, expected {expected}");
            violations.push(violation("I6", detail));
        }
        violations
    }

    /// I9: usage and capacity counters match the grants, and only preemptible runs borrow.
    fn verify_usage(&self, fresh: &Self) -> Vec<Violation> {
        let mut violations = Vec::new();
        if self.derived.capacity != fresh.derived.capacity {
            let detail = format!(
                "capacity is {:?}, expected {:?}",
                self.derived.capacity, fresh.derived.capacity
            );
            violations.push(violation("I9", detail));
        }
        if (&self.derived.timers, &self.derived.queues)
            != (&fresh.derived.timers, &fresh.derived.queues)
        {
            let detail = format!(
                "timers or queues differ after reindexing: {:?}",
                self.derived.timers
            );
            violations.push(violation("I6", detail));
        }
        if self.derived.limited_use != fresh.derived.limited_use {
            let detail = format!(
                "use of usage limits differs after reindexing: {:?}",
                self.derived.limited_use
            );
            violations.push(violation("I9", detail));
        }
        if self.derived.preemptible != fresh.derived.preemptible {
            let detail = format!(
                "preemptible runs are {:?}, expected {:?}",
                self.derived.preemptible, fresh.derived.preemptible
            );
            violations.push(violation("I9", detail));
        }
        if self.derived.non_preemptible != fresh.derived.non_preemptible
            || self.derived.without_gpus != fresh.derived.without_gpus
            || self.derived.first_calls != fresh.derived.first_calls
        {
            let detail = "non-preemptible runs differ after reindexing".to_owned();
            violations.push(violation("I9", detail));
        }
        for (label, counted, summed) in [
            ("used", &self.derived.used_milli, &fresh.derived.used_milli),
            (
                "stopping",
                &self.derived.stopping_milli,
                &fresh.derived.stopping_milli,
            ),
        ] {
            if counted != summed {
                let detail = format!("{label}: {counted:?} counted, {summed:?} granted");
                violations.push(violation("I9", detail));
            }
        }
        if self.derived.model_use != fresh.derived.model_use {
            let detail = format!(
                "usage by GPU model: {:?} counted, {:?} granted",
                self.derived.model_use, fresh.derived.model_use
            );
            violations.push(violation("I9", detail));
        }
        if self.derived.memory_sums_mib != fresh.derived.memory_sums_mib {
            let detail = format!(
                "total GPU memory: {:?} counted, {:?} granted",
                self.derived.memory_sums_mib, fresh.derived.memory_sums_mib
            );
            violations.push(violation("I13", detail));
        }
        for run in self.active_runs() {
            let recorded = run
                .last_attempt()
                .map_or(0, |attempt| attempt.borrowed_milli);
            if recorded > 0 && !run.spec.preemptible {
                let detail = format!("{}: borrows quota but is not preemptible", run.id);
                violations.push(violation("I9", detail));
            }
        }
        violations
    }

    /// I13: a budget's spend equals the charges of its runs, and `reached` is set exactly when it is exhausted.
    fn verify_budgets(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        for account in self.budgets() {
            let meter = &account.meter;
            let charged = self.charged_to(&account.budget, meter.period_start_us);
            let counted = (meter.spent(self.time_us), meter.rate());
            let is_spent = counted.0 >= account.budget.amount_charge();
            if counted != charged || meter.reached != is_spent {
                let detail = format!(
                    "budget {}: {counted:?} counted, {charged:?} charged, reached {}",
                    account.budget.name, meter.reached
                );
                violations.push(violation("I13", detail));
            }
        }
        violations
    }

    /// I13: no run holds more GPU memory than the cap for its ML model.
    fn verify_memory_caps(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        for id in &self.live {
            let Some(run) = self.runs.get(id) else {
                continue;
            };
            let Some(requested) = run.spec.gpu_memory_mib else {
                continue;
            };
            for grant in run
                .last_attempt()
                .into_iter()
                .flat_map(|attempt| &attempt.members)
                .flat_map(|m| &m.devices)
            {
                if grant.memory_mib > requested {
                    let detail = format!(
                        "{id}: {} MiB granted, {requested} requested",
                        grant.memory_mib
                    );
                    violations.push(violation("I13", detail));
                }
            }
        }
        violations
    }
}
