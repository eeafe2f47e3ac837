//! GPU allocation and utilization over time. Allocation is computed from the ledger, so it agrees with cost reports.

use crate::costs::report::{milli_to_gpu_us, read_ledger};
use crate::server::{ApiError, Call};
use axum::Json;
use axum::extract::Query;
use coordinator_core::state::State;
use coordinator_tracking::{Resolution, UtilizationRow, time_buckets};
use platform_proto::http::{GpuHistory, GpuSeries, ReportWithGaps};
use platform_spec::{DAY_US, HOUR_US, LedgerRow, WHOLE_DEVICE_MILLI};
use schemars::JsonSchema;
use serde::Deserialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Bounds the response to about a megabyte. In a provisioned pool, every job adds nodes.
const MAX_GROUPS: usize = 200;

/// Period, grouping and filter of the history.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GpuHistoryQuery {
    /// `day` (the default; steps of 10 minutes), `week` (2 hours) or `month` (30 days in steps of 6 hours).
    period: Option<String>,
    /// `pool` (the default), `node` or `tenant`.
    by: Option<String>,
    /// Include only the pool, node or tenant with this name.
    name: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Grouping {
    Pool,
    Node,
    Tenant,
}

impl Grouping {
    fn key<T>(self, pool: T, node: T, tenant: T) -> T {
        match self {
            Self::Pool => pool,
            Self::Node => node,
            Self::Tenant => tenant,
        }
    }
}

/// GET /v1/gpu-history. Reports allocation and utilization, for the same tenants as GET /v1/cost.
pub async fn show(
    Call { app, identity }: Call,
    Query(query): Query<GpuHistoryQuery>,
) -> Result<Json<ReportWithGaps<GpuHistory>>, ApiError> {
    let (days, step_us, resolution) = match query.period.as_deref() {
        None | Some("day") => (1, HOUR_US / 6, Resolution::TEN_MINUTES),
        Some("week") => (7, 2 * HOUR_US, Resolution::TWO_HOURS),
        Some("month") => (30, 6 * HOUR_US, Resolution::TWO_HOURS),
        Some(other) => {
            let unknown = ApiError::invalid(format!("unknown period {other:?}"));
            return Err(unknown.allowed("day, week, month"));
        }
    };
    let by = match query.by.as_deref() {
        None | Some("pool") => Grouping::Pool,
        Some("node") => Grouping::Node,
        Some("tenant") => Grouping::Tenant,
        Some(other) => {
            let unknown = ApiError::invalid(format!("cannot group by {other:?}"));
            return Err(unknown.allowed("pool, node, tenant"));
        }
    };
    let until_us = coordinator_driver::now_us().max(app.driver.read(State::time_us));
    let since_us = until_us.saturating_sub(days * DAY_US) / step_us * step_us;
    let window = (since_us, until_us);
    let mut sums = Sums::new(window, step_us, query.name);

    for span in app.driver.read(|state| capacity_since(state, by, since_us)) {
        sums.add_interval(span.key.as_deref(), span.interval, span.milli, |step| {
            &mut step.capacity_milli_us
        });
    }
    let mut add_allocation = |row: &LedgerRow| {
        let key = by.key(row.pool.as_str(), row.node.as_str(), row.tenant.as_str());
        sums.add_interval(
            Some(key),
            (row.start_us, row.end_us),
            row.gpu_milli(),
            |step| &mut step.allocated_milli_us,
        );
    };
    read_ledger(&app, &identity, window, &mut add_allocation).await?;
    let mut add_utilization = |row: UtilizationRow| {
        if identity.may_see_named(&row.tenant) {
            let key = by.key(row.pool.as_str(), row.node.as_str(), row.tenant.as_str());
            sums.update(Some(key), row.from_us, |step| {
                step.measured_us += row.measured_gpu_us;
                step.busy_us += row.busy_gpu_us;
            });
        }
    };
    app.tracking
        .gpu_utilization(resolution, window, &mut add_utilization)
        .await?;
    app.with_gaps(since_us, sums.finish()).await
}

/// An interval in which a node had a constant number of GPUs.
struct Capacity {
    /// `None` counts only towards the total: tenants own no nodes, and the pool of a removed node is unknown.
    key: Option<String>,
    interval: (u64, u64),
    milli: u32,
}

fn capacity_since(state: &State, by: Grouping, since_us: u64) -> Vec<Capacity> {
    let mut spans = Vec::new();
    for (name, changes) in &state.finance_history().devices {
        let pool = state
            .nodes()
            .get(name)
            .map(|node| node.description.pool.as_str());
        for (index, change) in changes.iter().enumerate() {
            let end_us = changes.get(index + 1).map_or(u64::MAX, |next| next.from_us);
            if end_us > since_us {
                spans.push(Capacity {
                    key: by.key(pool, Some(name.as_str()), None).map(str::to_owned),
                    interval: (change.from_us, end_us),
                    milli: change.by_model.values().sum::<u32>() * WHOLE_DEVICE_MILLI,
                });
            }
        }
    }
    spans
}

#[derive(Debug, Clone, Copy, Default)]
struct Step {
    capacity_milli_us: u128,
    allocated_milli_us: u128,
    measured_us: u64,
    busy_us: u64,
}

/// Steps by their start. Sparse, because a provisioned node exists for only a few of them.
type Steps = BTreeMap<u64, Step>;

struct Sums {
    window: (u64, u64),
    step_us: u64,
    only_key: Option<String>,
    total: Steps,
    groups: BTreeMap<String, Steps>,
}

impl Sums {
    fn new(window: (u64, u64), step_us: u64, only_key: Option<String>) -> Self {
        Self {
            window,
            step_us,
            only_key,
            total: Steps::new(),
            groups: BTreeMap::new(),
        }
    }

    /// Changes the step that contains `at_us`, in a group and in the total.
    fn update(&mut self, key: Option<&str>, at_us: u64, change: impl Fn(&mut Step)) {
        if self.only_key.is_some() && self.only_key.as_deref() != key {
            return;
        }
        let from_us = at_us - at_us % self.step_us;
        change(self.total.entry(from_us).or_default());
        if let Some(key) = key {
            let group = self.groups.entry(key.to_owned()).or_default();
            change(group.entry(from_us).or_default());
        }
    }

    fn add_interval(
        &mut self,
        key: Option<&str>,
        (start_us, end_us): (u64, u64),
        milli: u32,
        field: fn(&mut Step) -> &mut u128,
    ) {
        if milli == 0 {
            return;
        }
        let (start_us, end_us) = (start_us.max(self.window.0), end_us.min(self.window.1));
        for (from_us, length_us) in time_buckets(start_us, end_us, self.step_us) {
            self.update(key, from_us, |step| {
                *field(step) += u128::from(milli) * u128::from(length_us)
            });
        }
    }

    fn series(&self, key: &str, steps: &Steps) -> GpuSeries {
        let values = |value: fn(&Step) -> u64| -> Vec<u64> {
            time_buckets(self.window.0, self.window.1, self.step_us)
                .map(|(from_us, _)| steps.get(&from_us).map_or(0, value))
                .collect()
        };
        GpuSeries {
            key: key.to_owned(),
            capacity_gpu_us: values(|step| milli_to_gpu_us(step.capacity_milli_us)),
            allocated_gpu_us: values(|step| milli_to_gpu_us(step.allocated_milli_us)),
            measured_gpu_us: values(|step| step.measured_us),
            busy_gpu_us: values(|step| step.busy_us),
        }
    }

    fn finish(&self) -> GpuHistory {
        let mut groups = Vec::from_iter(&self.groups);
        groups.sort_by_cached_key(|(_, steps)| {
            Reverse(
                steps
                    .values()
                    .map(|step| step.allocated_milli_us)
                    .sum::<u128>(),
            )
        });
        let largest = groups.iter().take(MAX_GROUPS);
        GpuHistory {
            since_us: self.window.0,
            until_us: self.window.1,
            step_us: self.step_us,
            total: self.series("", &self.total),
            groups: largest
                .map(|(key, steps)| self.series(key, steps))
                .collect(),
            omitted_groups: groups.len().saturating_sub(MAX_GROUPS) as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allocate(sums: &mut Sums, key: &str, interval: (u64, u64), milli: u32) {
        sums.add_interval(Some(key), interval, milli, |step| {
            &mut step.allocated_milli_us
        });
    }

    #[test]
    fn allocations_are_clipped_split_and_filtered() {
        for (only, expected) in [(None, [60, 90, 25]), (Some("b"), [10, 40, 0])] {
            let mut sums = Sums::new((100, 350), 100, only.map(str::to_owned));
            allocate(&mut sums, "a", (0, u64::MAX), 500);
            allocate(&mut sums, "b", (190, 240), 1000);
            allocate(&mut sums, "b", (360, 380), 1000);
            assert_eq!(sums.finish().total.allocated_gpu_us, expected);
        }
    }

    #[test]
    fn omitted_groups_count_towards_the_total() {
        let mut sums = Sums::new((0, 100), 100, None);
        for index in 0..MAX_GROUPS {
            allocate(&mut sums, &index.to_string(), (0, 1), 1000);
        }
        allocate(&mut sums, "largest", (0, 50), 1000);
        allocate(&mut sums, "cpu-only", (0, 50), 0);
        let history = sums.finish();
        assert_eq!(history.groups[0].key, "largest");
        assert_eq!(history.omitted_groups, 1);
        assert_eq!(history.total.allocated_gpu_us, [MAX_GROUPS as u64 + 50]);
    }
}
