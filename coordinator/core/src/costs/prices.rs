//! The charges for devices in use: their start, their ledger rows so far, and changes of their prices.

use super::run_open_rows;
use crate::nodes::Node;
use crate::runs::Rank;
use crate::state::State;
use coordinator_admission::{Rejection, discount_percent};
use platform_spec::{LedgerRow, Policy, RankPhase, RunId, ScheduledPrice};

/// Maximum scheduled price changes, enough for a few changes a year to a few dozen GPU models.
const MAX_SCHEDULED_PRICES: usize = 512;
const MAX_GPU_MODEL_BYTES: usize = 128;
/// Maximum time between log entries while runs are active. A run that is lost in a cluster outage is billed only up to
/// the last entry.
const BILLING_TICK_INTERVAL_US: u64 = 60 * 1_000_000;

impl State {
    /// Returns the cost ledger rows of all active ranks and provisioned nodes, as if they freed their devices at `now_us`.
    pub fn open_ledger_rows(&self, now_us: u64) -> Vec<LedgerRow> {
        self.live
            .iter()
            .filter_map(|id| self.runs.get(id))
            .flat_map(|run| run_open_rows(run, now_us))
            .chain(
                self.meters
                    .values()
                    .flat_map(|meter| meter.open_rows(now_us)),
            )
            .collect()
    }

    /// Starts to charge a run's last attempt. If it has waited for a host cluster, it counts as placed only now.
    pub(crate) fn start_charges(&mut self, id: RunId) {
        let Some(run) = self.runs.get_mut(&id) else {
            return;
        };
        let (tenant, spec) = (run.tenant.clone(), run.spec.clone());
        let Some(attempt) = run.attempts.last_mut() else {
            return;
        };
        let has_waited = std::mem::take(&mut attempt.awaits_host);
        if has_waited {
            attempt.placed_us = self.time_us;
            let discount = discount_percent(&self.policy, &self.tenants, &tenant, &spec);
            for grant in attempt.members.iter_mut().flat_map(|one| &mut one.devices) {
                grant.price_per_gpu_hour_micro =
                    self.policy.charged_price_micro(&grant.model, discount);
            }
        }
        let rate = run.live_ranks().map(Rank::charge_rate).sum();
        let is_metered = |rank: &&Rank| self.meters.contains_key(&rank.node);
        let metered: Vec<Rank> = run.live_ranks().filter(is_metered).cloned().collect();
        self.update_charge_rate(&tenant, &spec, self.time_us, 0, rate);
        self.reprice_host_resources(id, self.time_us);
        for rank in metered {
            self.meter_rank_start(&rank.node, id, &rank.devices);
        }
        if has_waited {
            self.index_placement(id);
            self.mark_end_time_changed(id);
        }
    }

    /// Whether a scheduled price or a budget event is due by `now_us`, or a budget has runs to stop.
    pub fn has_due_cost_event(&self, now_us: u64) -> bool {
        let price = self.policy.scheduled_prices.first();
        price
            .map(|price| price.from_us)
            .into_iter()
            .chain(self.budgets.due_us())
            .any(|due_us| due_us <= now_us)
            || self.overspent_runs().next().is_some()
    }

    /// Whether runs are active and the log has no recent entry, so that a tick is needed. If the whole cluster goes
    /// down, runs on nodes that never return are billed only up to the last log entry.
    pub fn needs_billing_tick(&self, now_us: u64) -> bool {
        let is_busy = |node: &Node| !node.members.is_empty();
        now_us.saturating_sub(self.time_us) >= BILLING_TICK_INTERVAL_US
            && self.nodes.values().any(is_busy)
    }

    /// Applies the price changes that are due. Each takes effect at its scheduled time, even if this call comes later.
    pub(crate) fn apply_due_prices(&mut self) {
        let due = self
            .policy
            .scheduled_prices
            .partition_point(|price| price.from_us <= self.time_us);
        if due == 0 {
            return;
        }
        let due: Vec<ScheduledPrice> = self.policy.scheduled_prices.drain(..due).collect();
        // Bump the version, so that a concurrent update based on the old policy cannot restore the old prices.
        self.policy.version += 1;
        for price in due {
            self.settle_budgets(price.from_us);
            self.policy
                .gpu_hour_price_micro
                .insert(price.gpu_model, price.price_per_gpu_hour_micro);
            self.reprice_live_grants(price.from_us);
            self.record_prices(price.from_us);
        }
    }

    /// Applies current prices to all allocated devices from `from_us`, which must not precede their last price change.
    pub(crate) fn reprice_live_grants(&mut self, from_us: u64) {
        self.reprice_meters(from_us);
        for id in self.derived.active.clone() {
            self.reprice_host_resources(id, from_us);
        }

        let mut changed = Vec::new();
        for id in &self.derived.active {
            let Some(run) = self.runs.get_mut(id) else {
                continue;
            };
            let discount = discount_percent(&self.policy, &self.tenants, &run.tenant, &run.spec);
            let Some(attempt) = run.attempts.last_mut().filter(|one| !one.awaits_host) else {
                continue;
            };
            let granted_us = attempt.placed_us;
            let (mut old_rate, mut new_rate) = (0, 0);
            for grant in attempt
                .members
                .iter_mut()
                .filter(|member| member.phase != RankPhase::Ended)
                .flat_map(|member| &mut member.devices)
            {
                let price = self.policy.charged_price_micro(&grant.model, discount);
                if price != grant.price_now_micro() {
                    old_rate += grant.charge_rate();
                    grant.charge_from(granted_us, from_us, price);
                    new_rate += grant.charge_rate();
                }
            }
            if old_rate != new_rate {
                changed.push((run.tenant.clone(), run.spec.clone(), old_rate, new_rate));
            }
        }
        for (tenant, spec, old_rate, new_rate) in changed {
            self.update_charge_rate(&tenant, &spec, from_us, old_rate, new_rate);
        }
    }

    /// Validates the scheduled prices of a new policy, and returns them sorted.
    pub(crate) fn check_scheduled_prices(
        &self,
        policy: &Policy,
    ) -> Result<Vec<ScheduledPrice>, Rejection> {
        let mut prices = policy.scheduled_prices.clone();
        prices.sort_unstable();
        if prices.len() > MAX_SCHEDULED_PRICES {
            return Err(
                Rejection::invalid(format!("too many scheduled prices: {}", prices.len()))
                    .allowed(format!("up to {MAX_SCHEDULED_PRICES}")),
            );
        }
        for price in &prices {
            let model = &price.gpu_model;
            if model.is_empty()
                || model.len() > MAX_GPU_MODEL_BYTES
                || model.chars().any(char::is_control)
            {
                return Err(
                    Rejection::invalid(format!("GPU model {model:?} is not valid"))
                        .allowed(format!("1 to {MAX_GPU_MODEL_BYTES} bytes, as in A100-80G")),
                );
            }
            if price.from_us <= self.time_us {
                return Err(Rejection::refused(format!(
                    "the price of {model} cannot take effect at {}: that is in the past, and past charges \
                     are final",
                    policy.time_zone.text(price.from_us)
                ))
                .allowed(format!("a time after {}", policy.time_zone.text(self.time_us)))
                .hint("omit --from to apply the price immediately"));
            }
        }
        if let Some(pair) = prices.windows(2).find(|pair| {
            (pair[0].from_us, &pair[0].gpu_model) == (pair[1].from_us, &pair[1].gpu_model)
        }) {
            return Err(Rejection::invalid(format!(
                "{} has two prices that take effect at {}",
                pair[0].gpu_model,
                policy.time_zone.text(pair[0].from_us)
            ))
            .allowed("one price per GPU model and start time"));
        }
        Ok(prices)
    }
}
