//! Describes the resources that ranks hold on a node, and the latest time at which each rank releases them.

use coordinator_core::nodes::Node;
use coordinator_core::placement::RankPlacement;
use coordinator_core::runs::{Attempt, Run};
use coordinator_core::state::State;
use platform_spec::{Grant, RankDemand, RankKey};

/// Time that a run may hold devices beyond its time limit, for setup and for the 30 s stop grace period.
pub const LIMIT_OVERHEAD_US: u64 = 60_000_000;

/// Placeholder for the unknown end time of a run that has no time limit.
pub const UNKNOWN_US: u64 = u64::MAX;

/// End times from this value on count as unknown. The sum of two smaller values stays below [`UNKNOWN_US`].
const HORIZON_US: u64 = 1 << 61;

/// An absolute time, or a time relative to whenever the value is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Moment {
    /// The current time, whenever the value is read.
    Now,
    /// Unix time in microseconds.
    At(u64),
    /// Microseconds after the current time, whenever the value is read.
    After(u64),
}

/// Upper bound on when an allocation ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndTime {
    /// Unix time in microseconds.
    At(u64),
    /// The run ends `limit_us` after `by_us`, or after the current time if that is later.
    NotStarted {
        /// Expected latest start, in Unix microseconds.
        by_us: u64,
        /// The run's time limit, in microseconds.
        limit_us: u64,
    },
    /// The run is in its stop grace period.
    Stopping,
}

/// The resources that one rank holds on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Allocation {
    /// Latest time at which the rank releases these resources.
    pub end: EndTime,
    pub milli: u64,
    /// Placement time, in Unix microseconds.
    pub placed_us: u64,
    /// CPU, in millicores.
    pub cpu_milli: u64,
    /// Host memory, in MiB.
    pub memory_mib: u64,
    /// Index of each allocated device, with the rank's share of it.
    pub devices: Vec<(usize, Grant)>,
}

impl Moment {
    /// Resolves to an absolute time.
    pub fn at_us(self, now_us: u64) -> u64 {
        match self {
            Self::Now => now_us,
            Self::At(at_us) => at_us,
            Self::After(after_us) => now_us.saturating_add(after_us),
        }
    }
}

impl EndTime {
    pub fn moment(self, now_us: u64) -> Moment {
        match self {
            Self::At(at_us) => Moment::At(at_us),
            Self::NotStarted { by_us, limit_us } if now_us <= by_us => Moment::At(by_us + limit_us),
            Self::NotStarted { limit_us, .. } => Moment::After(limit_us),
            Self::Stopping => Moment::After(LIMIT_OVERHEAD_US),
        }
    }

    /// Returns the next time at which [`Self::moment`] will return a different value.
    pub fn next_change_us(self, now_us: u64) -> Option<u64> {
        match self {
            Self::NotStarted { by_us, .. } if now_us <= by_us => Some(by_us + 1),
            _ => None,
        }
    }

    fn known(at_us: u64) -> Self {
        Self::At(if at_us < HORIZON_US {
            at_us
        } else {
            UNKNOWN_US
        })
    }

    fn of(run: &Run, attempt: &Attempt) -> Self {
        let limit_us = run.time_limit_ms().map(|limit| limit.saturating_mul(1000));
        if attempt.stopping.is_some() {
            return Self::Stopping;
        }
        match (limit_us, attempt.started_us) {
            (None, _) => Self::At(UNKNOWN_US),
            (Some(limit_us), Some(started_us)) => Self::known(
                started_us
                    .saturating_add(limit_us)
                    .saturating_add(LIMIT_OVERHEAD_US),
            ),
            (Some(limit_us), None) => {
                let by_us = attempt.placed_us.saturating_add(LIMIT_OVERHEAD_US);
                if by_us < HORIZON_US && limit_us < HORIZON_US {
                    Self::NotStarted { by_us, limit_us }
                } else {
                    Self::At(UNKNOWN_US)
                }
            }
        }
    }
}

impl Allocation {
    pub fn on(state: &State, node: &Node) -> Vec<Self> {
        node.members
            .iter()
            .filter_map(|key| Self::of(state, node, *key))
            .collect()
    }

    pub fn of(state: &State, node: &Node, key: RankKey) -> Option<Self> {
        let run = state.runs().get(&key.run)?;
        let attempt = run.attempt(key.attempt)?;
        let rank = attempt.members.get(key.member as usize)?;
        let mut devices = Vec::with_capacity(rank.devices.len());
        for (position, grants) in node.devices.iter().enumerate() {
            if let Some(grant) = grants.holders.get(&key) {
                devices.push((position, *grant));
            }
        }
        Some(Self {
            end: EndTime::of(run, attempt),
            milli: milli(&devices),
            placed_us: attempt.placed_us,
            cpu_milli: rank.cpu_milli,
            memory_mib: rank.memory_mib,
            devices,
        })
    }

    /// Returns the allocation that a proposed placement will create.
    pub fn planned(
        node: &Node,
        demand: &RankDemand,
        rank: &RankPlacement,
        end_us: u64,
        now_us: u64,
    ) -> Self {
        let devices: Vec<(usize, Grant)> = (0..)
            .zip(&node.description.devices)
            .filter(|(_, device)| rank.devices.contains(&device.id))
            .map(|(position, device)| (position, demand.grant_on(device.memory_mib)))
            .collect();
        Self {
            end: EndTime::At(end_us),
            milli: milli(&devices),
            placed_us: now_us,
            cpu_milli: demand.cpu_milli,
            memory_mib: demand.memory_mib,
            devices,
        }
    }
}

fn milli(devices: &[(usize, Grant)]) -> u64 {
    devices
        .iter()
        .map(|(_, grant)| u64::from(grant.share_milli))
        .sum()
}
