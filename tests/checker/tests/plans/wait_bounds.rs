//! Discrete-event tests of wait time bounds: for owners that reclaim quota, for large gangs behind small runs, and for
//! tenants that compete with a long queue.

use coordinator_core::commands::{self, Command};
use coordinator_core::runs::{EndKind, Run};
use coordinator_fixtures::*;
use coordinator_scheduler::plan;
use platform_checker::check_plan;
use platform_spec::{RankPhase, RunId, WorkloadSpec};
use proptest::prelude::*;
use std::collections::BTreeMap;

const SECOND_US: u64 = 1_000_000;
/// The grace period that agents give a stopping attempt.
const GRACE_US: u64 = 30 * SECOND_US;
/// A simulation in which each run has a fixed duration, and a preempted run stops after the grace period.
struct Simulation {
    world: World,
    durations_us: BTreeMap<RunId, u64>,
    /// End time of each preempted run.
    stops_us: BTreeMap<RunId, u64>,
}

impl Simulation {
    fn new(nodes: &[(&str, &str)]) -> Self {
        Self {
            world: World::with_nodes(nodes),
            durations_us: BTreeMap::new(),
            stops_us: BTreeMap::new(),
        }
    }

    fn submit(&mut self, tenant: &str, spec: WorkloadSpec, duration_us: u64) -> RunId {
        let run = self.world.submit_for(tenant, spec);
        self.durations_us.insert(run, duration_us);
        run
    }

    fn end_of(&self, run: &Run) -> u64 {
        let placed_us = run.last_attempt().map_or(0, |attempt| attempt.placed_us);
        let works_until_us = placed_us + self.durations_us[&run.id];
        self.stops_us
            .get(&run.id)
            .map_or(works_until_us, |stops_us| works_until_us.min(*stops_us))
    }

    /// Ends the runs that are due, and schedules until nothing changes. Returns the time of the next event, if any.
    fn next_us(&mut self) -> Option<u64> {
        loop {
            let due: Vec<RunId> = self
                .world
                .state
                .active_runs()
                .filter(|run| self.end_of(run) <= self.world.now_us)
                .map(|run| run.id)
                .collect();
            for run in due {
                let stopped = self.stops_us.remove(&run).is_some();
                let kind = if stopped {
                    EndKind::Stopped
                } else {
                    EndKind::Exited { code: 0 }
                };
                for rank in 0..self.world.attempt(run).members.len() as u32 {
                    self.world.end(run, rank, kind.clone());
                }
            }
            let plan = plan(&self.world.state, self.world.now_us);
            assert_eq!(check_plan(&self.world.state, &plan, self.world.now_us), []);
            if plan.is_empty() {
                let ends = self.world.state.active_runs().map(|run| self.end_of(run));
                return ends.chain(plan.replan_at_us).min();
            }
            for preemption in &plan.preemptions {
                self.stops_us
                    .insert(preemption.run, self.world.now_us + GRACE_US);
            }
            let placed: Vec<RunId> = plan.placements.iter().map(|placed| placed.run).collect();
            self.world.apply(Command::Place(commands::Place {
                placements: plan.placements,
            }));
            for run in placed {
                for rank in 0..self.world.attempt(run).members.len() as u32 {
                    self.world.report(run, rank, RankPhase::Running);
                }
            }
            self.world.apply(Command::Preempt(commands::Preempt {
                preemptions: plan.preemptions,
            }));
        }
    }

    fn run_until(&mut self, until_us: u64) {
        while let Some(next_us) = self.next_us().filter(|next_us| *next_us < until_us) {
            self.world.now_us = next_us;
        }
        self.world.now_us = until_us;
    }

    /// Simulates until all `runs` have been placed once, and returns the time of the last placement.
    fn all_placed_us(&mut self, runs: &[RunId]) -> u64 {
        loop {
            let next_us = self.next_us();
            let is_placed = |run: &RunId| !self.world.run(*run).attempts.is_empty();
            if runs.iter().all(is_placed) {
                let placed = runs
                    .iter()
                    .map(|run| self.world.run(*run).attempts[0].placed_us);
                return placed.max().unwrap_or(0);
            }
            let next_us = next_us.expect("runs are still queued but no event is pending");
            assert!(next_us > self.world.now_us, "time must advance");
            self.world.now_us = next_us;
        }
    }
}

fn with_limit(limit_us: u64, spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        time_limit_ms: Some(limit_us / 1000),
        ..spec
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 40,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn runs_within_quota_start_within_one_minute_plus_grace_period(
        borrowers in proptest::collection::vec((1_u32..9, 60_u64..2_000), 30..90),
        owned in proptest::collection::vec(prop_oneof![3 => Just((1, 1)), 1 => Just((1, 2)), 1 => Just((8, 1)), 1 => Just((4, 2))], 1..6),
        lead_s in 0_u64..120,
    ) {
        let mut sim = Simulation::new(&[
            ("node-1", "8xA100-80G"),
            ("node-2", "8xA100-80G"),
            ("node-3", "8xA100-80G"),
            ("node-4", "8xA100-80G"),
        ]);
        // The owner's requests fit both its quota and the number of nodes.
        let requested: u32 = owned.iter().map(|(gpus, nodes)| gpus * nodes).sum();
        let whole_nodes: u32 = owned.iter().map(|(gpus, nodes)| gpus.div_ceil(8) * nodes).sum();
        prop_assume!(whole_nodes <= 4);
        sim.world.quota("owner", u64::from(requested), None, None);
        for (count, length_s) in borrowers {
            sim.submit("guests", gpus(count), length_s * SECOND_US);
        }
        sim.next_us();
        sim.world.now_us += lead_s * SECOND_US;
        let submitted_us = sim.world.now_us;
        let runs: Vec<RunId> = owned
            .into_iter()
            .map(|(count, nodes)| {
                let spec = WorkloadSpec { nodes, ..gpus(count) };
                sim.submit("owner", spec, 86_400 * SECOND_US)
            })
            .collect();
        let placed_us = sim.all_placed_us(&runs);
        // The first run gets a reservation. A borrower may still start next to the reservations of later runs, and is
        // then protected for its minimum run time.
        let bound_us = 60 * SECOND_US + GRACE_US;
        prop_assert!(
            placed_us - submitted_us <= bound_us,
            "waited {} s, but the bound is {} s",
            (placed_us - submitted_us) / SECOND_US,
            bound_us / SECOND_US
        );
    }

    #[test]
    fn short_borrowing_runs_cannot_starve_quota_owner(
        borrowers in proptest::collection::vec((1_u32..4, 3_u64..60), 60..120),
        requested in prop_oneof![Just((4_u32, 1_u32)), Just((4, 2)), Just((3, 1)), Just((2, 3))],
        lead_s in 0_u64..60,
    ) {
        let mut sim = Simulation::new(&[
            ("node-1", "4xA100-80G"),
            ("node-2", "4xA100-80G"),
            ("node-3", "4xA100-80G"),
        ]);
        let (count, nodes) = requested;
        sim.world.quota("owner", u64::from(count * nodes), None, None);
        for (count, length_s) in borrowers {
            sim.submit("guests", gpus(count), length_s * SECOND_US);
        }
        sim.run_until(sim.world.now_us + lead_s * SECOND_US);
        let submitted_us = sim.world.now_us;
        let spec = WorkloadSpec { nodes, ..gpus(count) };
        let run = sim.submit("owner", spec, 86_400 * SECOND_US);
        let placed_us = sim.all_placed_us(&[run]);
        let bound_us = sim.world.state.policy().minimum_run_ms * 1000 + GRACE_US;
        prop_assert!(
            placed_us - submitted_us <= bound_us,
            "waited {} s, but the bound is {} s",
            (placed_us - submitted_us) / SECOND_US,
            bound_us / SECOND_US
        );
    }

    #[test]
    fn wait_of_multi_node_run_is_bounded_by_the_time_limit_of_smaller_runs(
        small in proptest::collection::vec((1_u32..5, 60_u64..600), 60..140),
        nodes in 2_u32..4,
    ) {
        const MAX_DURATION_US: u64 = 600 * SECOND_US;
        let mut sim = Simulation::new(&[
            ("node-1", "8xA100-80G"),
            ("node-2", "8xA100-80G"),
            ("node-3", "8xA100-80G"),
            ("node-4", "8xA100-80G"),
        ]);
        let mut small = small.into_iter();
        for (count, length_s) in small.by_ref().take(40) {
            sim.submit("many", with_limit(MAX_DURATION_US, gpus(count)), length_s * SECOND_US);
        }
        sim.next_us();
        let gang = sim.submit(
            "one",
            with_limit(MAX_DURATION_US, WorkloadSpec { nodes, ..gpus(8) }),
            MAX_DURATION_US,
        );
        let submitted_us = sim.world.now_us;
        for (count, length_s) in small {
            sim.submit("many", with_limit(MAX_DURATION_US, gpus(count)), length_s * SECOND_US);
        }
        let placed_us = sim.all_placed_us(&[gang]);
        // The bound is the reservation delay, plus the longest time limit, plus one minute each to start and stop.
        let reservation_delay_us = sim.world.state.policy().reservation_after_ms * 1000;
        let bound_us = reservation_delay_us + MAX_DURATION_US + 120 * SECOND_US;
        prop_assert!(
            placed_us - submitted_us <= bound_us,
            "waited {} s, but the bound is {} s",
            (placed_us - submitted_us) / SECOND_US,
            bound_us / SECOND_US
        );
    }

    #[test]
    fn gpu_usage_of_equal_tenants_differs_by_at_most_one_run(
        sizes in proptest::collection::vec((1_u32..9, any::<bool>()), 0..60),
        early in 0_usize..60,
    ) {
        let mut world = World::with_nodes(&[
            ("node-1", "8xA100-80G"),
            ("node-2", "8xA100-80G"),
            ("node-3", "8xA100-80G"),
            ("node-4", "8xA100-80G"),
        ]);
        // One tenant submits many runs first. Both have enough small runs to fill every gap.
        for _ in 0..early {
            world.submit_for("one", gpus(1));
        }
        for (count, first) in sizes {
            world.submit_for(if first { "one" } else { "other" }, gpus(count));
        }
        for tenant in ["one", "other"] {
            for _ in 0..32 {
                world.submit_for(tenant, gpus(1));
            }
        }
        let plan = plan(&world.state, world.now_us);
        prop_assert_eq!(check_plan(&world.state, &plan, world.now_us), []);
        let placed: Vec<RunId> = plan.placements.iter().map(|placed| placed.run).collect();
        let largest = placed.iter().map(|run| world.run(*run).spec.gpu_milli()).max().unwrap_or(0);
        world.apply(Command::Place(commands::Place { placements: plan.placements }));
        let [one, other] = ["one", "other"]
            .map(|tenant| world.state.used_milli(&tenant_name(tenant), &pool_name("default")));
        prop_assert_eq!(one + other, 32_000, "all GPUs should be allocated");
        prop_assert!(one.abs_diff(other) <= largest, "shares {} and {} differ by more than the largest run, {}", one, other, largest);
    }
}
