//! What leaves the replicated state for the books: ledger rows and audit entries, in an outbox.

use crate::{
    AuditEntry, Decision, DeviceId, ModelName, NodeName, PoolName, RunId, TenantName, UserName,
    cost_micro, gpu_milli_us,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One record on its way to the tracking store, exported in order of `sequence`, each once.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OutboxRecord {
    /// From 1, without a gap.
    pub sequence: u64,
    /// Stamp of the log entry that made it.
    pub at_us: u64,
    /// What it says.
    pub body: OutboxBody,
}

/// What an outbox record says.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutboxBody {
    /// A share was held and has been released.
    Ledger(LedgerRow),
    /// Something was changed.
    Audit(AuditEntry),
    /// Something was decided.
    Decision(Box<Decision>),
    /// Served models were asked.
    Traffic(TrafficRow),
    /// Devices were used beside the platform.
    OffPlatform(OffPlatformRow),
}

/// What gateways have told of the requests for one version within some time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficRow {
    /// Model.
    pub model: ModelName,
    /// Its version.
    pub version: u64,
    /// From then on.
    pub from_us: u64,
    /// Before then.
    pub until_us: u64,
    /// Answered.
    pub requests: u64,
    /// Of those that failed by the model's fault.
    pub errors: u64,
    /// Half of them took no longer.
    pub p50_us: u64,
    /// 99 % of them took no longer.
    pub p99_us: u64,
}

/// How long one user's processes that are no run of the platform held a node's devices within an hour, as far as its
/// agent has counted. A later row of the same count replaces it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffPlatformRow {
    /// Node.
    pub node: NodeName,
    /// When that agent began to count: what two agents counted adds up.
    pub counted_since_us: u64,
    /// When the hour began.
    pub hour_us: u64,
    /// Operating-system user.
    pub user: String,
    /// Command, as the kernel shortens it.
    pub command: String,
    /// Device-microseconds.
    pub gpu_us: u64,
}

/// A share of one device, held by one member from start to end. A member without devices has one
/// row with no device, so that its run is counted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LedgerRow {
    /// Run.
    pub run: RunId,
    /// Its name.
    pub run_name: String,
    /// Attempt.
    pub attempt: u32,
    /// Member.
    pub member: u32,
    /// Who is charged.
    pub tenant: TenantName,
    /// Who submitted it.
    pub user: UserName,
    /// Pool.
    pub pool: PoolName,
    /// Node.
    pub node: NodeName,
    /// Device.
    pub device: Option<DeviceId>,
    /// Its model.
    pub device_model: Option<String>,
    /// Not a real GPU.
    pub simulated: bool,
    /// Thousandths.
    pub share_milli: u32,
    /// Memory granted, MiB.
    pub memory_mib: u64,
    /// Cost tags.
    pub tags: BTreeMap<String, String>,
    /// Model the run is for.
    pub model: Option<String>,
    /// When it was granted.
    pub start_us: u64,
    /// When it was released.
    pub end_us: u64,
    /// Price for each GPU-hour, in millionths of the currency.
    pub price_per_gpu_hour_micro: u64,
}

impl LedgerRow {
    /// Thousandths of a device times microseconds.
    pub fn gpu_milli_us(&self) -> u128 {
        gpu_milli_us(self.share_milli, self.start_us, self.end_us)
    }

    /// Millionths of the currency, rounded down.
    pub fn cost_micro(&self) -> u64 {
        cost_micro(self.gpu_milli_us(), self.price_per_gpu_hour_micro)
    }

    /// The part of its cost that falls within a window. What is rounded away at the end of one window counts in the next,
    /// so days and months add up to [`Self::cost_micro`].
    pub fn cost_within_micro(&self, since_us: u64, until_us: u64) -> u64 {
        let cost_until = |at_us: u64| {
            let usage = gpu_milli_us(self.share_milli, self.start_us, at_us.min(self.end_us));
            cost_micro(usage, self.price_per_gpu_hour_micro)
        };
        cost_until(until_us).saturating_sub(cost_until(since_us))
    }

    /// The part of it within a window, if any.
    pub fn clipped(&self, since_us: u64, until_us: u64) -> Option<Self> {
        let start_us = self.start_us.max(since_us);
        let end_us = self.end_us.min(until_us);
        (start_us < end_us || (self.start_us == self.end_us && start_us == end_us)).then(|| Self {
            start_us,
            end_us,
            ..self.clone()
        })
    }
}
