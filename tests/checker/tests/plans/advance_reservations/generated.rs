//! Under generated runs and reservations, only a reservation's tenant holds any of it during its period.

use super::cluster::*;
use coordinator_core::commands::Command;
use coordinator_core::reservations::NewReservation;
use coordinator_core::runs::{EndKind, Run};
use coordinator_fixtures::*;
use coordinator_scheduler::Planner;
use platform_spec::{PoolOrder, RunId, WorkloadSpec};
use std::collections::BTreeMap;

const SEEDS: u64 = 24;
const STEP_S: usize = 10;
const GRACE_US: u64 = 30 * SECOND_US;
/// How long a run without a time limit works.
const WORK_MS: u64 = 400_000;
const TENANTS: [&str; 3] = ["ads", "research", "nlp"];

struct Random(u64);

impl Random {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        choices[(self.0 >> 33) as usize % choices.len()].clone()
    }

    fn submission(&mut self) -> Command {
        let mut spec: WorkloadSpec =
            self.pick(&[gpus(0), share(500), gpus(1), gpus(2), gpus(4), gang(2)]);
        spec.tenant = Some(tenant_name(self.pick(&TENANTS)));
        spec.preemptible = self.pick(&[true, true, false]);
        spec.priority = self.pick(&[0, 0, 10]);
        spec.time_limit_ms = self.pick(&[None, Some(20_000), Some(150_000)]);
        spec.launch.allow_restart = true;
        submit(spec)
    }

    fn reservation(&mut self, now_s: u64) -> Command {
        let from_s = now_s + self.pick(&[30, 100, 300, 700]);
        let until_s = from_s + self.pick(&[20, 200, 400]);
        let tenant = self.pick(&TENANTS);
        let of_node = maintenance(self.pick(&["node-1", "node-2", "node-3"]), from_s, until_s);
        let kinds = [
            deadline(tenant, self.pick(&[1, 2, 3, 6]), from_s, until_s),
            NewReservation {
                tenant: Some(tenant_name(tenant)),
                ..of_node.clone()
            },
            of_node,
        ];
        create(NewReservation {
            evict: self.pick(&[true, false]),
            ..self.pick(&kinds)
        })
    }
}

/// Ends the runs that have finished, and those that have used their entire grace period.
fn end_runs(world: &mut World, kills_us: &mut BTreeMap<RunId, u64>) {
    let active: Vec<Run> = world.state.active_runs().cloned().collect();
    for run in active {
        let done_us =
            world.attempt(run.id).placed_us + run.spec.time_limit_ms.unwrap_or(WORK_MS) * 1000;
        let kind = match kills_us.get(&run.id) {
            Some(kill_us) if *kill_us <= world.now_us => EndKind::Stopped,
            None if done_us <= world.now_us => EndKind::Exited { code: 0 },
            _ => continue,
        };

        kills_us.remove(&run.id);
        for rank in 0..run.spec.nodes {
            world.end(run.id, rank, kind.clone());
        }
    }
}

/// Checks the invariant, and returns how many ranks run in a reservation of their tenant.
fn check_occupants(world: &World) -> usize {
    let mut owners = 0;
    for reservation in world.state.advance_reservations().values() {
        assert!(
            world.now_us < reservation.until_us,
            "{reservation:?} has not ended"
        );
        if world.now_us < reservation.from_us {
            continue;
        }

        let owner = reservation
            .tenant
            .as_ref()
            .map_or("", |tenant| tenant.as_str());
        for run in world.state.active_runs() {
            let inside = run
                .live_ranks()
                .filter(|rank| {
                    reservation
                        .intersects(&rank.node, rank.devices.iter().map(|grant| &grant.device))
                })
                .count();
            let may_use =
                run.tenant.as_str() == owner || (run.tenant.as_str(), owner) == ("nlp", "research");
            assert!(
                inside == 0 || may_use,
                "{} is in {reservation:?} at {}",
                run.id,
                world.now_us
            );
            owners += inside;
        }
    }
    owners
}

#[test]
fn reservations_hold_under_generated_runs() {
    let mut owners = 0;
    for seed in 0..SEEDS {
        let mut random = Random(seed);
        let mut world = cluster(3);
        world.quota("ads", 6, None, None);
        world.quota("research", 4, None, None);
        world.order(
            random.pick(&[PoolOrder::Fifo, PoolOrder::LeastAttained]),
            None,
        );

        let mut planner = Planner::default();
        let mut kills_us = BTreeMap::new();
        for now_s in (10..1_200).step_by(STEP_S) {
            world.now_us = now_s * SECOND_US;
            end_runs(&mut world, &mut kills_us);
            if random.pick(&[true, false, false]) {
                world.apply(random.submission());
            }
            if now_s % 100 == 0 {
                world.apply(random.reservation(now_s));
            }

            lead(&mut world, &mut planner);
            for run in world.state.stopping_runs() {
                kills_us.entry(run.id).or_insert(world.now_us + GRACE_US);
            }
            owners += check_occupants(&world);
        }
        assert!(
            world
                .state
                .runs()
                .values()
                .all(|run| run.failures + run.losses == 0),
            "seed {seed}"
        );
    }
    assert!(owners > 100, "reservations were hardly used: {owners}");
}
