//! Updates the meters of provisioned nodes, and charges their overhead to the ledger and to budgets.

use super::meters::{NodeMeter, Payer};
use crate::runs::DeviceGrant;
use crate::state::State;
use coordinator_admission::discount_percent;
use platform_spec::provisioning::JobStatus;
use platform_spec::{DeviceId, LedgerRow, NodeName, OutboxBody, RunId, WHOLE_DEVICE_MILLI};
use std::collections::BTreeMap;

fn total_milli(grants: &[DeviceGrant]) -> u32 {
    grants.iter().map(|grant| grant.share_milli).sum()
}

impl State {
    /// Creates the meter of a node whose job has just been requested for `run`. Nothing is charged yet.
    pub(crate) fn open_meter(&mut self, name: &NodeName, run: RunId, gpus: u32) {
        let (Some(node), Some(run)) = (self.nodes.get(name), self.runs.get(&run)) else {
            return;
        };
        let payer = Payer::of(run, node.description.pool.clone(), name);
        let device = node.description.devices.first();
        let model = device.map(|one| one.model.clone()).unwrap_or_default();
        let meter = NodeMeter {
            gpus: DeviceGrant {
                device: DeviceId("all".into()),
                index: 0,
                price_per_gpu_hour_micro: self.overhead_price_micro(&payer, &model),
                later_prices: Vec::new(),
                model,
                share_milli: gpus.saturating_mul(WHOLE_DEVICE_MILLI),
                memory_mib: 0,
                simulated: false,
            },
            requester: payer.clone(),
            payer,
            requested_us: self.time_us,
            rank_milli: None,
            billed_us: None,
            left_us: None,
            ended_us: None,
        };
        self.meters.insert(name.clone(), meter);
    }

    /// Records the status of a node's job. Idempotent. A terminal status ends the bill.
    pub(crate) fn meter_job(&mut self, node: &NodeName, status: &JobStatus) {
        self.update_meter(node, |meter, state| meter.observe(status, state.time_us));
    }

    /// Pauses the meter of a node whose agent was last there at `at_us`, since the job's end may be reported days later.
    pub(crate) fn meter_departure(&mut self, node: &NodeName, at_us: u64) {
        self.update_meter(node, |meter, state| {
            meter.left_us.get_or_insert(at_us.min(state.time_us));
            Vec::new()
        });
    }

    /// Records that a rank of `run` pays for `grants` from now on, and makes the run the payer of further overhead.
    pub(super) fn meter_rank_start(&mut self, node: &NodeName, run: RunId, grants: &[DeviceGrant]) {
        self.update_meter(node, |meter, state| {
            meter.gpus.simulated = grants.iter().any(|grant| grant.simulated);
            let rows = meter.bill_until(state.time_us);
            meter.rank_milli = Some(total_milli(grants));
            if let Some(run) = state.runs.get(&run) {
                meter.payer = Payer::of(run, meter.payer.template.pool.clone(), node);
            }
            state.reprice_meter(meter, state.time_us);
            rows
        });
    }

    /// Records that the node's rank is charged only until `ended_us`.
    pub(crate) fn meter_rank_end(&mut self, node: &NodeName, ended_us: u64) {
        self.update_meter(node, |meter, _| {
            let rows = meter.bill_until(ended_us);
            meter.rank_milli = None;
            rows
        });
    }

    /// Applies current prices to all meters from `from_us`.
    pub(super) fn reprice_meters(&mut self, from_us: u64) {
        let mut meters = std::mem::take(&mut self.meters);
        for meter in meters.values_mut() {
            let old_rate = meter.charge_rate();
            self.reprice_meter(meter, from_us);
            let (tenant, spec) = (&meter.payer.template.tenant, &meter.payer.spec);
            self.update_charge_rate(tenant, spec, from_us, old_rate, meter.charge_rate());
        }
        self.meters = meters;
    }

    fn reprice_meter(&self, meter: &mut NodeMeter, from_us: u64) {
        let price = self.overhead_price_micro(&meter.payer, &meter.gpus.model);
        if price != meter.gpus.price_now_micro() {
            meter.gpus.charge_from(meter.requested_us, from_us, price);
        }
    }

    fn overhead_price_micro(&self, payer: &Payer, model: &str) -> u64 {
        let tenant = &payer.template.tenant;
        let discount = discount_percent(&self.policy, &self.tenants, tenant, &payer.spec);
        self.policy.charged_price_micro(model, discount)
    }

    /// I7: every node of a live job has a meter, which leaves out exactly the share that a rank pays for.
    pub(crate) fn check_meter_invariants(&self) -> Vec<String> {
        let mut expected = BTreeMap::new();
        for job in self
            .provisioned
            .values()
            .flat_map(|pool| pool.jobs.values())
        {
            for name in &job.nodes {
                let key = self.nodes.get(name).and_then(|node| node.members.first());
                let run = key.and_then(|key| self.runs.get(&key.run));
                let run = run.filter(|run| !run.awaits_host());
                let rank = run.and_then(|run| run.live_ranks().find(|rank| rank.node == *name));
                if rank.is_some() || !job.status.state.is_terminal() {
                    expected.insert(name, rank.map(|rank| total_milli(&rank.devices)));
                }
            }
        }
        let meters = self.meters.iter();
        let metered: BTreeMap<_, _> = meters.map(|(name, one)| (name, one.rank_milli)).collect();
        Vec::from_iter(
            (metered != expected).then(|| format!("metered {metered:?}, held {expected:?}")),
        )
    }

    /// Changes the node's meter, if it has one, adds the rows that `change` returns to the ledger, and corrects budgets.
    fn update_meter(
        &mut self,
        node: &NodeName,
        change: impl FnOnce(&mut NodeMeter, &Self) -> Vec<LedgerRow>,
    ) {
        let Some(before) = self.meters.remove(node) else {
            return;
        };
        let (mut meter, now_us) = (before.clone(), self.time_us);
        let mut closed = change(&mut meter, self);
        let is_over = meter.ended_us.is_some() && meter.rank_milli.is_none();
        if is_over {
            closed.extend(meter.bill_until(now_us));
        }
        let tenant = &meter.payer.template.tenant;
        self.update_charge_rate(tenant, &before.payer.spec, now_us, before.charge_rate(), 0);
        self.update_charge_rate(tenant, &meter.payer.spec, now_us, 0, meter.charge_rate());
        let charged = [closed.clone(), meter.open_rows(now_us)].concat();
        let payers = [&meter.requester, &before.payer, &meter.payer];
        let specs = BTreeMap::from(payers.map(|payer| (payer.template.run, &*payer.spec)));
        self.replace_charges(&before.open_rows(now_us), &charged, &specs);
        self.keep_charges(&closed, &specs);
        for row in closed {
            self.push_outbox(OutboxBody::Ledger(row));
        }
        if !is_over {
            self.meters.insert(node.clone(), meter);
        }
    }
}
