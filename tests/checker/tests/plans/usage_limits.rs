//! Usage limits and fair share among users, in admission, the planner, `apply` and the checker.

use coordinator_admission::quotas::UsageLimits;
use coordinator_core::commands::{AdoptRules, Command, CreateTenant, SetPool};
use coordinator_core::queues::{PlannedStarts, QueueCursor};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::usage_limits::{create_limited_token, set_limits, spent_by};
use coordinator_fixtures::{
    World, describe, gang, gpus, placement, pool_name, submit, tenant_name,
};
use coordinator_scheduler::explain::{WaitKind, explain};
use coordinator_scheduler::{MAX_BLOCKED_QUEUES, Plan, plan};
use platform_checker::{Violation, check_plan};
use platform_spec::{FEATURE_LEVEL, Precedence, RunId, Serving, ServingRole, WorkloadSpec};

const SUCCESS: EndKind = EndKind::Exited { code: 0 };

fn per_user(gpus: u64) -> UsageLimits {
    UsageLimits {
        per_user_gpu_milli: Some(gpus * 1000),
        ..UsageLimits::default()
    }
}

fn fair_share() -> UsageLimits {
    UsageLimits {
        user_fair_share: true,
        ..UsageLimits::default()
    }
}

fn cluster(gpus: u32, limits: UsageLimits) -> World {
    let mut world = World::with_nodes(&[("a", &format!("{gpus}xA100-80G"))]);
    world.accept(Command::AdoptRules(AdoptRules {
        level: FEATURE_LEVEL,
    }));
    world.accept(set_limits("default", "default", limits));
    world
}

fn submit_many(world: &mut World, person: &str, count: usize, spec: &WorkloadSpec) -> Vec<RunId> {
    (0..count)
        .map(|_| world.submit(spent_by(person, None, spec.clone())))
        .collect()
}

fn checked_plan(world: &World) -> Plan {
    let plan = plan(&world.state, world.now_us);
    assert_eq!(check_plan(&world.state, &plan, world.now_us), []);
    plan
}

fn place(world: &mut World) -> Vec<RunId> {
    checked_plan(world);
    world.plan_and_place()
}

fn violations_of_placing(world: &World, run: RunId, device: u32) -> Vec<Violation> {
    let wrong = Plan {
        placements: vec![placement(run, 1, &[("a", &[device])])],
        ..Plan::default()
    };
    check_plan(&world.state, &wrong, world.now_us)
}

#[test]
fn colleague_passes_sweep_that_is_at_its_limit() {
    let mut world = cluster(4, per_user(2));
    let sweep = submit_many(&mut world, "ana", 5, &gpus(1));
    let ben = submit_many(&mut world, "ben", 1, &gpus(1));
    assert_eq!(place(&mut world), [sweep[0], sweep[1], ben[0]]);

    let message = "tenant default has a limit of 2 GPUs per user in pool default, ana uses 2 GPUs, and this run requests 1 GPU";
    let reason = explain(&world.state, world.run(sweep[2]));
    assert_eq!(
        (reason.tier, reason.summary.as_str()),
        (WaitKind::OverLimit, message)
    );
    assert_eq!(
        world.try_place(placement(sweep[2], 1, &[("a", &[3])])),
        Err(message.to_owned())
    );
    let violation = Violation::OverUsageLimit {
        run: sweep[2],
        limit: "GPUs per user",
    };
    assert!(violations_of_placing(&world, sweep[2], 3).contains(&violation));

    world.end(sweep[0], 0, SUCCESS);
    assert_eq!(place(&mut world), [sweep[2]]);
    world.accept(set_limits("default", "default", UsageLimits::default()));
    assert_eq!(place(&mut world), [sweep[3]]);
}

#[test]
fn backlog_at_a_limit_is_not_read_and_hides_no_colleague() {
    let mut world = cluster(4, per_user(1));
    for minutes in 1..MAX_BLOCKED_QUEUES as u64 + 5 {
        world.submit(WorkloadSpec {
            time_limit_ms: Some(minutes * 60_000),
            ..gpus(1)
        });
    }
    let ben = submit_many(&mut world, "ben", 1, &gpus(1));
    assert_eq!(place(&mut world)[1..], ben);

    let (_, tenants) = world.state.queues().pools().next().unwrap();
    let mut cursor = QueueCursor::new(tenants[&tenant_name("default")].values());
    assert_eq!(cursor.peek(&PlannedStarts::default()), None);
}

#[test]
fn run_that_exceeds_a_limit_by_itself_is_rejected() {
    let limits = UsageLimits {
        cpu_milli: Some(8000),
        memory_mib: Some(4096),
        ..per_user(3)
    };
    let mut world = cluster(4, limits);
    world.join(describe("b", "default", "4xA100-80G"));
    world.accept(create_limited_token("ci", 1));

    for (spec, allowed) in [
        (
            WorkloadSpec {
                nodes: 2,
                ..gpus(2)
            },
            "3 GPUs per user",
        ),
        (
            WorkloadSpec {
                cpu_milli: Some(5000),
                ..gang(2)
            },
            "8 CPUs",
        ),
        (
            WorkloadSpec {
                memory_mib: Some(4097),
                ..gpus(0)
            },
            "4 GiB of memory",
        ),
        (spent_by("ana", Some("ci"), gpus(2)), "1 GPU,"),
    ] {
        let message = world.reject(submit(spec)).message;
        assert!(
            message.contains(&format!("has a limit of {allowed}")),
            "{message}"
        );
    }
}

#[test]
fn limits_of_a_parent_count_all_its_children() {
    let cpus = UsageLimits {
        cpu_milli: Some(3000),
        ..UsageLimits::default()
    };
    let memory = UsageLimits {
        memory_mib: Some(3000),
        ..UsageLimits::default()
    };
    let spec = WorkloadSpec {
        cpu_milli: Some(1000),
        memory_mib: Some(1000),
        ..gpus(1)
    };

    for limits in [per_user(3), cpus, memory] {
        let mut world = cluster(8, limits);
        for child in ["nlp", "vision"] {
            let parent = Some(tenant_name("default"));
            world.accept(Command::CreateTenant(CreateTenant {
                tenant: tenant_name(child),
                parent,
                weight: None,
            }));
            world.submit_for(child, spec.clone());
            world.submit_for(child, spec.clone());
        }

        let placed = place(&mut world);
        assert_eq!((placed.len(), place(&mut world).len()), (3, 0));
        world.end(placed[0], 0, SUCCESS);
        assert_eq!(place(&mut world).len(), 1);
    }
}

#[test]
fn token_limit_spans_pools_within_one_plan() {
    let mut world = cluster(2, UsageLimits::default());
    let gold = pool_name("gold");
    world.accept(Command::SetPool(SetPool {
        pool: gold.clone(),
        description: None,
        order: None,
        age_bound_ms: None,
        must_exist: None,
    }));
    world.join(describe("b", "gold", "4xA100-80G"));
    world.accept(create_limited_token("ci", 3));

    let spec = WorkloadSpec {
        pool: Some(pool_name("default")),
        fallback_pools: vec![gold],
        ..gpus(1)
    };
    let ci: Vec<RunId> = (0..5)
        .map(|_| world.submit(spent_by("ana", Some("ci"), spec.clone())))
        .collect();
    let own = world.submit(spec);
    assert_eq!(place(&mut world), [ci[0], ci[1], ci[2], own]);
    assert_eq!(
        explain(&world.state, world.run(ci[3])).tier,
        WaitKind::OverLimit
    );
}

#[test]
fn token_at_its_limit_waits_for_its_own_runs_and_is_ahead_of_nobody() {
    let mut world = cluster(2, UsageLimits::default());
    world.accept(create_limited_token("ci", 1));
    let ci = [(); 3].map(|()| world.submit(spent_by("ana", Some("ci"), gpus(1))));
    let own = submit_many(&mut world, "ana", 2, &gpus(1));
    assert_eq!(place(&mut world), [ci[0], own[0]]);

    let state = &world.state;
    assert_eq!(
        [own[1], ci[2]].map(|run| state.runs_ahead(world.run(run))),
        [Some(0), Some(1)]
    );
    let limit = state
        .exceeded_usage_limit(world.run(ci[1]), &pool_name("default"))
        .unwrap();
    assert_eq!(
        [ci[0], own[0]].map(|run| state.counts_towards(world.run(run), &limit)),
        [true, false]
    );
}

#[test]
fn person_preempts_and_reserves_only_up_to_their_limit() {
    let mut world = cluster(1, per_user(2));
    for node in ["b", "c", "d"] {
        world.join(describe(node, "default", "A100-80G"));
    }
    world.quota("default", 4, None, None);
    for _ in 0..4 {
        world.submit_for("borrower", gpus(1));
    }
    place(&mut world);
    let sweep = submit_many(&mut world, "ana", 4, &gpus(1));
    world.now_us += 3_600_000_000;

    let victims = world.plan_and_preempt();
    assert_eq!(victims.len(), 2);
    assert_eq!(checked_plan(&world).preemptions, []);
    for victim in victims {
        world.end(victim, 0, EndKind::Stopped);
    }
    assert_eq!(place(&mut world), sweep[..2]);

    let last = checked_plan(&world);
    assert!(
        last.is_empty()
            && last
                .reservations
                .iter()
                .all(|reserved| !sweep.contains(&reserved.run))
    );
}

#[test]
fn replicas_count_for_no_person_and_replacements_pass_every_limit() {
    let mut world = cluster(
        4,
        UsageLimits {
            cpu_milli: Some(0),
            ..per_user(0)
        },
    );
    world.accept(create_limited_token("ci", 0));
    let is_blocked = |precedence, token, cpu_milli| {
        let serving = Some(Serving {
            version: 1,
            part: ServingRole::Replica,
            precedence: Some(precedence),
        });
        let spec = spent_by(
            "ana",
            token,
            WorkloadSpec {
                serving,
                cpu_milli,
                ..gpus(1)
            },
        );
        world
            .state
            .exceeded_usage_limit_for(&spec, &tenant_name("default"), None, &pool_name("default"))
            .is_some()
    };

    assert!(!is_blocked(Precedence::Growth, None, None));
    assert!(is_blocked(Precedence::Growth, Some("ci"), None));
    assert!(is_blocked(Precedence::Growth, None, Some(1000)));
    assert!(!is_blocked(Precedence::Recovery, Some("ci"), Some(1000)));
}

#[test]
fn people_alternate_on_one_gpu_once_fair_share_is_on() {
    let mut world = cluster(1, UsageLimits::default());
    let ana = submit_many(&mut world, "ana", 4, &gpus(1));
    let ben = submit_many(&mut world, "ben", 2, &gpus(1));
    assert_eq!(place(&mut world), [ana[0]]);
    assert_eq!(world.state.queues().ahead(world.run(ben[0])), Some(3));

    world.accept(set_limits("default", "default", fair_share()));
    assert_eq!(world.state.queues().ahead(world.run(ben[0])), Some(0));
    let without_gpus = submit_many(&mut world, "ben", 1, &gpus(0));
    assert_eq!(place(&mut world), without_gpus);

    for pair in [ana[0], ben[0], ana[1], ben[1], ana[2], ana[3]].windows(2) {
        world.end(pair[0], 0, SUCCESS);
        assert_eq!(place(&mut world), [pair[1]]);
    }
}

#[test]
fn one_plan_follows_fair_share_and_the_shown_positions() {
    let mut world = cluster(16, fair_share());
    let ana = submit_many(&mut world, "ana", 4, &gpus(1));
    let ben = submit_many(&mut world, "ben", 2, &gpus(2));
    let eve = submit_many(&mut world, "eve", 2, &gpus(1));
    let urgent = submit_many(
        &mut world,
        "ana",
        2,
        &WorkloadSpec {
            priority: 10,
            ..gpus(1)
        },
    );

    let order = [
        urgent[0], urgent[1], ben[0], eve[0], eve[1], ana[0], ben[1], ana[1], ana[2], ana[3],
    ];
    for (ahead, run) in (0..).zip(order) {
        assert_eq!(world.state.queues().ahead(world.run(run)), Some(ahead));
    }
    let known = world.run(ana[0]);
    let newcomer = spent_by("zoe", None, gpus(1));
    assert_eq!(
        world
            .state
            .runs_ahead_if_submitted(&newcomer, &known.tenant, &known.user),
        4
    );
    assert_eq!(place(&mut world), order);
}

#[test]
fn checker_rejects_submission_order_under_fair_share() {
    let mut world = cluster(2, fair_share());
    let ana = submit_many(&mut world, "ana", 2, &gpus(1));
    let ben = submit_many(&mut world, "ben", 1, &gpus(1));
    world.place_on(ana[0], &[("a", &[0])]);

    assert_eq!(
        violations_of_placing(&world, ana[1], 1),
        [Violation::Overtaken {
            run: ben[0],
            by: ana[1]
        }]
    );
}
