//! Tests that a reused planner makes the same reservations as a new one after any sequence of events.

use coordinator_core::commands::{self, Command};
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_fixtures::*;
use coordinator_scheduler::{Planner, plan};
use platform_spec::{RankPhase, RunId, WorkloadSpec};
use proptest::prelude::*;

const SECOND_US: u64 = 1_000_000;
const NODES: [(&str, &str); 4] = [
    ("node-1", "4xA100-80G"),
    ("node-2", "4xA100-80G"),
    ("node-3", "2xA100-80G,2xT4-16G"),
    ("node-4", "2xT4-16G"),
];

/// One test step. Indices select among the tenants, runs or nodes that exist at that point.
#[derive(Debug, Clone)]
enum Step {
    Submit(usize, Box<WorkloadSpec>),
    Begin(usize),
    End(usize),
    Cancel(usize),
    Cordon(usize),
    Uncordon(usize),
    /// Advances the clock by this many seconds.
    Advance(u64),
    /// Computes a plan, and applies it if the flag is set.
    Plan(bool),
}

fn specs() -> impl Strategy<Value = WorkloadSpec> {
    (
        prop_oneof![
            3 => (1_u32..5).prop_map(gpus),
            1 => prop_oneof![Just(250_u32), Just(500), Just(700)].prop_map(share),
        ],
        prop_oneof![3 => Just(1_u32), 1 => 2_u32..4],
        // Repeat some time limits to produce ties between end times.
        proptest::option::weighted(0.8, prop_oneof![1_u64..20, Just(1), Just(10)]),
        proptest::option::weighted(0.3, prop_oneof![Just("A100-80G"), Just("T4-16G")]),
        proptest::option::weighted(0.2, 1_000_u64..60_000),
    )
        .prop_map(|(spec, nodes, minutes, model, cpu_milli)| WorkloadSpec {
            nodes,
            time_limit_ms: minutes.map(|minutes| minutes * 60_000),
            gpu_model: model.map(str::to_owned),
            cpu_milli,
            ..spec
        })
}

fn steps() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0_usize..3, specs()).prop_map(|(tenant, spec)| Step::Submit(tenant, Box::new(spec))),
        4 => any::<usize>().prop_map(Step::Begin),
        2 => any::<usize>().prop_map(Step::End),
        1 => any::<usize>().prop_map(Step::Cancel),
        1 => (0..NODES.len()).prop_map(Step::Cordon),
        2 => (0..NODES.len()).prop_map(Step::Uncordon),
        4 => prop_oneof![0_u64..10, 30_u64..90, Just(60), 100_u64..600].prop_map(Step::Advance),
        6 => prop::bool::weighted(0.8).prop_map(Step::Plan),
    ]
}

fn pick_run(world: &World, index: usize, phase: &RunPhase) -> Option<RunId> {
    let runs: Vec<RunId> = world
        .state
        .runs()
        .values()
        .filter(|run| run.phase == *phase)
        .map(|run| run.id)
        .collect();
    runs.get(index.checked_rem(runs.len())?).copied()
}

fn report(world: &mut World, run: RunId, phase: RankPhase) {
    for member in 0..world.run(run).spec.nodes {
        let is_active = world
            .run(run)
            .last_attempt()
            .is_some_and(|attempt| !attempt.is_ended());
        match phase {
            _ if !is_active => return,
            RankPhase::Ended => world.end(run, member, EndKind::Exited { code: 0 }),
            phase => world.report(run, member, phase),
        };
    }
}

/// Executes the steps and returns the number of reservations compared.
fn run_steps(steps: &[Step]) -> Result<usize, TestCaseError> {
    let mut world = World::with_nodes(&NODES);
    let tenants = ["default", "nlp", "vision"];
    world.quota("nlp", 4, None, None);
    world.quota("vision", 2, None, None);
    let mut planner = Planner::default();
    let mut compared = 0;
    for step in steps {
        match step {
            Step::Submit(tenant, spec) => {
                world.apply(submit(WorkloadSpec {
                    tenant: Some(tenant_name(tenants[*tenant])),
                    ..*spec.clone()
                }));
            }
            Step::Begin(index) => {
                if let Some(run) = pick_run(&world, *index, &RunPhase::Active) {
                    report(&mut world, run, RankPhase::Running);
                }
            }
            Step::End(index) => {
                if let Some(run) = pick_run(&world, *index, &RunPhase::Active) {
                    report(&mut world, run, RankPhase::Ended);
                }
            }
            Step::Cancel(index) => {
                if let Some(run) = pick_run(&world, *index, &RunPhase::Active) {
                    world.cancel(run);
                }
            }
            Step::Cordon(node) => {
                world.apply(Command::Cordon(commands::Cordon {
                    node: node_name(NODES[*node].0),
                    reason: "a test".to_owned(),
                }));
            }
            Step::Uncordon(node) => {
                world.apply(Command::Uncordon(commands::Uncordon {
                    node: node_name(NODES[*node].0),
                }));
            }
            Step::Advance(seconds) => world.now_us += seconds * SECOND_US,
            Step::Plan(should_apply) => {
                let cached = planner.plan(&world.state, world.now_us);
                let fresh = plan(&world.state, world.now_us);
                prop_assert_eq!(&cached, &fresh, "cached and fresh planners disagree");
                compared += cached.reservations.len();
                if *should_apply {
                    world.apply(Command::Place(commands::Place {
                        placements: cached.placements,
                    }));
                    world.apply(Command::Preempt(commands::Preempt {
                        preemptions: cached.preemptions,
                    }));
                }
            }
        }
    }
    Ok(compared)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn cached_planner_matches_fresh_planner(
        steps in proptest::collection::vec(steps(), 20..160),
    ) {
        run_steps(&steps)?;
    }
}

#[test]
fn random_test_scenarios_include_node_reservations() {
    use proptest::strategy::ValueTree as _;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let compared: usize = (0..16)
        .map(|_| {
            let steps = proptest::collection::vec(steps(), 150).new_tree(&mut runner);
            let steps = steps.expect("failed to generate steps").current();
            run_steps(&steps).expect("the planners agree")
        })
        .sum();
    assert!(compared > 100, "only {compared} reservations");
}
