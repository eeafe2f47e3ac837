//! Replay tests on fixed and scheduler-generated histories.

use super::*;
use coordinator_admission::{DeviceDescription, DeviceTopology, NodeDescription};
use coordinator_core::arrays::Array;
use coordinator_core::commands::{self, Command, QuotaChange};
use coordinator_core::dry_run::{Charge, PastRun};
use coordinator_core::runs::RunOutcome;
use coordinator_core::state::{Event, State};
use coordinator_scheduler::DryRun;
use platform_spec::{
    AllocationPeriod, ArrayId, DeviceId, NodeName, PoolName, RunId, TenantName, UserName,
    WorkloadSpec,
};
use proptest::prelude::*;
use std::collections::BTreeSet;

const SECOND_US: u64 = 1_000_000;
const SINCE_US: u64 = 1_000_000 * SECOND_US;

fn tenant(name: &str) -> TenantName {
    TenantName::new(name).expect("valid name")
}

fn quota_entry(name: &str, gpus: u64) -> QuotaChange {
    QuotaChange {
        tenant: tenant(name),
        pool: PoolName::default_pool(),
        model: None,
        gpu_milli: Some(gpus * 1000),
        limit_milli: None,
        lend_milli: None,
    }
}

/// Creates 8-GPU nodes and two tenants, each with a quota of half the cluster.
fn initial_state(nodes: u64) -> State {
    let mut sim = DryRun::new(State::default(), SINCE_US);
    for node in 0..nodes {
        let name = NodeName::new(&format!("node-{node}")).expect("valid name");
        let devices = (0..8).map(|index| DeviceDescription {
            id: DeviceId(format!("{name}-{index}").into()),
            index,
            model: "A100-80G".to_owned(),
            memory_mib: 81_920,
            simulated: true,
            wiring: DeviceTopology::default(),
        });
        let description = NodeDescription {
            pool: PoolName::default_pool(),
            boot_id: "boot".to_owned(),
            devices: devices.collect(),
            cpu_milli: 64_000,
            memory_mib: 512_000,
            runtimes: BTreeSet::from(["process".to_owned()]),
            agent_version: "test".to_owned(),
            rack: None,
            gang_address: None,
            address: None,
            name,
        };
        accept(
            &mut sim,
            Command::RegisterNode(commands::RegisterNode {
                description: Box::new(description),
            }),
        );
    }
    for name in ["nlp", "vision"] {
        let tenant = tenant(name);
        accept(
            &mut sim,
            Command::CreateTenant(commands::CreateTenant {
                tenant,
                parent: None,
                weight: None,
            }),
        );
        accept(&mut sim, Command::SetQuota(quota_entry(name, nodes * 4)));
    }
    sim.state().replay_baseline(SINCE_US)
}

fn accept(sim: &mut DryRun, command: Command) {
    let events = sim.apply(command);
    assert!(
        !events
            .iter()
            .any(|event| matches!(event, Event::Rejected { .. })),
        "{events:?}"
    );
}

/// Creates a run that arrives `arrival_s` into the period and starts immediately.
fn past_run(id: u64, name: &str, gpus: u32, arrival_s: u64, duration_s: u64) -> PastRun {
    let submitted_us = SINCE_US + arrival_s * SECOND_US;
    let ended_us = submitted_us + duration_s * SECOND_US;
    PastRun {
        id: RunId(id),
        spec: WorkloadSpec {
            name: format!("run of {name}"),
            command: vec!["replayed".to_owned()],
            gpus: Some(gpus),
            pool: Some(PoolName::default_pool()),
            tenant: Some(tenant(name)),
            ..WorkloadSpec::plain()
        },
        tenant: tenant(name),
        user: UserName::new("ana").expect("valid name"),
        submitted_us,
        array: None,
        attempts: vec![AllocationPeriod {
            placed_us: submitted_us,
            ended_us: Some(ended_us),
            preempted: false,
        }],
        end: Some((RunOutcome::Succeeded, ended_us)),
        charge: Charge::default(),
    }
}

fn history(runs: Vec<PastRun>, length_s: u64) -> History {
    History {
        since_us: SINCE_US,
        until_us: SINCE_US + length_s * SECOND_US,
        runs,
        arrays: Vec::new(),
    }
}

fn play(history: &History, initial_state: State) -> ReplayResult {
    replay(history, initial_state, false, &mut |_| {})
}

/// Returns the start times of each run's attempts, in seconds since the period began.
fn starts(replayed: &ReplayResult) -> Vec<Vec<u64>> {
    replayed
        .runs
        .iter()
        .map(|run| {
            run.iter()
                .flat_map(|run| &run.attempts)
                .map(|attempt| (attempt.placed_us - SINCE_US) / SECOND_US)
                .collect()
        })
        .collect()
}

#[test]
fn least_attained_order_shortens_waits_only_with_checkpoints() {
    let mut sim = DryRun::new(initial_state(1), SINCE_US);
    let level = platform_spec::FEATURE_LEVEL;
    accept(
        &mut sim,
        Command::AdoptRules(commands::AdoptRules { level }),
    );
    let runs = vec![
        past_run(1, "nlp", 8, 0, 10_000),
        past_run(2, "nlp", 8, 1_000, 100),
    ];

    let results = compare_orders(&history(runs, 20_000), sim.state(), 8_000, &mut |_, _| {})
        .expect("valid orders");

    let waits: Vec<_> = results
        .iter()
        .map(|result| {
            (
                result.order,
                result.assumes_checkpoints,
                result.total.wait_mean_us / SECOND_US,
            )
        })
        .collect();
    assert_eq!(
        waits,
        [
            ("fifo", false, 4_500),
            ("shortest-predicted", false, 4_500),
            ("least-attained", false, 4_500),
            ("least-attained", true, 50)
        ]
    );
    assert_eq!(
        results[3].total.gpu_us, results[0].total.gpu_us,
        "no work is repeated"
    );
}

#[test]
fn replica_of_a_service_is_replayed() {
    let mut replica = past_run(1, "nlp", 1, 5, 100);
    replica.spec.launch.http = Some(Box::new(platform_spec::services::HttpServer {
        port: Some(8000),
        health: None,
    }));

    let replayed = play(&history(vec![replica], 200), initial_state(1));
    assert_eq!(starts(&replayed), [[5]]);
}

#[test]
fn queued_run_starts_when_gpus_are_freed() {
    let history = history(
        vec![
            past_run(1, "nlp", 8, 0, 100),
            past_run(2, "nlp", 8, 10, 50),
            past_run(3, "nlp", 8, 20, 1_000),
        ],
        500,
    );
    let replayed = play(&history, initial_state(1));
    assert_eq!(starts(&replayed), [vec![0], vec![100], vec![150]]);
    let comparison = compare(&history, &replayed, None, 8_000);
    let figures = &comparison.total.replayed;
    assert_eq!(figures.wait_mean_us, (90 + 130) * SECOND_US / 3);
    assert_eq!(figures.wait_p95_us, 130 * SECOND_US);
    assert_eq!(comparison.total.happened.wait_mean_us, 0);
    // The last run is still running at the end of the period.
    assert_eq!(figures.gpu_us, 8 * 500 * SECOND_US);
    let priced = u64::try_from(2_500_000_u128 * u128::from(figures.gpu_us) / 3_600_000_000);
    assert!(
        figures
            .cost_micro
            .abs_diff(priced.expect("cost fits in u64"))
            <= 20,
        "{figures:?}"
    );
}

#[test]
fn proposed_quotas_shift_gpus_between_tenants() {
    // `nlp` has borrowed all of `vision`'s quota when the second run arrives.
    let history = history(
        vec![
            past_run(1, "nlp", 8, 0, 400),
            past_run(2, "vision", 4, 100, 50),
        ],
        1_000,
    );
    let current = play(&history, initial_state(1));
    assert_eq!(starts(&current), [vec![0, 151], vec![101]], "reclaimed");
    let changes = ProposedChanges {
        quotas: vec![quota_entry("nlp", 8), quota_entry("vision", 0)],
        ..ProposedChanges::default()
    };
    let proposed = propose(initial_state(1), &changes).expect("valid once reordered");
    let proposed = play(&history, proposed);
    assert_eq!(starts(&proposed), [vec![0], vec![400]]);
    let comparison = compare(&history, &current, Some(&proposed), 8_000);
    let nlp = &comparison.tenants[0];
    assert_eq!(nlp.replayed.preemptions, 1);
    assert_eq!(nlp.proposed.as_ref().map(|nlp| nlp.preemptions), Some(0));
}

#[test]
fn rejects_proposed_quota_above_capacity() {
    let changes = ProposedChanges {
        quotas: vec![quota_entry("nlp", 9)],
        ..ProposedChanges::default()
    };
    let rejection = propose(initial_state(1), &changes).expect_err("quota exceeds capacity");
    assert!(
        rejection
            .message
            .contains("more than pool default can guarantee")
    );
}

#[test]
fn replay_preserves_outcomes_and_dependencies() {
    let dependent = |id, before: u64| {
        let mut run = past_run(id, "nlp", 1, 5, 10);
        run.spec.after = vec![format!("run-{before}").parse().expect("valid run id")];
        run
    };
    let mut failed = past_run(1, "nlp", 1, 0, 30);
    failed.end = Some((RunOutcome::Failed, SINCE_US + 30 * SECOND_US));
    let mut cancelled = past_run(2, "nlp", 1, 0, 60);
    cancelled.end = Some((RunOutcome::Cancelled, SINCE_US + 60 * SECOND_US));
    let mut withdrawn = past_run(3, "nlp", 8, 0, 0);
    withdrawn.attempts.clear();
    withdrawn.end = Some((RunOutcome::Cancelled, SINCE_US + 20 * SECOND_US));
    let runs = vec![
        failed,
        cancelled,
        withdrawn,
        past_run(4, "nlp", 1, 0, 40),
        dependent(5, 4),
        dependent(6, 1),
        dependent(7, 999),
    ];
    let replayed = play(&history(runs, 1_000), initial_state(1));
    let actual: Vec<_> = replayed
        .runs
        .iter()
        .flatten()
        .map(|run| {
            run.end
                .clone()
                .map(|(outcome, at_us)| (outcome, (at_us - SINCE_US) / SECOND_US))
        })
        .collect();
    assert_eq!(
        actual,
        [
            Some((RunOutcome::Failed, 30)),
            Some((RunOutcome::Cancelled, 60)),
            Some((RunOutcome::Cancelled, 20)),
            Some((RunOutcome::Succeeded, 40)),
            Some((RunOutcome::Succeeded, 50)),
            Some((RunOutcome::Cancelled, 30)),
            Some((RunOutcome::Succeeded, 15)),
        ]
    );
    assert_eq!(starts(&replayed)[4], [40], "should wait for its dependency");
}

#[test]
fn run_active_at_period_start_runs_for_remaining_time() {
    let mut running = past_run(7, "nlp", 8, 0, 0);
    running.submitted_us = SINCE_US - 500 * SECOND_US;
    running.attempts = vec![AllocationPeriod {
        placed_us: SINCE_US - 300 * SECOND_US,
        ended_us: Some(SINCE_US + 60 * SECOND_US),
        preempted: false,
    }];
    running.end = Some((RunOutcome::Succeeded, SINCE_US + 60 * SECOND_US));
    let mut queued = past_run(2, "nlp", 8, 0, 0);
    queued.submitted_us = SINCE_US - 600 * SECOND_US;
    queued.attempts = vec![AllocationPeriod {
        placed_us: SINCE_US + 60 * SECOND_US,
        ended_us: Some(SINCE_US + 90 * SECOND_US),
        preempted: false,
    }];
    let replayed = play(&history(vec![queued, running], 1_000), initial_state(1));
    assert_eq!(starts(&replayed), [vec![60], vec![0]]);
}

#[test]
fn array_respects_its_concurrency_limit() {
    let runs = (1..=4)
        .map(|id| PastRun {
            array: Some(ArrayId(1)),
            ..past_run(id, "nlp", 1, 0, 10 * id)
        })
        .collect();
    let history = History {
        arrays: vec![Array {
            id: ArrayId(1),
            tenant: tenant("nlp"),
            user: UserName::new("ana").expect("valid name"),
            size: 4,
            most_alive: Some(2),
            objective: None,
            home: None,
        }],
        ..history(runs, 1_000)
    };
    let replayed = play(&history, initial_state(1));
    assert_eq!(starts(&replayed), [vec![0], vec![0], vec![10], vec![20]]);
}

#[test]
fn start_estimates_are_checked_for_accuracy_once_similar_runs_have_ended() {
    let runs = (0..40)
        .map(|nth| past_run(nth + 1, "nlp", 8, nth * 50, 100))
        .collect();
    let replayed = replay(&history(runs, 10_000), initial_state(1), true, &mut |_| {});
    let calibration = replayed.calibration.expect("calibration was requested");
    let (scored, within) = calibration.scored();
    assert!(scored > 10, "{calibration:?}");
    assert_eq!(scored, within, "all durations are equal: {calibration:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn replaying_generated_history_reproduces_start_times(
        arrivals in prop::collection::vec((any::<bool>(), 1_u32..=8, 0_u64..2_000, 1_u64..600), 1..40),
        nodes in 1_u64..4,
    ) {
        let mut arrivals = arrivals;
        arrivals.sort_by_key(|(_, _, arrival_s, _)| *arrival_s);
        let runs = (1..).zip(&arrivals).map(|(id, (is_nlp, gpus, arrival_s, duration_s))| {
            past_run(id, if *is_nlp { "nlp" } else { "vision" }, *gpus, *arrival_s, *duration_s)
        });
        let generated = play(&history(runs.collect(), 3_000), initial_state(nodes));
        let again = History {
            runs: generated.runs.iter().flatten().cloned().collect(),
            ..history(Vec::new(), 3_000)
        };
        let replayed = play(&again, initial_state(nodes));
        prop_assert_eq!(starts(&generated), starts(&replayed));
        let comparison = compare(&again, &replayed, None, nodes * 8_000);
        prop_assert_eq!(
            comparison.total.happened.wait_mean_us,
            comparison.total.replayed.wait_mean_us
        );
    }
}
