//! Production returns to its replica count on a busy cluster (I15), with the real planner and the leader's monitor.

use super::rollout::{
    REASON, canary_verdict, deploy, finish_stopping, model, phase, release, request, weights,
};
use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope};
use coordinator_core::commands::{self, Command, ParentChange};
use coordinator_core::deployments::{Deployment, ReleasePhase};
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_fixtures::*;
use coordinator_scheduler::explain::outage_cause;
use coordinator_scheduler::monitors::production::due_commands;
use platform_spec::services::Health;
use platform_spec::{PRODUCTION_LEVEL, RankPhase, RunId, ServingRole, WorkloadSpec};

const OWNER: &str = "default";

/// Two nodes with `gpus` each, and v1 in production with one GPU for each replica.
fn serving(gpus: u32, quota: u64, replicas: u32) -> World {
    let devices = format!("{gpus}xA100-80G");
    let mut world = World::with_nodes(&[("node-1", &devices), ("node-2", &devices)]);
    world.accept(Command::AdoptRules(commands::AdoptRules {
        level: PRODUCTION_LEVEL,
    }));
    world.quota(OWNER, quota, None, None);
    deploy_version(&mut world, 1, replicas);
    settle(&mut world);
    assert_eq!(health(&world), Health::Healthy);
    world
}

fn deploy_version(world: &mut World, version: u64, replicas: u32) {
    let mut request = request(version);
    request.framework = "pytorch".to_owned();
    request.overrides.replicas = Some(replicas);
    request.is_stateful = replicas == 1;
    request.reason = Some(format!("{REASON}, take {version}"));
    world.accept(deploy(request));
}

fn deployment(world: &World) -> &Deployment {
    &world.state.deployments()[&model("churn")]
}

fn health(world: &World) -> Health {
    world
        .state
        .availability(deployment(world))
        .unwrap()
        .health()
}

fn cause(world: &World) -> String {
    outage_cause(&world.state, deployment(world)).unwrap()
}

/// Plays leader and agents for two seconds. Replicas of the version `broken` exit before they are ready.
fn step(world: &mut World, broken: Option<u64>) {
    world.now_us += 2_000_000;
    world.accept(Command::Tick);
    finish_stopping(world);

    for run in world.plan_and_place() {
        let Some(serving) = world.run(run).spec.serving else {
            continue;
        };
        if serving.part == ServingRole::Validation {
            world.end(run, 0, EndKind::Exited { code: 0 });
        } else if Some(serving.version) == broken {
            world.end(run, 0, EndKind::Exited { code: 1 });
        } else {
            let (node, mut report) = world.build_report(run, 0, RankPhase::Running);
            report.endpoint = Some(format!("unix:/{run}"));
            world.send(node, report);
        }
    }

    world.plan_and_preempt();
    for command in due_commands(&world.state, world.now_us) {
        world.accept(command);
    }
}

/// Lets 40 s pass, with good canaries. Returns the lowest number of ready replicas behind the production URL.
fn settle(world: &mut World) -> u32 {
    let mut min_ready = u32::MAX;
    for _ in 0..20 {
        step(world, None);
        for (version, _) in weights(world) {
            world.accept(canary_verdict(
                version,
                release(world, version).canary_percent,
                true,
            ));
        }

        let routed = weights(world)
            .into_iter()
            .map(|(version, _)| world.state.ready_replicas(release(world, version)));
        min_ready = min_ready.min(routed.sum());
    }
    assert_eq!(
        stored::decode_state(&stored::encode_state(&world.state)),
        world.state
    );
    min_ready
}

fn crash(world: &mut World, version: u64) {
    for run in release(world, version).runs.clone() {
        world.end(run, 0, EndKind::Exited { code: 1 });
    }
}

fn lose_first_node(world: &mut World) {
    world.accept(Command::LoseNode(commands::LoseNode {
        node: node_name("node-1"),
        silent_since_us: None,
    }));
}

fn sweep(world: &mut World, tenant: &str, runs: usize) -> Vec<RunId> {
    for _ in 0..runs {
        world.submit_for(
            tenant,
            WorkloadSpec {
                priority: 100,
                ..gpus(1)
            },
        );
    }
    world.plan_and_place()
}

fn set_budget(world: &mut World, amount_micro: u64, stop_production: bool) {
    let budget = Box::new(Budget {
        name: "month".to_owned(),
        scope: BudgetScope::Tenant(tenant_name(OWNER)),
        amount_micro,
        period: BudgetPeriod::Month,
        warn_at_percent: 80,
        stop: true,
        stop_production,
        created_us: 0,
    });
    world.accept(Command::SetBudget(commands::SetBudget { budget }));
}

fn roll_back(world: &mut World) {
    world.accept(Command::RollBack(commands::RollBack {
        model: model("churn"),
        reason: REASON.to_owned(),
    }));
}

#[test]
fn crashed_replicas_get_their_gpus_back_without_preempting_the_borrowing_sweep() {
    let mut world = serving(4, 4, 2);
    let running = sweep(&mut world, OWNER, 12);
    assert_eq!(running.len(), 6);

    crash(&mut world, 1);
    assert_eq!(health(&world), Health::Down);
    step(&mut world, None);

    assert_eq!(health(&world), Health::Healthy);
    assert!(running.iter().all(|run| world.run(*run).can_be_preempted()));
}

#[test]
fn replica_of_a_lost_node_preempts_whoever_uses_its_quota() {
    for neighbour in [OWNER, "child", "borrower"] {
        let mut world = serving(2, 4, 2);
        world.tenant("child");
        let parent = ParentChange::Under(tenant_name(OWNER));
        world.accept(Command::SetTenant(commands::SetTenant {
            tenant: tenant_name("child"),
            parent,
            weight: None,
        }));
        world.set_policy(|policy| policy.minimum_run_ms = 600_000);
        sweep(&mut world, neighbour, 5);

        lose_first_node(&mut world);
        settle(&mut world);
        assert_eq!(health(&world), Health::Healthy, "{neighbour}");
    }
}

#[test]
fn run_within_another_quota_is_not_preempted_and_the_owner_learns_why() {
    let mut world = serving(2, 2, 2);
    world.quota("ads", 2, None, None);
    sweep(&mut world, "ads", 2);

    lose_first_node(&mut world);
    settle(&mut world);
    assert_eq!(deployment(&world).outage.unwrap().notified, Health::Healthy);
    settle(&mut world);
    assert_eq!(
        deployment(&world).outage.unwrap().notified,
        Health::Degraded
    );
    assert!(
        cause(&world).contains("has room for 1 GPU"),
        "{}",
        cause(&world)
    );

    world.join(describe("node-3", "default", "A100-80G"));
    step(&mut world, None);
    assert_eq!(deployment(&world).outage, None);
}

#[test]
fn quota_stays_set_aside_during_a_back_off() {
    let mut world = serving(4, 2, 2);
    let rival = world.submit(WorkloadSpec {
        preemptible: false,
        ..gpus(1)
    });
    let mut other = request(1);
    other.model = model("other");
    other.framework = "pytorch".to_owned();
    world.accept(deploy(other));

    crash(&mut world, 1);
    step(&mut world, Some(1));
    settle(&mut world);

    assert_eq!(health(&world), Health::Healthy);
    assert_eq!(world.run(rival).phase, RunPhase::Queued);
    assert_eq!(world.state.deployments()[&model("other")].production, None);
}

#[test]
fn later_rules_block_scaling_up_until_lifted_but_never_replacements() {
    type Rule = fn(&mut World, bool);
    let rules: [(&str, Rule); 2] = [
        ("budget month", |world, is_on| {
            set_budget(world, if is_on { 1 } else { 1_000_000_000 }, false)
        }),
        ("project", |world, is_on| {
            world.set_policy(|policy| {
                policy.required_tags = is_on
                    .then(|| ("project".to_owned(), Vec::new()))
                    .into_iter()
                    .collect()
            });
        }),
    ];
    for (name, set_rule) in rules {
        let mut world = serving(4, 4, 2);
        set_rule(&mut world, true);
        world.accept(Command::Scale(commands::Scale {
            model: model("churn"),
            version: 1,
            replicas: 3,
            reason: Some(REASON.to_owned()),
        }));
        crash(&mut world, 1);

        assert_eq!(settle(&mut world), 2, "{name}");
        assert!(cause(&world).contains(name), "{}", cause(&world));
        world.now_us += 3_600_000_000;
        assert_eq!(
            world.accept(Command::Tick),
            [],
            "a lasting rejection is no change"
        );

        set_rule(&mut world, false);
        assert_eq!(settle(&mut world), 3, "{name}");
    }
}

#[test]
fn budget_that_stops_production_releases_it_in_the_next_period() {
    let mut world = serving(4, 4, 2);
    set_budget(&mut world, 1_000_000, true);
    world.now_us += 24 * 3_600_000_000;
    settle(&mut world);
    assert_eq!(world.state.active_runs().count(), 0);
    assert_eq!(
        cause(&world),
        "budget month is spent, and is set to stop production"
    );

    world.now_us += 31 * 24 * 3_600_000_000;
    assert_eq!(settle(&mut world), 2);
}

#[test]
fn rollout_rollback_restart_and_drain_finish_when_replicas_fill_the_quota() {
    for replicas in [2, 4] {
        for (limit, min_ready) in [
            (None, replicas),
            (Some(replicas + 1), replicas),
            (Some(replicas), replicas - 1),
        ] {
            let case = format!("{replicas} replicas, limit {limit:?}");
            let mut world = serving(4, replicas.into(), replicas);
            world.quota(OWNER, replicas.into(), limit.map(u64::from), None);
            sweep(&mut world, OWNER, 8);
            let finish = |world: &mut World, version: u64, what: &str| {
                assert_eq!(settle(world), min_ready, "{what}, {case}");
                assert_eq!(weights(world), [(version, 100)], "{what}, {case}");
                let sets = world.state.replica_sets(release(world, version));
                assert_eq!(
                    (sets.ready.len(), sets.outgoing.len()),
                    (replicas as usize, 0),
                    "{what}, {case}"
                );
                assert!(
                    sets.ready
                        .iter()
                        .all(|run| !world.run(*run).spec.preemptible),
                    "{what}, {case}"
                );
                sets.ready
            };

            deploy_version(&mut world, 2, replicas);
            finish(&mut world, 2, "rollout");

            set_budget(&mut world, 1, false);
            roll_back(&mut world);
            let before = finish(&mut world, 1, "rollback");

            world.accept(Command::Restart(commands::Restart {
                model: model("churn"),
                version: 1,
                reason: None,
            }));
            let after = finish(&mut world, 1, "restart");
            assert!(after.is_disjoint(&before), "{case}");

            let node = world.attempt(*after.first().unwrap()).members[0]
                .node
                .clone();
            world.accept(Command::Drain(commands::Drain {
                node,
                reason: "kernel".to_owned(),
                grace_ms: 600_000,
            }));
            finish(&mut world, 1, "drain");
        }
    }
}

#[test]
fn canary_of_a_rolling_update_gets_its_share_of_traffic_and_gives_its_gpu_back() {
    let mut world = serving(2, 4, 4);
    deploy_version(&mut world, 2, 4);
    for _ in 0..10 {
        step(&mut world, None);
    }
    world.accept(canary_verdict(2, 10, true));
    assert_eq!(weights(&world), [(1, 75), (2, 25)]);

    world.accept(canary_verdict(2, 50, false));
    assert_eq!(settle(&mut world), 4);
    assert_eq!(weights(&world), [(1, 100)]);
}

#[test]
fn version_that_cannot_start_loses_the_quota_to_the_one_that_can() {
    for (broken, working) in [(1, 2), (2, 1)] {
        let mut world = serving(1, 2, 2);
        crash(&mut world, 1);
        deploy_version(&mut world, 2, 2);
        for _ in 0..60 {
            step(&mut world, Some(broken));
        }
        assert_eq!(weights(&world), [(working, 100)]);
        assert_eq!(health(&world), Health::Healthy);
    }
}

#[test]
fn production_keeps_its_replicas_if_it_has_only_one_or_the_rollout_could_never_finish() {
    for (old, new) in [(1, 1), (2, 3)] {
        let mut world = serving(4, old.into(), old);
        world.quota(OWNER, old.into(), Some(old.into()), None);
        deploy_version(&mut world, 2, new);

        assert_eq!(settle(&mut world), old);
        assert_eq!(phase(&world, 2), ReleasePhase::Validating);
    }
}

#[test]
fn replica_beyond_a_lowered_quota_borrows_and_is_reclaimed_after_the_sweep() {
    let mut world = serving(2, 2, 2);
    world.quota(OWNER, 1, None, None);
    world.quota("ads", 3, None, None);
    sweep(&mut world, OWNER, 2);
    settle(&mut world);
    crash(&mut world, 1);
    world.now_us += 3_600_000_000;
    assert_eq!(settle(&mut world), 2);

    world.now_us += 3_600_000_000;
    sweep(&mut world, "ads", 2);
    assert_eq!(settle(&mut world), 2);

    sweep(&mut world, "ads", 1);
    assert_eq!(settle(&mut world), 1);
    assert!(
        cause(&world).contains("quota of tenant default"),
        "{}",
        cause(&world)
    );
}

#[test]
fn upgrade_brings_back_the_replicas_that_the_earlier_rules_left_behind_a_sweep() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.quota(OWNER, 4, None, None);
    deploy_version(&mut world, 1, 2);
    settle(&mut world);
    sweep(&mut world, OWNER, 12);
    crash(&mut world, 1);
    settle(&mut world);
    assert_eq!(health(&world), Health::Down);

    set_budget(&mut world, 1, false);
    world.accept(Command::AdoptRules(commands::AdoptRules {
        level: PRODUCTION_LEVEL,
    }));
    settle(&mut world);
    assert_eq!(health(&world), Health::Healthy);
}

#[test]
fn rollout_that_misses_the_freed_room_ends_and_production_returns() {
    let mut world = serving(1, 2, 2);
    deploy_version(&mut world, 2, 2);
    while release(&world, 2).rolling_update.is_none() {
        step(&mut world, None);
    }
    world.quota(OWNER, 1, Some(1), None);
    settle(&mut world);
    assert_eq!(phase(&world, 2), ReleasePhase::Failed);

    world.quota(OWNER, 2, None, None);
    assert_eq!(settle(&mut world), 2);
}

#[test]
fn crash_of_the_only_replica_does_not_hand_production_to_an_untried_version() {
    let mut world = serving(1, 1, 1);
    world.quota(OWNER, 1, Some(1), None);
    deploy_version(&mut world, 2, 1);
    settle(&mut world);

    crash(&mut world, 1);
    assert_eq!(due_commands(&world.state, world.now_us), []);
    let loading = world.plan_and_place();
    assert_eq!(due_commands(&world.state, world.now_us), []);
    assert_eq!(Vec::from_iter(release(&world, 1).runs.clone()), loading);
}

#[test]
fn staged_version_gives_back_the_room_that_production_needs() {
    let mut world = serving(1, 2, 1);
    deploy_version(&mut world, 2, 1);
    step(&mut world, None);
    let loading = world.plan_and_place()[0];
    world.quota(OWNER, 1, Some(1), None);
    crash(&mut world, 1);

    let (node, mut report) = world.build_report(loading, 0, RankPhase::Running);
    report.endpoint = Some(format!("unix:/{loading}"));
    world.send(node, report);
    assert_eq!(phase(&world, 2), ReleasePhase::Staged);
    assert!(due_commands(&world.state, world.now_us + 60_000_000).contains(&Command::Tick));

    settle(&mut world);
    assert_eq!(weights(&world), [(1, 100)]);
    assert_eq!(health(&world), Health::Healthy);
}

#[test]
fn replicas_leave_a_reserved_node_without_losing_capacity() {
    const MINUTE_US: u64 = 60_000_000;
    for notice_us in [0, 60 * MINUTE_US] {
        let mut world = serving(4, 2, 2);
        let from_us = world.now_us + notice_us;
        let request = coordinator_core::reservations::NewReservation {
            name: "bios".to_owned(),
            from_us: Some(from_us),
            until_us: from_us + 600 * MINUTE_US,
            nodes: [node_name("node-1")].into(),
            ..Default::default()
        };
        world.accept(Command::CreateReservation(commands::CreateReservation(
            Box::new(request),
        )));
        let replicas_there =
            |world: &World| world.state.nodes()[&node_name("node-1")].members.len();
        assert_eq!(replicas_there(&world), 1);

        world.now_us += notice_us.saturating_sub(10 * MINUTE_US);
        world.apply(Command::Tick);
        assert_eq!(world.state.ready_replicas(release(&world, 1)), 2);
        assert_eq!(settle(&mut world), 2);
        assert_eq!(replicas_there(&world), 0);
    }
}
