//! A cluster whose leader fires timers and applies checked plans.

use coordinator_core::commands::{self, Command, CreateReservation};
use coordinator_core::reservations::{NewReservation, ReservedGpus};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use coordinator_scheduler::{Planner, plan};
use platform_checker::check_plan;
use platform_spec::{QUOTAS_LEVEL, RankPhase};

pub const SECOND_US: u64 = 1_000_000;

/// Returns nodes of four GPUs each, and the tenants `ads`, `research` and its child `nlp`.
pub fn cluster(nodes: usize) -> World {
    let mut world = World::new();
    world.accept(Command::AdoptRules(commands::AdoptRules {
        level: QUOTAS_LEVEL,
    }));
    for number in 1..=nodes {
        world.join(describe(&format!("node-{number}"), "default", "4xA100-80G"));
    }

    world.tenant("ads");
    world.tenant("research");
    world.accept(Command::CreateTenant(commands::CreateTenant {
        tenant: tenant_name("nlp"),
        parent: Some(tenant_name("research")),
        weight: None,
    }));
    world
}

pub fn maintenance(node: &str, from_s: u64, until_s: u64) -> NewReservation {
    NewReservation {
        name: format!("bios-{from_s}"),
        from_us: Some(from_s * SECOND_US),
        until_us: until_s * SECOND_US,
        nodes: [node_name(node)].into(),
        ..NewReservation::default()
    }
}

pub fn deadline(tenant: &str, count: u32, from_s: u64, until_s: u64) -> NewReservation {
    NewReservation {
        name: format!("paper-{from_s}"),
        tenant: Some(tenant_name(tenant)),
        from_us: Some(from_s * SECOND_US),
        until_us: until_s * SECOND_US,
        gpus: Some(ReservedGpus {
            count,
            pool: pool_name("default"),
            model: None,
        }),
        ..NewReservation::default()
    }
}

pub fn create(request: NewReservation) -> Command {
    Command::CreateReservation(CreateReservation(Box::new(request)))
}

pub fn lose(node: &str) -> Command {
    Command::LoseNode(commands::LoseNode {
        node: node_name(node),
        silent_since_us: None,
    })
}

/// Does what the leader does at one moment, and starts the placed runs.
pub fn lead(world: &mut World, planner: &mut Planner) {
    let is_due = |world: &World| {
        world
            .state
            .next_due_us()
            .is_some_and(|due_us| due_us <= world.now_us)
    };
    if is_due(world) {
        world.apply(Command::Tick);
        assert!(!is_due(world), "the leader would tick forever");
    }

    loop {
        let proposed = planner.plan(&world.state, world.now_us);
        assert_eq!(
            proposed.placements,
            plan(&world.state, world.now_us).placements,
            "stale cache"
        );
        assert_eq!(
            check_plan(&world.state, &proposed, world.now_us),
            [],
            "at {}: {proposed:?}",
            world.now_us
        );
        if proposed.is_empty() {
            return;
        }

        let mut events = world.apply(Command::Place(commands::Place {
            placements: proposed.placements.clone(),
        }));
        events.extend(world.apply(Command::Preempt(commands::Preempt {
            preemptions: proposed.preemptions,
        })));
        assert!(events.iter().all(Event::is_change), "{events:?}");

        for placement in proposed.placements {
            for rank in 0..world.run(placement.run).spec.nodes {
                world.report(placement.run, rank, RankPhase::Running);
            }
        }
    }
}

pub fn lead_at(world: &mut World, at_s: u64) {
    world.now_us = at_s * SECOND_US;
    lead(world, &mut Planner::default());
}
