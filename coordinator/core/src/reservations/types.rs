//! The stored form of a reservation, and the lead times with which other runs leave it.

use crate::runs::{MAX_STOP_WARNING_MS, Rank, Run};
use platform_spec::{DeviceId, NodeName, PoolName, TenantName, WorkloadSpec, Zone};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Time between SIGTERM and SIGKILL.
pub(super) const STOP_GRACE_US: u64 = 30_000_000;
/// Time that a run may hold its devices beyond its time limit, to install and to stop.
const LIMIT_MARGIN_US: u64 = 60_000_000;
/// Time that a replica's replacement gets to become ready, as in a default drain. No run has a longer lead time.
pub(super) const REPLICA_LEAD_US: u64 = 600_000_000;

/// Nodes or GPUs that only one tenant, or nobody, may use for a period.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AdvanceReservation {
    pub name: String,
    /// The tenant that may use it, with its descendants. `None` for maintenance.
    pub tenant: Option<TenantName>,
    pub from_us: u64,
    pub until_us: u64,
    /// The request from which the GPUs were chosen. `None` if entire nodes are reserved, with their CPUs and memory.
    pub gpus: Option<ReservedGpus>,
    /// The reserved GPUs of each node. The sets are empty if entire nodes are reserved.
    pub nodes: DevicesByNode,
    pub reason: Option<String>,
    pub created_by: String,
    pub created_us: u64,
    /// Whether the start is so near, or past, that other runs are moved or stopped.
    pub is_vacating: bool,
}

pub type DevicesByNode = BTreeMap<NodeName, BTreeSet<DeviceId>>;

/// A number of GPUs that the platform chooses.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReservedGpus {
    pub count: u32,
    pub pool: PoolName,
    pub model: Option<String>,
}

/// A request for a reservation. It has either `nodes` or `gpus`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct NewReservation {
    pub name: String,
    pub tenant: Option<TenantName>,
    /// `None` means now.
    pub from_us: Option<u64>,
    pub until_us: u64,
    pub nodes: BTreeSet<NodeName>,
    pub gpus: Option<ReservedGpus>,
    pub reason: Option<String>,
    /// Whether non-preemptible runs that are in the way may be stopped.
    pub evict: bool,
}

/// How a run leaves a reservation that it may not use, from the least to the most disruptive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Displacement {
    /// A preemptible run is stopped and requeued.
    Preempt,
    /// A replica is replaced elsewhere.
    Move,
    /// A non-preemptible run is stopped and requeued.
    Evict,
}

impl Displacement {
    pub fn of(spec: &WorkloadSpec) -> Self {
        if spec.serving.is_some() {
            Self::Move
        } else if spec.preemptible {
            Self::Preempt
        } else {
            Self::Evict
        }
    }
}

/// What decides whether a run may be placed in a reservation.
#[derive(Debug, Clone, Copy)]
pub struct Applicant<'a> {
    pub tenant: &'a TenantName,
    pub spec: &'a WorkloadSpec,
    /// The time limit of the next attempt.
    time_limit_ms: Option<u64>,
}

impl<'a> Applicant<'a> {
    /// Describes a run that has had no attempt.
    pub fn new(tenant: &'a TenantName, spec: &'a WorkloadSpec) -> Self {
        let time_limit_ms = spec
            .time_limit_ms
            .into_iter()
            .chain(spec.total_time_limit_ms)
            .min();
        Self {
            tenant,
            spec,
            time_limit_ms,
        }
    }
}

impl<'a> From<&'a Run> for Applicant<'a> {
    fn from(run: &'a Run) -> Self {
        Self {
            tenant: &run.tenant,
            spec: &run.spec,
            time_limit_ms: run.time_limit_ms(),
        }
    }
}

impl AdvanceReservation {
    pub fn is_active(&self, now_us: u64) -> bool {
        (self.from_us..self.until_us).contains(&now_us)
    }

    pub fn has_entire_node(&self, node: &NodeName) -> bool {
        self.gpus.is_none() && self.nodes.contains_key(node)
    }

    pub fn has_device(&self, node: &NodeName, device: &DeviceId) -> bool {
        self.nodes
            .get(node)
            .is_some_and(|devices| self.gpus.is_none() || devices.contains(device))
    }

    /// Whether a rank with these devices on `node` would use anything that is reserved.
    pub fn intersects<'a>(
        &self,
        node: &NodeName,
        devices: impl IntoIterator<Item = &'a DeviceId>,
    ) -> bool {
        self.has_entire_node(node)
            || devices
                .into_iter()
                .any(|device| self.has_device(node, device))
    }

    pub(super) fn is_used_by(&self, rank: &Rank) -> bool {
        self.intersects(&rank.node, rank.devices.iter().map(|grant| &grant.device))
    }

    pub(super) fn overlaps_in_time(&self, other: &Self) -> bool {
        self.from_us < other.until_us && other.from_us < self.until_us
    }

    /// Returns the longest time limit with which a run that is placed at `now_us` ends before the start.
    fn max_time_limit_ms(&self, now_us: u64) -> u64 {
        self.from_us
            .saturating_sub(now_us.saturating_add(LIMIT_MARGIN_US))
            / 1000
    }

    /// Whether no run of another tenant may start here any more, whatever its options.
    pub fn is_closed_to_others(&self, now_us: u64) -> bool {
        (self.from_us.saturating_sub(STOP_GRACE_US)..self.until_us).contains(&now_us)
    }

    pub(super) fn vacate_from_us(&self) -> u64 {
        self.from_us.saturating_sub(REPLICA_LEAD_US)
    }

    /// Returns when a run of another tenant is stopped, so that it has exited at the start.
    pub fn stop_us(&self, spec: &WorkloadSpec) -> u64 {
        let warning_ms = spec
            .warning
            .map_or(0, |warning| warning.before_ms.min(MAX_STOP_WARNING_MS));
        let stop_us = self
            .from_us
            .saturating_sub(STOP_GRACE_US + warning_ms * 1000);
        if spec.serving.is_none() {
            return stop_us;
        }

        // Short notice must not fail requests, so a replica gets its full lead time even past the start.
        stop_us.max(
            self.created_us
                .saturating_add(REPLICA_LEAD_US - STOP_GRACE_US),
        )
    }

    /// Whether a run of another tenant that is placed at `at_us` will be gone at the start.
    pub(super) fn can_be_left_in_time(&self, applicant: Applicant<'_>, at_us: u64) -> bool {
        let spec = applicant.spec;
        let ends_in_time = applicant
            .time_limit_ms
            .is_some_and(|limit_ms| limit_ms <= self.max_time_limit_ms(at_us));
        match Displacement::of(spec) {
            Displacement::Move => at_us < self.vacate_from_us(),
            Displacement::Preempt => ends_in_time || at_us < self.stop_us(spec),
            Displacement::Evict => ends_in_time,
        }
    }

    /// Returns the last moment at which the time limit of an active run can begin, if it is to end before the start.
    pub(super) fn latest_start_us(&self, run: &Run) -> Option<u64> {
        let limit_us = run.time_limit_ms()?.saturating_mul(1000);
        self.from_us
            .checked_sub(limit_us.saturating_add(STOP_GRACE_US))
    }

    /// Formats the purpose and the period: `for maintenance from … until …`.
    pub fn describe(&self, zone: &Zone) -> String {
        let purpose = match &self.tenant {
            Some(tenant) => format!("tenant {tenant}"),
            None => "maintenance".to_owned(),
        };
        format!(
            "for {purpose} from {} until {}",
            zone.text(self.from_us),
            zone.text(self.until_us)
        )
    }
}
