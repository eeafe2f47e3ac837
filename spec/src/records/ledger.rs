//! Outbox records that the replicated state exports to the database, such as ledger rows and audit entries.

use super::llm_tokens::TokenRecord;
use crate::{
    AuditEntry, Decision, DeviceId, ModelName, NodeName, PoolName, RunId, TenantName, UserName,
    cost_micro, gpu_milli_us,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A record awaiting export to the tracking store. Records are exported exactly once, in `sequence` order.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OutboxRecord {
    /// Sequence number, starting at 1 with no gaps.
    pub sequence: u64,
    /// Timestamp of the log entry that produced the record.
    pub at_us: u64,
    pub body: OutboxBody,
}

/// Payload of an outbox record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutboxBody {
    /// The billing record of a device share, written once the run has freed it.
    Ledger(LedgerRow),
    Audit(AuditEntry),
    Decision(Box<Decision>),
    Traffic(TrafficRow),
    /// GPU usage by processes outside the platform.
    OffPlatform(OffPlatformRow),
    Tokens(TokenRecord),
}

/// Request statistics reported by gateways for one model version and time window.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficRow {
    pub model: ModelName,
    pub version: u64,
    /// Start of the window, inclusive.
    pub from_us: u64,
    /// End of the window, exclusive.
    pub until_us: u64,
    pub requests: u64,
    /// Number of requests that failed because of the model.
    pub errors: u64,
    pub p50_us: u64,
    /// 99th percentile latency.
    pub p99_us: u64,
}

/// GPU time that a user's off-platform processes have used on a node within one hour. It is a running total: a later
/// row for that hour replaces this row if `counted_since_us` is the same.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffPlatformRow {
    pub node: NodeName,
    /// Time at which the agent started counting. Rows with different start times are summed.
    pub counted_since_us: u64,
    pub hour_us: u64,
    pub user: String,
    /// Command name, as truncated by the kernel.
    pub command: String,
    pub gpu_us: u64,
}

/// A resource other than GPUs that can have a price. Price lists and the ledger hold it like a GPU model, so price
/// changes, discounts and the price history apply to it too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostResource {
    Cpu,
    Memory,
}

impl HostResource {
    pub const ALL: [Self; 2] = [Self::Cpu, Self::Memory];

    /// Returns the name that takes the place of a GPU model.
    pub fn sku(self) -> &'static str {
        match self {
            Self::Cpu => "CPU-core",
            Self::Memory => "memory-GiB",
        }
    }

    pub fn from_sku(sku: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|resource| resource.sku() == sku)
    }
}

/// One rank's allocation of a device share. A rank without devices gets a row too, so that its run is counted.
///
/// A row can also hold the overhead of a provisioned node: see [`Self::is_node_overhead`]. Or it can hold
/// reserved CPUs or memory: see [`Self::host_resource`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LedgerRow {
    pub run: RunId,
    pub run_name: String,
    /// Attempt number, or 0 for node overhead.
    pub attempt: u32,
    /// Rank index.
    pub member: u32,
    /// Tenant that is charged.
    pub tenant: TenantName,
    pub user: UserName,
    pub pool: PoolName,
    pub node: NodeName,
    /// Allocated device, or `None` for a CPU-only rank.
    pub device: Option<DeviceId>,
    pub device_model: Option<String>,
    pub simulated: bool,
    /// Share of the device, in thousandths.
    pub share_milli: u32,
    /// Memory granted, MiB.
    pub memory_mib: u64,
    pub tags: BTreeMap<String, String>,
    /// Name of the ML model to which the run's cost is attributed.
    pub model: Option<String>,
    /// When the device share was allocated to the run.
    pub start_us: u64,
    /// When the run freed the device share.
    pub end_us: u64,
    /// Price for each GPU-hour, in millionths of the currency.
    pub price_per_gpu_hour_micro: u64,
}

impl LedgerRow {
    /// The name under which reports show node overhead.
    pub const NODE_OVERHEAD: &'static str = "node-overhead";

    /// Whether the row is for GPU time of a provisioned node that no run held. It is charged like the run that caused
    /// it, `run`, but is not part of that run's cost. It has no `device`, and its share covers all of the node's GPUs.
    pub fn is_node_overhead(&self) -> bool {
        self.attempt == 0
    }

    /// Returns what the row charges for, if that is not a GPU. Its share and price then refer to a core or a GiB.
    pub fn host_resource(&self) -> Option<HostResource> {
        HostResource::from_sku(self.device_model.as_deref()?)
    }

    /// Returns the milli-GPUs of the row, which are 0 for CPUs and memory.
    pub fn gpu_milli(&self) -> u32 {
        if self.host_resource().is_some() {
            0
        } else {
            self.share_milli
        }
    }

    pub fn gpu_milli_us(&self) -> u128 {
        gpu_milli_us(self.gpu_milli(), self.start_us, self.end_us)
    }

    /// Returns the unrounded cost as budgets count it: share, times microseconds, times price.
    pub fn charge(&self) -> u128 {
        gpu_milli_us(self.share_milli, self.start_us, self.end_us)
            .saturating_mul(self.price_per_gpu_hour_micro.into())
    }

    /// Returns the cost in millionths of the currency, rounded down.
    pub fn cost_micro(&self) -> u64 {
        self.cost_within_micro(self.start_us, self.end_us)
    }

    /// Returns the cost within a time window. Rounding remainders carry over to the next window, so days and months add
    /// up to [`Self::cost_micro`].
    pub fn cost_within_micro(&self, since_us: u64, until_us: u64) -> u64 {
        let cost_until = |at_us: u64| {
            let usage = gpu_milli_us(self.share_milli, self.start_us, at_us.min(self.end_us));
            cost_micro(usage, self.price_per_gpu_hour_micro)
        };
        cost_until(until_us).saturating_sub(cost_until(since_us))
    }

    /// Clips the row to a time window. Returns `None` if they do not overlap.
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
