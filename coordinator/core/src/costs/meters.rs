//! Measures the overhead of provisioned nodes: the GPU time of their jobs that no run pays for.
//!
//! That is start-up, the time between runs and after the last one, and the unused rest of a GPU. A meter is stored
//! apart from its node, because the node leaves before the host reports when the job ended.

use super::{grant_rows, row_template};
use crate::runs::{DeviceGrant, Run};
use platform_spec::provisioning::{JobState, JobStatus};
use platform_spec::{LedgerRow, NodeName, PoolName, WorkloadSpec};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// How much earlier than its request a job may seem to start. Hosts round their timestamps down to seconds.
const CLOCK_TOLERANCE_US: u64 = 2_000_000;

/// The run whose tenant, user and cost tags pay for overhead. A copy, since the run may be archived first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Payer {
    pub template: LedgerRow,
    pub spec: Arc<WorkloadSpec>,
}

impl Payer {
    pub(super) fn of(run: &Run, pool: PoolName, node: &NodeName) -> Self {
        Self {
            template: row_template(run, pool, node),
            spec: run.spec.clone(),
        }
    }
}

/// Measures the overhead of one node of a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeMeter {
    /// The run for which the job was requested. It pays for start-up, however late the host reports it.
    pub(super) requester: Payer,
    /// The node's current or most recent run.
    pub payer: Payer,
    pub(super) requested_us: u64,
    /// All of the node's GPUs as one grant, with their prices since `requested_us`.
    pub(super) gpus: DeviceGrant,
    /// Milli-GPUs that a rank pays for, while one is charged.
    pub(super) rank_milli: Option<u32>,
    /// Start and end of the period whose overhead is in the ledger. `None` while the host queues the job.
    pub(super) billed_us: Option<(u64, u64)>,
    /// When the agent left. Nothing accrues after that, unless the host reports a later end.
    pub(super) left_us: Option<u64>,
    /// When the job ended. The meter remains until the node's rank is released too.
    pub ended_us: Option<u64>,
}

impl NodeMeter {
    fn unused_milli(&self) -> u32 {
        let used = self.rank_milli.unwrap_or(0);
        self.gpus.share_milli.saturating_sub(used)
    }

    /// Returns the charge per microsecond, in the units of [`crate::budgets::CHARGE_PER_MICRO`].
    pub fn charge_rate(&self) -> u128 {
        if self.billed_us.is_none() || self.ended_us.or(self.left_us).is_some() {
            return 0;
        }
        u128::from(self.unused_milli()) * u128::from(self.gpus.price_now_micro())
    }

    fn rows(&self, payer: &Payer, share_milli: u32, from_us: u64, to_us: u64) -> Vec<LedgerRow> {
        grant_rows(&payer.template, &self.gpus, self.requested_us, to_us)
            .map(|row| LedgerRow {
                device: None,
                share_milli,
                start_us: row.start_us.max(from_us),
                ..row
            })
            .filter(|row| row.gpu_milli_us() > 0)
            .collect()
    }

    /// Returns the overhead up to `now_us` that is not in the ledger yet.
    pub fn open_rows(&self, now_us: u64) -> Vec<LedgerRow> {
        let to_us = now_us.min(self.ended_us.or(self.left_us).unwrap_or(now_us));
        let from_us = self.billed_us.map_or(to_us, |(_, end_us)| end_us);
        self.rows(&self.payer, self.unused_milli(), from_us, to_us)
    }

    /// Extends the billed period forward, and returns the rows to add to the ledger.
    pub(super) fn bill_until(&mut self, at_us: u64) -> Vec<LedgerRow> {
        let at_us = at_us.min(self.ended_us.unwrap_or(at_us));
        let (start_us, end_us) = self.billed_us.unwrap_or((at_us, at_us));
        self.billed_us = Some((start_us, end_us.max(at_us)));
        self.rows(&self.payer, self.unused_milli(), end_us, at_us)
    }

    /// Takes the job's start and end from the host's report, and returns any start-up time that is now known.
    ///
    /// The host's clock may be wrong, so the lifetime is kept between the request and `now_us`, and the end is computed
    /// from the duration. Time that is already in the ledger stays there.
    pub(super) fn observe(&mut self, status: &JobStatus, now_us: u64) -> Vec<LedgerRow> {
        if status.state == JobState::Pending || self.ended_us.is_some() {
            return Vec::new();
        }
        let host_end_us = status.ended_us.filter(|_| status.state.is_terminal());
        let duration_us = host_end_us.and_then(|end_us| end_us.checked_sub(status.started_us?));
        let earliest_us = self.requested_us.saturating_sub(CLOCK_TOLERANCE_US);
        let plausible = |at_us: Option<u64>| at_us.filter(|at_us| *at_us >= earliest_us);
        let start_us = plausible(status.started_us)
            .unwrap_or(now_us)
            .min(now_us.saturating_sub(duration_us.unwrap_or(0)))
            .max(self.requested_us);
        let (known_start_us, billed_end_us) = self.billed_us.unwrap_or((start_us, start_us));
        let start_us = start_us.min(known_start_us);
        self.billed_us = Some((start_us, billed_end_us));
        if status.state.is_terminal() {
            let end_us = duration_us
                .map(|duration_us| start_us.saturating_add(duration_us))
                .or(plausible(host_end_us))
                .or(self.left_us);
            self.ended_us = Some(end_us.unwrap_or(now_us).min(now_us));
        }
        let all_milli = self.gpus.share_milli;
        self.rows(&self.requester, all_milli, start_us, known_start_us)
    }
}
