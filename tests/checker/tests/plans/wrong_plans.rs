//! Mutation tests of the checker: a valid plan passes, and each invalid variant is detected.

use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope};
use coordinator_core::commands::{self, Command, ParentChange};
use coordinator_core::placement::{Placement, Preemption};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use coordinator_scheduler::{Plan, plan};
use platform_checker::{Violation, check_plan};
use platform_spec::{RunId, TenantName, WorkloadSpec};

const MINUTE_US: u64 = 60_000_000;

/// A description, a mutation of the state or plan, and a predicate for the expected violation.
type Case = (
    &'static str,
    fn(&mut World, &mut Plan),
    fn(&Violation) -> bool,
);

fn check(setup: fn() -> (World, Plan), table: &[Case]) {
    let (world, valid) = setup();
    assert_eq!(
        check_plan(&world.state, &valid, world.now_us),
        [],
        "the unmodified plan should be valid"
    );
    for (case, mutate, is_expected) in table {
        let (mut world, mut invalid) = setup();
        mutate(&mut world, &mut invalid);
        let found = check_plan(&world.state, &invalid, world.now_us);
        assert!(found.iter().any(is_expected), "{case}: {found:#?}");
    }
}

fn planned(placements: Vec<Placement>) -> Plan {
    Plan {
        placements,
        ..Plan::default()
    }
}

/// Two 2xA100 nodes, a T4 node and a node in another pool. A two-node gang and a half-GPU run are queued.
fn two_waiting() -> (World, Plan) {
    let mut world = World::with_nodes(&[
        ("node-1", "2xA100-80G"),
        ("node-2", "2xA100-80G"),
        ("node-3", "T4-16G"),
    ]);
    world.join(describe("gold-1", "gold", "2xA100-80G"));
    let gang = world.submit(WorkloadSpec {
        nodes: 2,
        gpu_model: Some("A100".to_owned()),
        cpu_milli: Some(40_000),
        memory_mib: Some(300 * 1024),
        ..gpus(2)
    });
    let half = world.submit(WorkloadSpec {
        gpu_memory_mib: Some(12 * 1024),
        ..share(500)
    });
    let plan = planned(vec![
        placement(gang, 1, &[("node-1", &[0, 1]), ("node-2", &[0, 1])]),
        placement(half, 1, &[("node-3", &[0])]),
    ]);
    (world, plan)
}

#[test]
fn detects_placements_that_do_not_fit() {
    check(
        two_waiting,
        &[
            (
                "unknown run",
                |_, plan| plan.placements[0].run = RunId(99),
                |found| matches!(found, Violation::NotQueued { run: RunId(99) }),
            ),
            (
                "run is already active",
                |world, plan| {
                    assert_eq!(world.try_place(plan.placements[1].clone()), Ok(()));
                },
                |found| matches!(found, Violation::NotQueued { .. }),
            ),
            (
                "run is placed twice",
                |_, plan| plan.placements.push(plan.placements[1].clone()),
                |found| matches!(found, Violation::PlacedTwice { .. }),
            ),
            (
                "wrong attempt number",
                |_, plan| plan.placements[1].attempt = 2,
                |found| {
                    matches!(
                        found,
                        Violation::WrongAttempt {
                            planned: 2,
                            next: 1,
                            ..
                        }
                    )
                },
            ),
            (
                "incomplete gang",
                |_, plan| drop(plan.placements[0].members.pop()),
                |found| {
                    matches!(
                        found,
                        Violation::IncompleteGang {
                            planned: 1,
                            requested: 2,
                            ..
                        }
                    )
                },
            ),
            (
                "two ranks on one node",
                |_, plan| plan.placements[0].members[1] = plan.placements[0].members[0].clone(),
                |found| matches!(found, Violation::SharedNode { .. }),
            ),
            (
                "devices allocated twice",
                |_, plan| plan.placements[0].members[1] = plan.placements[0].members[0].clone(),
                |found| {
                    matches!(
                        found,
                        Violation::DeviceOvercommitted {
                            share_milli: 2000,
                            ..
                        }
                    )
                },
            ),
            (
                "too few devices",
                |_, plan| drop(plan.placements[0].members[0].devices.pop()),
                |found| {
                    matches!(
                        found,
                        Violation::WrongDevices {
                            found: 1,
                            requested: 2,
                            ..
                        }
                    )
                },
            ),
            (
                "duplicate device",
                |_, plan| {
                    let devices = &mut plan.placements[0].members[0].devices;
                    devices[1] = devices[0].clone();
                },
                |found| {
                    matches!(
                        found,
                        Violation::WrongDevices {
                            found: 1,
                            planned: 2,
                            ..
                        }
                    )
                },
            ),
            (
                "another node's device",
                |_, plan| plan.placements[0].members[0].devices[0] = device("node-2", 0),
                |found| matches!(found, Violation::WrongDevices { found: 1, .. }),
            ),
            (
                "wrong GPU model",
                |_, plan| {
                    plan.placements[0].members[0].node = node_name("node-3");
                    plan.placements[0].members[0].devices = vec![device("node-3", 0)];
                },
                |found| matches!(found, Violation::WrongModel { .. }),
            ),
            (
                "device memory overcommitted",
                |world, plan| {
                    let half = WorkloadSpec {
                        gpu_memory_mib: Some(12 * 1024),
                        ..share(500)
                    };
                    let other = world.submit(half);
                    plan.placements
                        .push(placement(other, 1, &[("node-3", &[0])]));
                },
                |found| {
                    matches!(
                        found,
                        Violation::DeviceOvercommitted {
                            share_milli: 1000,
                            memory_mib: 24_576,
                            ..
                        }
                    )
                },
            ),
            (
                "driver memory reserve allocated",
                |world, plan| {
                    let other = world.submit(WorkloadSpec {
                        gpu_memory_mib: Some(3 * 1024),
                        ..share(500)
                    });
                    plan.placements
                        .push(placement(other, 1, &[("node-3", &[0])]));
                },
                |found| {
                    matches!(
                        found,
                        Violation::DeviceOvercommitted {
                            memory_mib: 15_360,
                            allocatable_mib: 14_848,
                            ..
                        }
                    )
                },
            ),
            (
                "CPU overcommitted",
                |world, _| {
                    let mut smaller = describe("node-2", "default", "2xA100-80G");
                    smaller.cpu_milli = 39_000;
                    world.join(smaller);
                },
                |found| {
                    matches!(
                        found,
                        Violation::NodeOvercommitted {
                            cpu_milli: 40_000,
                            ..
                        }
                    )
                },
            ),
            (
                "a cordoned node",
                |world, _| {
                    world.accept(Command::Cordon(commands::Cordon {
                        node: node_name("node-2"),
                        reason: "a fan".to_owned(),
                    }));
                },
                |found| {
                    matches!(
                        found,
                        Violation::WrongNode {
                            reason: "node is not ready",
                            ..
                        }
                    )
                },
            ),
            (
                "node in another pool",
                |_, plan| {
                    let rank = &mut plan.placements[0].members[0];
                    rank.node = node_name("gold-1");
                    rank.devices = vec![device("gold-1", 0), device("gold-1", 1)];
                },
                |found| {
                    matches!(
                        found,
                        Violation::WrongNode {
                            reason: "node is in another pool",
                            ..
                        }
                    )
                },
            ),
            (
                "a node without the runtime",
                |world, _| {
                    let mut without = describe("node-3", "default", "T4-16G");
                    without.runtimes.clear();
                    world.join(without);
                },
                |found| {
                    matches!(
                        found,
                        Violation::WrongNode {
                            reason: "node does not support the runtime",
                            ..
                        }
                    )
                },
            ),
            (
                "unknown node",
                |_, plan| plan.placements[1].members[0].node = node_name("node-9"),
                |found| {
                    matches!(
                        found,
                        Violation::WrongNode {
                            reason: "node does not exist",
                            ..
                        }
                    )
                },
            ),
            (
                "run fits but is not placed",
                |_, plan| drop(plan.placements.pop()),
                |found| {
                    matches!(
                        found,
                        Violation::MissedPlacement {
                            fitting: 1,
                            ranks: 1,
                            ..
                        }
                    )
                },
            ),
        ],
    );
}

#[test]
fn memory_cap_limits_allocation_on_shared_device() {
    let mut world = World::with_nodes(&[("node-1", "T4-16G")]);
    world.set_policy(|policy| {
        policy.gpu_memory_caps_mib = [("be*", 10_000), ("bert*", 6_000)]
            .map(|(model, cap)| (model.to_owned(), cap))
            .into();
    });
    let bert = |model: &str| WorkloadSpec {
        model: Some(model.to_owned()),
        ..share(500)
    };
    let runs = ["bert-base", "best", "bert-large"].map(|model| world.submit(bert(model)));
    let on = |run| placement(run, 1, &[("node-1", &[0])]);
    let plan = planned(vec![on(runs[0]), on(runs[1])]);
    // The first run is capped at 6,000 MiB and the second gets half the GPU (8,192 MiB), so both fit in 16,384 MiB.
    assert_eq!(check_plan(&world.state, &plan, world.now_us), []);
    world.set_policy(|policy| {
        policy.gpu_memory_caps_mib.insert("bert*".to_owned(), 9_000);
    });
    // The run was admitted under the old cap and keeps its original request.
    assert_eq!(check_plan(&world.state, &plan, world.now_us), []);
    world.set_policy(|policy| {
        policy.gpu_memory_caps_mib.insert("bert-base".to_owned(), 1);
    });
    let halves = planned(vec![on(runs[0]), on(runs[1])]);
    assert_eq!(
        check_plan(&world.state, &halves, world.now_us),
        [],
        "the exact entry should override the patterns"
    );
}

/// `nlp` has a guarantee of 2 of the 4 GPUs and a limit of 3. Tenants without a quota borrow.
fn quotas() -> (World, Plan) {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.quota("nlp", 2, Some(3), Some(1));
    let own = world.submit_for("nlp", gpus(2));
    let borrower = world.submit_for("guests", gpus(1));
    let plan = planned(vec![
        placement(own, 1, &[("node-1", &[0, 1])]),
        placement(borrower, 1, &[("node-1", &[2])]),
    ]);
    (world, plan)
}

#[test]
fn detects_placements_that_violate_quotas() {
    check(
        quotas,
        &[
            (
                "over the tenant's limit",
                |world, plan| {
                    let more = world.submit_for("nlp", gpus(2));
                    plan.placements[1] = placement(more, 1, &[("node-1", &[2, 3])]);
                },
                |found| {
                    matches!(
                        found,
                        Violation::OverLimit {
                            used_milli: 2000,
                            requested_milli: 2000,
                            limit_milli: 3000,
                            ..
                        }
                    )
                },
            ),
            (
                "over an ancestor's limit",
                |world, plan| {
                    world.tenant("team");
                    world.accept(Command::SetTenant(commands::SetTenant {
                        tenant: tenant_name("team"),
                        parent: ParentChange::Under(tenant_name("nlp")),
                        weight: None,
                    }));
                    let more = world.submit_for("team", gpus(2));
                    plan.placements[1] = placement(more, 1, &[("node-1", &[2, 3])]);
                },
                |found| matches!(found, Violation::OverLimit { .. }),
            ),
            (
                "non-preemptible run borrows",
                |world, plan| {
                    let non_preemptible = world.submit_for(
                        "nlp",
                        WorkloadSpec {
                            preemptible: false,
                            ..gpus(1)
                        },
                    );
                    plan.placements[1] = placement(non_preemptible, 1, &[("node-1", &[2])]);
                },
                |found| {
                    matches!(
                        found,
                        Violation::NonPreemptibleBorrows {
                            borrowed_milli: 1000,
                            ..
                        }
                    )
                },
            ),
            (
                "over the lending limit",
                |world, plan| {
                    let large = world.submit_for("guests", gpus(4));
                    plan.placements = vec![placement(large, 1, &[("node-1", &[0, 1, 2, 3])])];
                },
                |found| {
                    matches!(
                        found,
                        Violation::OverLendingLimit {
                            idle_milli: 4000,
                            unlendable_milli: 1000,
                            ..
                        }
                    )
                },
            ),
            (
                "borrower placed before the quota owner",
                |world, plan| {
                    let large = world.submit_for("guests", gpus(3));
                    plan.placements = vec![placement(large, 1, &[("node-1", &[0, 1, 2])])];
                },
                |found| {
                    matches!(
                        found,
                        Violation::BorrowerPlacedFirst {
                            fitting: 1,
                            ranks: 1,
                            ..
                        }
                    )
                },
            ),
            (
                "lower priority placed first",
                |world, plan| {
                    world.submit_for(
                        "guests",
                        WorkloadSpec {
                            priority: 5,
                            ..gpus(1)
                        },
                    );
                    plan.placements.truncate(2);
                },
                |found| matches!(found, Violation::Overtaken { .. }),
            ),
        ],
    );
}

/// Two borrowers use all 4 GPUs on two nodes. `nlp` has a guarantee of 2 and a queued 1-GPU run.
fn reclaimed() -> (World, Plan) {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G")]);
    world.quota("nlp", 2, None, None);
    let borrowers = [
        world.submit_for("guests", gpus(2)),
        world.submit_for("guests", gpus(2)),
    ];
    world.place_on(borrowers[0], &[("node-1", &[0, 1])]);
    world.place_on(borrowers[1], &[("node-2", &[0, 1])]);
    world.now_us += MINUTE_US;
    let owner = world.submit_for("nlp", gpus(1));
    let plan = Plan {
        preemptions: vec![preemption(borrowers[0], owner)],
        ..Plan::default()
    };
    (world, plan)
}

fn preemption(run: RunId, preemptor: RunId) -> Preemption {
    Preemption {
        run,
        attempt: 1,
        claimant: preemptor,
        moves_to: None,
    }
}

fn runs_of_tenant(world: &World, tenant: &str) -> Vec<RunId> {
    let runs = world.state.runs().values();
    runs.filter(|run| run.tenant.as_str() == tenant)
        .map(|run| run.id)
        .collect()
}

#[test]
fn detects_forbidden_or_unnecessary_preemptions() {
    check(
        reclaimed,
        &[
            (
                "unnecessary victim",
                |world, plan| {
                    let owner = plan.preemptions[0].claimant;
                    let other = runs_of_tenant(world, "guests")[1];
                    plan.preemptions.push(preemption(other, owner));
                },
                |found| {
                    matches!(
                        found,
                        Violation::UnnecessaryVictim {
                            fitting: 1,
                            ranks: 1,
                            ..
                        }
                    )
                },
            ),
            (
                "the same victim twice",
                |_, plan| plan.preemptions.push(plan.preemptions[0].clone()),
                |found| matches!(found, Violation::NotStoppable { .. }),
            ),
            (
                "attempt is not active",
                |_, plan| plan.preemptions[0].attempt = 7,
                |found| matches!(found, Violation::NotStoppable { .. }),
            ),
            (
                "victim is already stopping",
                |world, plan| {
                    world.cancel(plan.preemptions[0].run);
                },
                |found| matches!(found, Violation::NotStoppable { .. }),
            ),
            (
                "victim is within its minimum run time",
                |world, _| world.now_us -= MINUTE_US - 1_000_000,
                |found| matches!(found, Violation::WithinMinRunTime { .. }),
            ),
            (
                "preemptor is not queued",
                |world, plan| plan.preemptions[0].claimant = runs_of_tenant(world, "guests")[1],
                |found| matches!(found, Violation::InvalidPreemptor { .. }),
            ),
            (
                "preemptor would exceed its fair share",
                |world, plan| {
                    let large = WorkloadSpec {
                        nodes: 2,
                        ..gpus(2)
                    };
                    plan.preemptions[0].claimant = world.submit_for("others", large);
                },
                |found| matches!(found, Violation::PreemptionNotPermitted { .. }),
            ),
            (
                "same tenant and priority",
                |world, plan| {
                    plan.preemptions[0].claimant = world.submit_for("guests", gpus(1));
                },
                |found| matches!(found, Violation::PreemptionNotPermitted { .. }),
            ),
            (
                "same tenant and a non-preempting class",
                |world, plan| {
                    let non_preempting = WorkloadSpec {
                        priority: 9,
                        never_preempts: true,
                        ..gpus(1)
                    };
                    plan.preemptions[0].claimant = world.submit_for("guests", non_preempting);
                },
                |found| matches!(found, Violation::PreemptionNotPermitted { .. }),
            ),
            (
                "preemptor exceeds its guarantee",
                |world, plan| {
                    let large = world.submit_for(
                        "nlp",
                        WorkloadSpec {
                            nodes: 2,
                            ..gpus(2)
                        },
                    );
                    let borrowers = runs_of_tenant(world, "guests");
                    plan.preemptions = vec![
                        preemption(borrowers[0], large),
                        preemption(borrowers[1], large),
                    ];
                },
                |found| matches!(found, Violation::PreemptionNotPermitted { .. }),
            ),
            (
                "two preemptors together exceed the guarantee",
                |world, plan| {
                    let second = world.submit_for("nlp", gpus(2));
                    let other = runs_of_tenant(world, "guests")[1];
                    plan.preemptions.push(preemption(other, second));
                },
                |found| matches!(found, Violation::PreemptionNotPermitted { .. }),
            ),
            (
                "victim frees too little capacity",
                |world, plan| {
                    plan.preemptions[0].claimant = world.submit_for(
                        "nlp",
                        WorkloadSpec {
                            nodes: 2,
                            ..gpus(1)
                        },
                    );
                },
                |found| {
                    matches!(
                        found,
                        Violation::InsufficientVictims {
                            fitting: 1,
                            ranks: 2,
                            ..
                        }
                    )
                },
            ),
            (
                "borrower would drop below its quota",
                |world, plan| {
                    world.quota("guests", 2, None, None);
                    let other = runs_of_tenant(world, "guests")[1];
                    let second = world.submit_for(
                        "nlp",
                        WorkloadSpec {
                            gpu_memory_mib: Some(9),
                            ..gpus(1)
                        },
                    );
                    plan.preemptions.push(preemption(other, second));
                },
                |found| matches!(found, Violation::PreemptionNotPermitted { .. }),
            ),
            (
                "two preemptors need the same node",
                |world, plan| {
                    let second = world.submit_for(
                        "nlp",
                        WorkloadSpec {
                            gpu_memory_mib: Some(9_000),
                            ..gpus(1)
                        },
                    );
                    let first = plan.preemptions[0].claimant;
                    // Both preemptors have victims only on node-1.
                    let borrowers = runs_of_tenant(world, "guests");
                    world.cancel(borrowers[0]);
                    world.end(borrowers[0], 0, EndKind::Stopped);
                    let halves = [
                        world.submit_for("guests", gpus(1)),
                        world.submit_for("guests", gpus(1)),
                    ];
                    world.place_on(halves[0], &[("node-1", &[0])]);
                    world.place_on(halves[1], &[("node-1", &[1])]);
                    world.now_us += MINUTE_US;
                    plan.preemptions =
                        vec![preemption(halves[0], first), preemption(halves[1], second)];
                },
                |found| matches!(found, Violation::PreemptorsConflict { .. }),
            ),
        ],
    );
}

#[test]
fn detects_preemption_that_leaves_tenant_over_limit() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.quota("nlp", 3, Some(3), None);
    let small = world.submit_for("nlp", gpus(1));
    let large = world.submit_for("nlp", gpus(2));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let urgent = world.submit_for(
        "nlp",
        WorkloadSpec {
            priority: 9,
            ..gpus(2)
        },
    );
    let for_urgent = |victims: &[RunId]| Plan {
        preemptions: victims.iter().map(|run| preemption(*run, urgent)).collect(),
        ..Plan::default()
    };
    let found = |victims: &[RunId]| check_plan(&world.state, &for_urgent(victims), world.now_us);
    assert_eq!(found(&[large]), []);
    assert!(matches!(
        found(&[small, large])[..],
        [Violation::UnnecessaryVictim { .. }]
    ));
    assert!(
        matches!(found(&[small])[..], [Violation::PreemptorOverQuota { .. }]),
        "the run fits, but 2 + 2 GPUs exceed the limit of 3"
    );
}

#[test]
fn detects_preemption_of_non_preemptible_run() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.quota("nlp", 2, None, None);
    let non_preemptible = world.submit_for(
        "nlp",
        WorkloadSpec {
            preemptible: false,
            ..gpus(2)
        },
    );
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let urgent = world.submit_for(
        "nlp",
        WorkloadSpec {
            priority: 9,
            ..gpus(1)
        },
    );
    let invalid = Plan {
        preemptions: vec![preemption(non_preemptible, urgent)],
        ..Plan::default()
    };
    let found = check_plan(&world.state, &invalid, world.now_us);
    assert_eq!(
        found,
        [Violation::Unpreemptible {
            run: non_preemptible
        }]
    );
}

#[test]
fn detects_placement_on_gpus_reserved_for_a_preempting_run() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.quota("nlp", 2, None, None);
    let borrower = world.submit_for("guests", gpus(1));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let owner = world.submit_for("nlp", gpus(2));
    assert_eq!(world.plan_and_preempt(), [borrower]);
    let thief = world.submit_for("thieves", gpus(1));
    let valid = plan(&world.state, world.now_us);
    assert_eq!(check_plan(&world.state, &valid, world.now_us), []);
    let invalid = planned(vec![placement(thief, 1, &[("node-1", &[1])])]);
    assert_eq!(
        check_plan(&world.state, &invalid, world.now_us),
        [Violation::TakesNominatedCapacity { preemptor: owner }]
    );
}

#[test]
fn detects_preemption_of_a_run_in_another_pool() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.join(describe("gold-1", "gold", "A100-80G"));
    let golden = world.submit(WorkloadSpec {
        pool: Some(pool_name("gold")),
        ..gpus(1)
    });
    let held = world.submit(gpus(1));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    let urgent = world.submit(WorkloadSpec {
        priority: 9,
        ..gpus(1)
    });
    let stop = |run| Plan {
        preemptions: vec![preemption(run, urgent)],
        ..Plan::default()
    };
    assert_eq!(check_plan(&world.state, &stop(held), world.now_us), []);
    let found = check_plan(&world.state, &stop(golden), world.now_us);
    assert!(
        matches!(found[..], [Violation::OtherPool { .. }]),
        "{found:?}"
    );
}

#[test]
fn detects_placement_during_retry_backoff() {
    let mut world = World::with_nodes(&[("node-1", "1xA100-80G")]);
    let run = world.submit(WorkloadSpec {
        retries: 1,
        ..gpus(1)
    });
    world.plan_and_place();
    world.end(run, 0, EndKind::Exited { code: 1 });
    let premature = planned(vec![placement(run, 2, &[("node-1", &[0])])]);
    let found = |world: &World, plan: &Plan| check_plan(&world.state, plan, world.now_us);
    assert_eq!(found(&world, &planned(Vec::new())), []);
    assert_eq!(found(&world, &premature), [Violation::Blocked { run }]);
    world.skip_backoff(run);
    assert_eq!(found(&world, &premature), []);
    assert_ne!(found(&world, &planned(Vec::new())), []);
}

#[test]
fn detects_placement_when_budget_is_exhausted() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.accept(Command::SetBudget(commands::SetBudget {
        budget: Box::new(Budget {
            name: "small".to_owned(),
            scope: BudgetScope::Tenant(TenantName::default_tenant()),
            amount_micro: 1,
            period: BudgetPeriod::Month,
            warn_at_percent: 50,
            stop: true,
            stop_production: false,
            created_us: 0,
        }),
    }));
    world.submit(gpus(1));
    world.plan_and_place();
    let queued = world.submit(gpus(1));
    let next = planned(vec![placement(queued, 1, &[("node-1", &[1])])]);
    world.now_us += MINUTE_US;
    world.accept(Command::Tick);
    let found = check_plan(&world.state, &next, world.now_us);
    assert_eq!(found, [Violation::Blocked { run: queued }]);
    assert_eq!(check_plan(&world.state, &Plan::default(), world.now_us), []);
}
