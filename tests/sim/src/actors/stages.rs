//! Leads a simulation from the end of its faults to the clean-up. A stage ends when production has recovered as far as
//! it can, and its owner has been notified of the rest (I15), and no run within its quota is owed a start (I16).

use super::users::{budget, node_repairs, with_all_tags};
use crate::Defect;
use crate::recovery::{CHECK_INTERVAL_US, Cluster, Recovery, gpus};
use crate::state::serving::Stage;
use crate::timing::STAGE_TIMEOUT_US;
use crate::world::{SimEvent, World};
use coordinator_core::commands::Command;
use coordinator_fixtures::{quota, submit};
use coordinator_scheduler::plan;
use platform_spec::{PoolName, RunId, TenantName, WorkloadSpec};
use std::collections::BTreeMap;

/// Consecutive checks without an open duty after which a stage ends.
const SETTLED_CHECKS: u32 = 3;
/// Covers an agent's way back to the leader, a preempted run's grace period, and the start of replicas that move.
const GUARANTEE_SLACK_US: u64 = 90_000_000;

impl World {
    pub fn check_recovery(&mut self) {
        // A lost exit report also stalls production, and I15 would hide that this defect tests I6.
        if self.planted == Some(Defect::EndToldOnce) {
            self.serving.stage = Stage::CleanUp;
        }
        if self.serving.stage == Stage::CleanUp {
            return;
        }
        self.schedule(CHECK_INTERVAL_US, SimEvent::CheckRecovery);
        self.advance_clocks_to_log_time();

        let is_owed_nothing = self.check_guarantee();

        let cluster = Cluster {
            state: &self.oracle.reference,
            guardrails: &self.oracle.guardrails,
            answering: self
                .answering_replicas()
                .iter()
                .map(|(_, key)| RunId(key.run))
                .collect(),
        };
        let is_settled = match self.oracle.recovery.check(&cluster) {
            Ok(is_settled) => is_settled,
            Err(message) => {
                self.log_live_runs();
                return self.oracle.record_violation(self.now_us, "I15", message);
            }
        };

        let is_quiet = is_settled
            && is_owed_nothing
            && self.serving.setup.is_empty()
            && self.are_calls_complete();
        self.serving.settled_checks = if is_quiet {
            self.serving.settled_checks + 1
        } else {
            0
        };
        if self.serving.settled_checks < SETTLED_CHECKS {
            return;
        }

        for production in cluster.productions() {
            let obstacle = production.obstacle().filter(|_| production.is_short());
            *self
                .faults
                .entry(obstacle.unwrap_or("production complete"))
                .or_default() += 1;
        }
        self.begin_next_stage();
    }

    /// Returns whether the stage may end as far as I16 is concerned.
    fn check_guarantee(&mut self) -> bool {
        let (state, watch) = (&self.oracle.reference, &mut self.oracle.guarantee);
        // Some policies protect borrowers for longer than a stage lasts.
        let is_checked = state.policy().minimum_run_ms * 1000 < STAGE_TIMEOUT_US
            && self.planted != Some(Defect::ReplicasAsBatchRuns);
        if !is_checked {
            return true;
        }

        let Err(violation) = watch.observe(
            state,
            &plan(state, state.time_us()),
            self.now_us,
            GUARANTEE_SLACK_US,
        ) else {
            return watch.is_settled();
        };
        self.log_live_runs();
        self.oracle
            .record_violation(self.now_us, "I16", format!("{violation:?}"));
        false
    }

    /// Gives the tenant without deployments the GPUs that no other tenant is guaranteed, and asks for up to a node.
    fn claim_quota(&mut self) {
        let (state, pool, owner) = (
            &self.oracle.reference,
            PoolName::default_pool(),
            TenantName::default_tenant(),
        );
        let total: u64 = state
            .nodes()
            .values()
            .map(|node| node.devices.len() as u64)
            .sum();
        let others = state
            .tenants()
            .values()
            .filter(|tenant| tenant.name != owner);
        let taken_milli: u64 = others
            .filter_map(|tenant| Some(tenant.quotas.get(&pool)?.quota_milli))
            .sum();
        let left = total.saturating_sub(taken_milli.div_ceil(1000));

        let spec = WorkloadSpec {
            cpu_milli: Some(8_000),
            memory_mib: Some(64 * 1024),
            ..with_all_tags(coordinator_fixtures::gpus(left.clamp(1, 4) as u32))
        };
        self.call(Some(Command::SetQuota(quota(
            owner.as_str(),
            left,
            None,
            None,
        ))));
        self.call(Some(submit(spec)));
    }

    fn begin_next_stage(&mut self) {
        let stage = match self.serving.stage {
            Stage::Healed => {
                self.fail_replicas();
                Stage::ReplicasFailed
            }
            Stage::ReplicasFailed => {
                for command in self.capacity_repairs() {
                    self.call(Some(command));
                }
                Stage::CapacityRestored
            }
            Stage::CapacityRestored => {
                self.update_deployments();
                Stage::Updated
            }
            Stage::Updated => {
                self.claim_quota();
                Stage::QuotaClaimed
            }
            Stage::QuotaClaimed | Stage::CleanUp => Stage::CleanUp,
        };

        self.log_line(|| format!("stage {stage:?} begins"));
        self.serving.stage = stage;
        self.serving.settled_checks = 0;
        self.oracle.recovery = Recovery::default();
        self.deadline_us = self.now_us + STAGE_TIMEOUT_US;
    }

    /// Returns the commands that give production what it needs, and no more. Spent budgets stay spent.
    fn capacity_repairs(&self) -> Vec<Command> {
        let state = &self.oracle.reference;
        let guardrails = &self.oracle.guardrails;
        let mut repairs: Vec<Command> = state.nodes().values().flat_map(node_repairs).collect();

        let stopping = guardrails
            .exhausted_budgets
            .iter()
            .filter(|(_, budget)| budget.stop_production);
        repairs.extend(stopping.map(|(tenant, _)| budget(tenant.clone(), false)));

        let mut needed: BTreeMap<&TenantName, u64> = BTreeMap::new();
        for (model, target) in &guardrails.releases.targets {
            let deployment = &state.deployments()[model];
            *needed.entry(&deployment.tenant).or_default() +=
                u64::from(target.requested) * gpus(&deployment.releases[&target.version]);
        }
        for (tenant, gpus) in needed {
            if guardrails
                .quota_milli(tenant)
                .is_some_and(|milli| milli < gpus * 1000)
            {
                repairs.push(Command::SetQuota(quota(
                    tenant.as_str(),
                    gpus,
                    Some(gpus),
                    None,
                )));
            }
        }
        repairs
    }

    /// After a clock has jumped ahead and back, simulated log time would stand still for up to a minute. The real
    /// driver keeps it running, and the time limits of I15 assume that.
    fn advance_clocks_to_log_time(&mut self) {
        let log_us = self.oracle.reference.time_us();
        for member in &mut self.members {
            member.clock_error_us += log_us
                .saturating_sub(member.wall_us(self.now_us))
                .cast_signed();
        }
    }
}
