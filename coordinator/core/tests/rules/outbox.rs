//! Time, idempotency, the ledger, the audit chain and the outbox.

use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope, CHARGE_PER_MICRO};
use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::costs::run_ledger_rows;
use coordinator_core::runs::EndKind;
use coordinator_core::state::{Event, IDEMPOTENCY_WINDOW_US, State};
use coordinator_fixtures::stored::{decode_state, encode_state};
use coordinator_fixtures::*;
use platform_spec::{
    AuditEntry, DAY_US, FEATURE_LEVEL, HOUR_US, OnDisconnect, OutboxBody, RankPhase, RunId,
    ScheduledPrice, TenantName, WorkloadSpec,
};

const YEAR_US: u64 = 365 * DAY_US;

fn keyed(world: &World, key: &str, command: Command) -> Entry {
    Entry {
        stamp_us: world.now_us,
        actor: "user:ana".to_owned(),
        idempotency_key: Some(key.to_owned()),
        command,
    }
}

#[test]
fn repeated_idempotency_key_returns_cached_response() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let first = world.apply_entry(keyed(&world, "k1", submit(gpus(1))));
    let outbox = world.state.outbox().len();
    world.now_us += IDEMPOTENCY_WINDOW_US;
    let again = world.apply_entry(keyed(&world, "k1", submit(gpus(1))));
    assert_eq!(first, again);
    assert_eq!(world.state.runs().len(), 1);
    assert_eq!(world.state.outbox().len(), outbox, "no second audit entry");
    world.now_us += 1;
    world.apply_entry(keyed(&world, "k1", submit(gpus(1))));
    assert_eq!(
        world.state.runs().len(),
        2,
        "the key should expire after a day"
    );
}

#[test]
fn idempotency_keys_are_per_actor_and_rejections_are_not_cached() {
    let mut world = World::new();
    let rejected = world.apply_entry(keyed(&world, "k1", submit(gpus(1))));
    assert!(matches!(rejected.as_slice(), [Event::Rejected { .. }]));
    world.join(describe("node-1", "default", "A100-80G"));
    world.apply_entry(keyed(&world, "k1", submit(gpus(1))));
    let other = Entry {
        actor: "user:bo".to_owned(),
        ..keyed(&world, "k1", submit(gpus(1)))
    };
    world.apply_entry(other);
    assert_eq!(world.state.runs().len(), 2);
}

#[test]
fn idempotency_keys_are_per_tenant_but_still_match_keys_stored_without_tenant() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let by = |world: &World, actor: &str, key: &str| Entry {
        actor: actor.to_owned(),
        ..keyed(world, key, submit(gpus(1)))
    };
    let older = world.apply_entry(by(&world, "user:ana", "k1"));
    let again = world.apply_entry(by(&world, "user:ana@default", "k1"));
    assert_eq!(older, again);
    world.apply_entry(by(&world, "user:ana@default", "k2"));
    world.apply_entry(by(&world, "user:ana@vision", "k2"));
    assert_eq!(world.state.runs().len(), 3);
}

#[test]
fn run_charged_to_other_tenant_keeps_its_owner() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.tenant("nlp");
    let charged = WorkloadSpec {
        tenant: Some(tenant_name("nlp")),
        ..gpus(1)
    };
    for (actor, tenant) in [("user:ana", "nlp"), ("user:ana@default", "default")] {
        let entry = Entry {
            actor: actor.to_owned(),
            idempotency_key: None,
            ..keyed(&world, "", submit(charged.clone()))
        };
        let events = world.apply_entry(entry);
        let [Event::RunQueued { run, .. }] = events.as_slice() else {
            panic!("{events:#?}");
        };
        let run = world.run(*run);
        assert_eq!(run.tenant, tenant_name("nlp"));
        // A legacy entry, whose actor has no tenant, keeps its original behaviour.
        assert_eq!(*run.submitter_tenant(), tenant_name(tenant), "{actor}");
    }
}

#[test]
fn state_time_is_monotonic_when_clock_steps_back() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let run = world.submit(gpus(1));
    world.place_on(run, &[("node-1", &[0])]);
    world.now_us += 500;
    world.report(run, 0, RankPhase::Running);
    let before = world.state.time_us();
    world.now_us = 3;
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.state.time_us(), before);
    let row = &world.ledger()[0];
    assert_eq!((row.start_us, row.end_us), (1_000_000, 1_000_500));
    assert!(
        world
            .state
            .outbox()
            .iter()
            .all(|record| record.at_us <= before)
    );
}

#[test]
fn retried_multi_node_run_is_billed_exactly_to_the_microsecond() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "T4-16G")]);
    let run = world.submit(WorkloadSpec {
        retries: 1,
        ..gang(2)
    });
    world.now_us = 2_000_000;
    world.place_on(run, &[("node-1", &[0]), ("node-2", &[0])]);
    world.now_us = 2_000_007;
    world.end(run, 1, EndKind::Exited { code: 1 });
    world.now_us = 2_000_020;
    world.end(run, 0, EndKind::Stopped);
    world.now_us = 8_000_000;
    world.place_on(run, &[("node-1", &[1]), ("node-2", &[0])]);
    world.now_us = 8_000_000 + HOUR_US;
    world.end(run, 0, EndKind::Exited { code: 0 });
    world.now_us += 1;
    assert_eq!(
        world.state.open_ledger_rows(world.now_us).len(),
        1,
        "one rank is still live"
    );
    world.end(run, 1, EndKind::Exited { code: 0 });
    let rows: Vec<_> = world
        .ledger()
        .iter()
        .map(|row| {
            (
                row.attempt,
                row.member,
                row.start_us,
                row.end_us,
                row.gpu_milli_us(),
                row.cost_micro(),
            )
        })
        .collect();
    assert_eq!(
        rows,
        [
            (1, 1, 2_000_000, 2_000_007, 7_000, 0),
            (1, 0, 2_000_000, 2_000_020, 20_000, 0),
            (
                2,
                0,
                8_000_000,
                8_000_000 + HOUR_US,
                1_000 * u128::from(HOUR_US),
                2_500_000
            ),
            (
                2,
                1,
                8_000_000,
                8_000_001 + HOUR_US,
                1_000 * u128::from(HOUR_US + 1),
                400_000
            ),
        ]
    );
    assert_eq!(world.state.open_ledger_rows(world.now_us), []);
    let mut from_run = run_ledger_rows(world.run(run), world.now_us);
    let mut from_outbox = world.ledger();
    from_run.sort_by_key(|row| (row.attempt, row.member));
    from_outbox.sort_by_key(|row| (row.attempt, row.member));
    assert_eq!(from_run, from_outbox, "run and outbox ledgers differ");
}

/// Reports that a run's only rank ended after holding its devices for `held_us`.
fn end_after(world: &mut World, run: RunId, held_us: u64) {
    let (node, mut report) = world.build_report(run, 0, RankPhase::Ended);
    report.end = Some(end(EndKind::Exited { code: 0 }));
    report.held_us = Some(held_us);
    world.send(node, report);
}

#[test]
fn run_is_charged_until_actual_end_not_report_time() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let placed_us = world.now_us;
    world.accept(Command::SetBudget(commands::SetBudget {
        budget: Box::new(Budget {
            name: "all".to_owned(),
            scope: BudgetScope::Tenant(TenantName::default_tenant()),
            amount_micro: 5_000_000,
            period: BudgetPeriod::Once,
            warn_at_percent: 80,
            stop: true,
            stop_production: false,
            created_us: 0,
        }),
    }));
    let run = world.submit(gpus(1));
    world.plan_and_place();
    // The coordinator restarts with a wrong clock, and prices change before the node reports.
    world.now_us += YEAR_US;
    world.set_policy(|policy| {
        policy
            .gpu_hour_price_micro
            .insert("A100-80G".to_owned(), 9_000_000);
    });
    assert!(
        world
            .state
            .budget("all")
            .expect("budget exists")
            .blocks_runs()
    );
    world.now_us += HOUR_US;
    end_after(&mut world, run, HOUR_US);
    let rows: Vec<_> = world
        .ledger()
        .iter()
        .map(|row| (row.start_us, row.end_us, row.cost_micro()))
        .collect();
    assert_eq!(rows, [(placed_us, placed_us + HOUR_US, 2_500_000)]);
    let attempt = world.attempt(run);
    assert_eq!(attempt.started_us, Some(placed_us));
    assert_eq!(attempt.ended_us, Some(placed_us + HOUR_US));
    let account = world.state.budget("all").expect("budget exists");
    assert_eq!(
        account.meter.spent(world.now_us),
        2_500_000 * CHARGE_PER_MICRO
    );
    assert!(
        !account.blocks_runs() && !account.meter.warned,
        "the budget should no longer block or warn"
    );
    // Older agents report no duration. A reported duration is capped at the time since placement.
    for held_us in [None, Some(u64::MAX)] {
        let run = world.submit(gpus(1));
        world.plan_and_place();
        let placed_us = world.now_us;
        world.now_us += 7;
        let (node, mut report) = world.build_report(run, 0, RankPhase::Ended);
        report.end = Some(end(EndKind::Exited { code: 0 }));
        report.held_us = held_us;
        world.send(node, report);
        assert_eq!(world.attempt(run).ended_us, Some(placed_us + 7));
    }
}

#[test]
fn forward_clock_jump_does_not_overcharge_live_run() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    for period in [BudgetPeriod::Once, BudgetPeriod::Month] {
        world.accept(Command::SetBudget(commands::SetBudget {
            budget: Box::new(Budget {
                name: format!("{period:?}").to_lowercase(),
                scope: BudgetScope::Tenant(TenantName::default_tenant()),
                amount_micro: 10_000_000,
                period,
                warn_at_percent: 80,
                stop: true,
                stop_production: false,
                created_us: 0,
            }),
        }));
    }
    let run = world.submit(gpus(1));
    world.plan_and_place();
    world.report(run, 0, RankPhase::Running);
    let report_held = |world: &mut World, held_us| {
        let (node, mut report) = world.build_report(run, 0, RankPhase::Running);
        report.held_us = Some(held_us);
        world.send(node, report)
    };
    let cost_micro = |world: &World| -> u64 {
        let rows = run_ledger_rows(world.run(run), world.now_us);
        rows.iter().map(|row| row.cost_micro()).sum()
    };
    world.now_us += HOUR_US;
    assert_eq!(
        report_held(&mut world, HOUR_US),
        [],
        "no correction is needed"
    );
    world.now_us += YEAR_US;
    world.set_policy(|policy| {
        policy
            .gpu_hour_price_micro
            .insert("A100-80G".to_owned(), 5_000_000);
    });
    world.now_us += HOUR_US;
    assert!(
        world
            .state
            .budget("once")
            .expect("budget exists")
            .blocks_runs()
    );
    assert_eq!(report_held(&mut world, 2 * HOUR_US).len(), 1);
    assert_eq!(cost_micro(&world), 7_500_000, "an hour at each price");
    assert!(
        !world
            .state
            .budget("once")
            .expect("budget exists")
            .blocks_runs()
    );
    world.now_us += HOUR_US;
    assert_eq!(cost_micro(&world), 12_500_000);
    end_after(&mut world, run, 3 * HOUR_US);
    assert_eq!(
        world
            .ledger()
            .iter()
            .map(|row| row.cost_micro())
            .sum::<u64>(),
        12_500_000
    );
}

#[test]
fn runs_on_lost_node_are_charged_until_last_heartbeat() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let node = node_name("node-1");
    let fenced = world.submit(gpus(1));
    let kept = world.submit(WorkloadSpec {
        on_disconnect: OnDisconnect::Keep,
        ..gpus(1)
    });
    world.plan_and_place();
    let placed_us = world.now_us;
    world.now_us += DAY_US;
    world.accept(Command::LoseNode(commands::LoseNode {
        node: node.clone(),
        silent_since_us: Some(placed_us + 5),
    }));
    assert_eq!(world.attempt(fenced).ended_us, Some(placed_us + 5));
    world.now_us += DAY_US;
    world.accept(Command::GiveUp(commands::GiveUp {
        node,
        reason: "burnt out".to_owned(),
        silent_since_us: Some(placed_us + DAY_US),
    }));
    assert_eq!(world.attempt(kept).ended_us, Some(placed_us + DAY_US));
}

#[test]
fn billing_update_is_due_every_minute_while_runs_are_active() {
    const MINUTE_US: u64 = 60_000_000;
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let later = |world: &World, us: u64| world.state.needs_billing_tick(world.state.time_us() + us);
    let run = world.submit(gpus(1));
    assert!(!later(&world, DAY_US), "no run is active");
    world.plan_and_place();
    assert!(!later(&world, MINUTE_US - 1));
    assert!(later(&world, MINUTE_US));
    world.now_us += MINUTE_US;
    let audited = world.audit().len();
    world.apply(Command::Tick);
    assert!(!later(&world, MINUTE_US - 1));
    assert_eq!(world.audit().len(), audited, "a tick is not audited");
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert!(!later(&world, DAY_US));
}

#[test]
fn cost_ledger_includes_runs_with_part_of_a_gpu_or_no_gpu() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let half = world.submit(share(500));
    let none = world.submit(gpus(0));
    assert_eq!(world.plan_and_place().len(), 2);
    world.now_us += HOUR_US;
    world.end(half, 0, EndKind::Exited { code: 0 });
    world.end(none, 0, EndKind::Exited { code: 0 });
    let rows = world.ledger();
    assert_eq!(rows[0].cost_micro(), 1_250_000);
    let half_mib = (80 * 1024 - world.state.policy().gpu_memory_reserve_mib) / 2;
    assert_eq!(rows[0].memory_mib, half_mib);
    assert_eq!((rows[1].device.clone(), rows[1].cost_micro()), (None, 0));
    assert_eq!(rows[1].end_us - rows[1].start_us, HOUR_US);
}

#[test]
fn price_change_during_run_splits_its_cost_into_separate_ledger_rows() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G,T4-16G")]);
    let other = world.submit(WorkloadSpec {
        gpu_model: Some("T4-16G".to_owned()),
        ..gpus(1)
    });
    world.plan_and_place();
    world.now_us += HOUR_US;
    let granted_us = world.now_us;
    let long = world.submit(gpus(2));
    world.plan_and_place();
    let price = |world: &mut World, micro: u64| {
        world.set_policy(|policy| {
            policy
                .gpu_hour_price_micro
                .insert("A100-80G".to_owned(), micro);
        });
    };
    // A price change at the instant when the run is placed does not split its ledger row.
    price(&mut world, 3_000_000);
    world.now_us += HOUR_US;
    price(&mut world, 4_000_000);
    price(&mut world, 5_000_000);
    world.set_policy(|policy| {
        policy.scheduled_prices.push(ScheduledPrice {
            from_us: granted_us + 2 * HOUR_US,
            gpu_model: "A100-80G".to_owned(),
            price_per_gpu_hour_micro: 1_000_000,
        });
    });
    // The next entry arrives an hour late, but the price still applies from its scheduled time.
    world.now_us += 2 * HOUR_US;
    assert!(world.state.has_due_cost_event(world.now_us));
    let version = world.state.policy().version;
    world.accept(Command::Tick);
    assert!(!world.state.has_due_cost_event(u64::MAX));
    assert_eq!(
        world.state.policy().version,
        version + 1,
        "a scheduled price should increment the policy version"
    );
    world.end(long, 0, EndKind::Exited { code: 0 });
    world.end(other, 0, EndKind::Exited { code: 0 });
    let rows: Vec<_> = world
        .ledger()
        .iter()
        .map(|row| (row.start_us, row.end_us, row.cost_micro()))
        .collect();
    let hour = |n: u64| granted_us + n * HOUR_US;
    let per_device = [
        (hour(0), hour(1), 3_000_000),
        (hour(1), hour(2), 5_000_000),
        (hour(2), hour(3), 1_000_000),
    ];
    assert_eq!(rows[..3], per_device);
    assert_eq!(rows[3..6], per_device);
    assert_eq!(rows[6..], [(hour(0) - HOUR_US, hour(3), 1_600_000)]);
    let mut own = run_ledger_rows(world.run(long), world.now_us);
    own.extend(run_ledger_rows(world.run(other), world.now_us));
    assert_eq!(own, world.ledger(), "run and outbox ledgers differ");
}

#[test]
fn rejects_invalid_scheduled_prices() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.now_us = 1_798_761_600_000_000;
    world.submit(gpus(1));
    let scheduled = |from_us, gpu_model: &str| ScheduledPrice {
        from_us,
        gpu_model: gpu_model.to_owned(),
        price_per_gpu_hour_micro: 1,
    };
    let later = world.now_us + HOUR_US;
    for (prices, prefix) in [
        (
            vec![scheduled(world.now_us, "T4-16G")],
            "the price of T4-16G cannot take effect at 2027-01-01 UTC: that is in the past",
        ),
        (
            vec![scheduled(later, "T4-16G"), scheduled(later, "T4-16G")],
            "T4-16G has two prices that take effect at 2027-01-01 01:00 UTC",
        ),
        (vec![scheduled(later, "")], "GPU model \"\" is not valid"),
        (
            (1..=513).map(|n| scheduled(later + n, "T4-16G")).collect(),
            "too many scheduled prices: 513",
        ),
    ] {
        let mut policy = world.state.policy().clone();
        policy.scheduled_prices = prices;
        let rejection = world.reject(Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }));
        assert!(rejection.message.starts_with(prefix), "{rejection:?}");
    }
    world.set_policy(|policy| {
        policy.scheduled_prices = vec![scheduled(later + 1, "T4-16G"), scheduled(later, "T4-16G")];
    });
    assert_eq!(world.state.policy().scheduled_prices[0].from_us, later);
}

fn busy() -> World {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    for _ in 0..3 {
        let run = world.submit(gpus(1));
        world.now_us += 10;
        world.plan_and_place();
        world.end(run, 0, EndKind::Exited { code: 0 });
    }
    world
}

/// Returns whether the hash chain is intact from its first entry to `head`.
fn is_intact(chain: &[AuditEntry], head: &str) -> bool {
    let mut previous = String::new();
    (1_u64..).zip(chain).all(|(sequence, entry)| {
        let is_valid = entry.sequence == sequence
            && entry.previous == previous
            && entry.hash == entry.expected_hash();
        previous.clone_from(&entry.hash);
        is_valid
    }) && previous == head
}

#[test]
fn audit_chain_detects_tampering() {
    let world = busy();
    let chain = world.audit();
    let verifies = |chain: &[AuditEntry]| is_intact(chain, world.state.audit_head());
    assert!(chain.len() > 5 && verifies(&chain));
    type Tampering = fn(&mut Vec<AuditEntry>);
    let tamperings: &[Tampering] = &[
        |chain| chain[2].actor = "user:eve".to_owned(),
        |chain| chain[2].action.push('x'),
        |chain| chain[2].subject = "run-9".to_owned(),
        |chain| chain[2].detail.clear(),
        |chain| chain[2].at_us += 1,
        |chain| drop(chain.remove(2)),
        |chain| chain.swap(2, 3),
        |chain| chain.truncate(3),
        |chain| {
            // Move text across a field boundary, which leaves the concatenation unchanged.
            let moved = chain[1].subject.split_off(1);
            chain[1].detail.insert_str(0, &moved);
        },
        |chain| {
            chain[2].actor = "user:eve".to_owned();
            chain[2].hash = chain[2].expected_hash();
        },
    ];
    for (number, tamper) in tamperings.iter().enumerate() {
        let mut copy = chain.clone();
        tamper(&mut copy);
        assert!(!verifies(&copy), "tampering {number} was not detected");
    }
}

#[test]
fn tracks_hash_of_last_exported_audit_entry() {
    let mut world = busy();
    let chain = world.audit();
    let records: Vec<(u64, bool)> = world
        .state
        .outbox()
        .iter()
        .map(|record| {
            let is_audit = matches!(record.body, OutboxBody::Audit(_));
            (record.sequence, is_audit)
        })
        .collect();
    assert!(records.iter().any(|(_, is_audit)| !is_audit));
    assert_eq!(world.state.audit_head_through(0), (0, ""));
    let mut count = 0;
    for (through, is_audit) in records {
        count += usize::from(is_audit);
        let head = world.state.audit_head_through(through);
        assert_eq!(head, (count as u64, chain[count - 1].hash.as_str()));
        // Acknowledged entries leave the outbox, so their hash must come from the next entry or the chain head.
        world.accept(Command::AcknowledgeOutbox(commands::AcknowledgeOutbox {
            through,
        }));
        let acknowledged = world.state.audit_head_through(0);
        assert_eq!(acknowledged, (count as u64, chain[count - 1].hash.as_str()));
    }
    assert_eq!(world.state.outbox().len(), 0);
}

#[test]
fn audit_log_omits_environment_values() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.submit(WorkloadSpec {
        environment: [("TOKEN".to_owned(), "hunter2".to_owned())].into(),
        ..spec()
    });
    let entry = world.audit().pop().expect("audit entry");
    assert_eq!(
        (entry.action.as_str(), entry.subject.as_str()),
        ("run.submit", "run-1")
    );
    assert!(entry.detail.contains("TOKEN") && !entry.detail.contains("hunter2"));
}

#[test]
fn structured_audit_records_omit_secrets_and_extend_hash_chain() {
    let mut world = busy();
    world.accept(Command::AdoptRules(commands::AdoptRules {
        level: FEATURE_LEVEL,
    }));
    let earlier = world.audit().len();
    let secret = "hunter2".to_owned();
    world.submit(WorkloadSpec {
        command: vec!["train".to_owned(), secret.clone()],
        environment: [("TOKEN".to_owned(), secret.clone())].into(),
        ..spec()
    });
    world.set_policy(|policy| policy.serving.replicas = 3);
    let chain = world.audit();
    assert!(is_intact(&chain, world.state.audit_head()));
    let newer = chain[earlier..].iter();
    let lines: Vec<String> = newer
        .map(|entry| format!("{} {} {}", entry.action, entry.subject, entry.detail))
        .collect();
    insta::assert_snapshot!(lines.join("\n"), @r#"
    run.submit run-4 {"name":"train","tenant":"default","user":"ana","nodes":1,"priority":0,"tags":{"team":"nlp"},"environment":["TOKEN"]}
    policy.set policy {"serving.replicas":{"from":2,"to":3}}
    "#);
}

#[test]
fn truncates_audit_detail_at_char_boundary() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.accept(Command::Cordon(commands::Cordon {
        node: node_name("node-1"),
        reason: "é".repeat(5_000),
    }));
    let entry = world.audit().pop().expect("audit entry");
    assert!(entry.detail.len() < 2_010 && entry.detail.ends_with('…'));
}

#[test]
fn noop_commands_are_not_audited() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let before = world.state.outbox().len();
    world
        .try_place(placement(RunId(9), 1, &[]))
        .expect_err("unknown run");
    world.reject(submit(gpus(99)));
    world.apply(Command::Place(commands::Place { placements: vec![] }));
    assert_eq!(world.state.outbox().len(), before);
}

#[test]
fn outbox_is_contiguous_and_drops_only_acknowledged_records() {
    let mut world = busy();
    let sequences: Vec<u64> = world
        .state
        .outbox()
        .iter()
        .map(|record| record.sequence)
        .collect();
    assert_eq!(sequences, (1..=sequences.len() as u64).collect::<Vec<_>>());
    world.accept(Command::AcknowledgeOutbox(commands::AcknowledgeOutbox {
        through: 4,
    }));
    world.accept(Command::AcknowledgeOutbox(commands::AcknowledgeOutbox {
        through: 2,
    }));
    assert_eq!(world.state.outbox()[0].sequence, 5);
    let newest = world.state.outbox_sequence();
    world.accept(Command::AcknowledgeOutbox(commands::AcknowledgeOutbox {
        through: u64::MAX,
    }));
    assert!(world.state.outbox().is_empty());
    world.submit(gpus(1));
    assert_eq!(world.state.outbox()[0].sequence, newest + 1);
    assert!(matches!(world.state.outbox()[0].body, OutboxBody::Audit(_)));
}

#[test]
fn replaying_log_or_restoring_snapshot_gives_identical_state() {
    let world = busy();
    let mut other = State::default();
    for (index, entry) in (1_u64..).zip(&world.entries) {
        other.apply(index, entry);
    }
    assert_eq!(world.state.digest(), other.digest());
    let bytes = encode_state(&world.state);
    let decoded = decode_state(&bytes);
    assert_eq!(decoded, world.state);
    assert_eq!(decoded.digest(), world.state.digest());
}
