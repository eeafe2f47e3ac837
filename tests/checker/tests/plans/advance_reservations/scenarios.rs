//! A reservation from its creation to its end.

use super::cluster::*;
use coordinator_core::commands::{self, Command};
use coordinator_core::placement::Preemption;
use coordinator_core::reservations::NewReservation;
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, explain};
use coordinator_scheduler::forecast::{Durations, start_estimate};
use coordinator_scheduler::{Plan, plan};
use platform_checker::check_plan;
use platform_spec::{RunId, WorkloadSpec};

fn no_preempt(limit_s: Option<u64>) -> WorkloadSpec {
    WorkloadSpec {
        preemptible: false,
        time_limit_ms: limit_s.map(|limit_s| limit_s * 1000),
        ..gpus(1)
    }
}

fn is_running(world: &World, run: RunId) -> bool {
    world.run(run).phase == RunPhase::Active && world.run(run).stop_reason().is_none()
}

#[test]
fn node_is_used_until_its_maintenance_and_again_afterwards() {
    let mut world = cluster(1);
    world.accept(create(maintenance("node-1", 1_000, 2_000)));
    let runs = [no_preempt(None), no_preempt(Some(900)), gpus(1)].map(|spec| world.submit(spec));
    let [endless, short, preemptible] = runs;
    lead_at(&mut world, 10);
    assert_eq!(runs.map(|run| is_running(&world, run)), [false, true, true]);

    let waiting = explain(&world.state, world.run(endless));
    assert_eq!(waiting.tier, WaitKind::WaitingForReserved);
    assert!(waiting.summary.contains("bios-1000"), "{waiting:?}");
    let estimate = start_estimate(
        world.state.live_copy(),
        &Durations::default(),
        endless,
        world.now_us,
    );
    let start = estimate.unwrap().start.unwrap();
    assert_eq!([start.earliest_us, start.latest_us], [2_000 * SECOND_US; 2]);
    let is_in_the_way = |run, end_s| {
        world
            .state
            .reservation_in_the_way(world.run(run), end_s * SECOND_US)
            .is_some()
    };
    assert!(
        is_in_the_way(short, 990_u64)
            && !is_in_the_way(short, 950)
            && !is_in_the_way(preemptible, 990)
    );

    world.end(short, 0, EndKind::Exited { code: 0 });
    lead_at(&mut world, 969);
    assert!(is_running(&world, preemptible));
    lead_at(&mut world, 970);
    assert!(!is_running(&world, preemptible));
    world.end(preemptible, 0, EndKind::Exited { code: 143 });
    lead_at(&mut world, 1_999);
    assert_eq!(world.state.active_runs().count(), 0);

    world.state = stored::decode_state(&stored::encode_state(&world.state));
    assert_eq!(world.state.next_due_us(), Some(2_000 * SECOND_US));
    lead_at(&mut world, 2_000);
    assert!(is_running(&world, endless) && is_running(&world, preemptible));
    assert!(
        world
            .audit()
            .iter()
            .any(|entry| entry.action == "reservation.end")
    );
}

#[test]
fn apply_and_the_checker_reject_a_placement_on_reserved_gpus() {
    let mut world = cluster(1);
    world.accept(create(deadline("nlp", 2, 1, 500)));
    let run = world.submit_for("research", gpus(1));

    for (device, is_allowed) in [(1, false), (2, true)] {
        let placement = placement(run, 1, &[("node-1", &[device])]);
        let plan = Plan {
            placements: vec![placement.clone()],
            ..Plan::default()
        };
        assert_eq!(
            check_plan(&world.state, &plan, world.now_us).is_empty(),
            is_allowed
        );
        assert_eq!(world.try_place(placement).is_ok(), is_allowed);
    }
}

#[test]
fn tenant_uses_its_reservation_first_and_is_reclaimed_only_outside_it() {
    let mut world = cluster(2);
    world.quota("ads", 8, None, None);
    world.accept(create(NewReservation {
        tenant: Some(tenant_name("research")),
        ..maintenance("node-2", 1, 500)
    }));
    let warnings = world
        .state
        .reservation_side_effects(&world.state.advance_reservations()["bios-1"], world.now_us);
    assert!(
        warnings[0].contains("quotas of ads") && warnings[0].contains("up to 4 "),
        "{warnings:?}"
    );

    let [inside, outside] = [4, 4].map(|count| world.submit_for("nlp", gpus(count)));
    lead_at(&mut world, 2);
    let [_, second] = [4, 4].map(|count| world.submit_for("ads", gpus(count)));
    lead_at(&mut world, 100);
    assert!(is_running(&world, inside) && !is_running(&world, outside));

    let preemptions = vec![Preemption {
        run: inside,
        attempt: 1,
        claimant: second,
        moves_to: None,
    }];
    let events = world.apply(Command::Preempt(commands::Preempt { preemptions }));
    assert!(
        matches!(events[..], [Event::PreemptionRefused { .. }]),
        "{events:?}"
    );

    world.end(outside, 0, EndKind::Stopped);
    lead_at(&mut world, 500);
    assert!(!is_running(&world, inside));
}

#[test]
fn nothing_is_preempted_or_kept_free_on_a_node_that_the_run_may_not_use() {
    let mut world = cluster(1);
    world.quota("ads", 4, None, None);
    world.submit_for("nlp", gpus(4));
    lead_at(&mut world, 1);
    world.accept(create(maintenance("node-1", 5_000, 6_000)));
    world.submit_for("ads", no_preempt(None));

    let proposed = plan(&world.state, 1_000 * SECOND_US);
    assert!(
        proposed.is_empty() && proposed.reservations.is_empty(),
        "{proposed:?}"
    );
}

#[test]
fn non_preemptible_run_is_avoided_or_needs_evict() {
    let mut world = cluster(1);
    let run = world.submit(no_preempt(None));
    lead_at(&mut world, 1);
    world.accept(create(deadline("nlp", 3, 100, 200)));

    let request = maintenance("node-1", 200, 300);
    assert!(
        world
            .reject(create(request.clone()))
            .message
            .starts_with("run-1 cannot be preempted")
    );
    world.accept(create(NewReservation {
        evict: true,
        ..request
    }));
    lead_at(&mut world, 169);
    assert!(is_running(&world, run));
    lead_at(&mut world, 170);
    assert!(!is_running(&world, run));
}

#[test]
fn invalid_and_overlapping_requests_are_rejected() {
    let mut world = cluster(1);
    world.now_us = 5_000 * SECOND_US;
    world.accept(create(deadline("nlp", 3, 6_000, 7_000)));

    for (request, expected) in [
        (deadline("ads", 1, 6_000, 7_000), "already exists"),
        (
            deadline("ads", 2, 6_500, 8_000),
            "overlaps reservation paper-6000",
        ),
        (
            maintenance("node-1", 5_500, 6_001),
            "overlaps reservation paper-6000",
        ),
        (deadline("ads", 5, 8_000, 9_000), "only 4 of the 5"),
        (deadline("ads", 0, 8_000, 9_000), "at least 1 GPU"),
        (deadline("nobody", 1, 8_000, 9_000), "does not exist"),
        (maintenance("node-9", 8_000, 9_000), "does not exist"),
        (maintenance("node-1", 9_000, 8_000), "not after the start"),
        (maintenance("node-1", 1, 5_500), "in the past"),
        (NewReservation::default(), "not a valid reservation name"),
    ] {
        let message = world.reject(create(request)).message;
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn gpus_of_a_lost_node_are_replaced_or_reported() {
    let mut world = cluster(2);
    world.accept(create(deadline("nlp", 4, 1, 500)));
    let guest = world.submit_for("ads", gpus(4));
    lead_at(&mut world, 2);
    let obstacles = |world: &World| {
        world
            .state
            .reservation_obstacles(&world.state.advance_reservations()["paper-1"])
    };

    world.accept(lose("node-1"));
    lead_at(&mut world, 3);
    assert!(obstacles(&world).is_empty() && !is_running(&world, guest));

    world.accept(lose("node-2"));
    assert!(obstacles(&world)[0].starts_with("4 of the 4 GPUs are unavailable on node node-2"));
    world.join(describe("node-3", "default", "4xA100-80G"));
    assert!(obstacles(&world).is_empty());
}
