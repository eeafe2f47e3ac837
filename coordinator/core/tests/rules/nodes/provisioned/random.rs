//! Random commands keep the invariants, survive a snapshot, and leave nothing behind once the host behaves.

use super::billing::{assert_budget_equals_ledger, set_budget};
use super::host::*;
use coordinator_core::commands::{self, Command};
use coordinator_core::provisioning::Job;
use coordinator_core::runs::EndKind;
use coordinator_core::state::Event;
use coordinator_fixtures::stored::{decode_state, encode_state};
use coordinator_fixtures::{World, gang, gpus, share, submit, tenant_name};
use coordinator_scheduler::plan;
use platform_spec::provisioning::JobState;
use platform_spec::{OnDisconnect, RankPhase, WorkloadSpec};
use proptest::prelude::*;
use proptest::sample::{Index, select};

#[derive(Debug, Clone)]
enum Step {
    Submit(Box<WorkloadSpec>),
    Schedule,
    Wait(u64),
    Resize(u32),
    OnNode(Index, Action),
}

#[derive(Debug, Clone)]
enum Action {
    Join,
    Reboot,
    Observe(JobState),
    Start,
    End(EndKind),
    Cancel,
    Drain,
    Leave,
    Goodbye,
    Lose,
    GiveUp,
}

fn steps() -> impl Strategy<Value = Step> {
    let wait = OnDisconnect::Wait { for_ms: 600_000 };
    let specs = (
        select(vec![
            gpus(0),
            gpus(1),
            gpus(2),
            share(300),
            gang(2),
            gang(3),
        ]),
        select(vec![OnDisconnect::default(), wait, OnDisconnect::Keep]),
        select(vec![None, Some(tenant_name("nlp"))]),
        select(vec![None, None, Some(60_000)]),
        any::<bool>(),
    );
    let specs = specs.prop_map(
        |(spec, on_disconnect, tenant, start_deadline_ms, preemptible)| {
            let priority = -i32::from(preemptible);
            Box::new(WorkloadSpec {
                on_disconnect,
                tenant,
                start_deadline_ms,
                preemptible,
                priority,
                ..spec
            })
        },
    );
    let progress = vec![
        Action::Join,
        Action::Join,
        Action::Start,
        Action::End(EndKind::Exited { code: 0 }),
    ];
    let others = vec![
        Action::Reboot,
        Action::Observe(JobState::Running),
        Action::Observe(JobState::Ended),
        Action::Observe(JobState::Failed),
        Action::End(EndKind::Exited { code: 1 }),
        Action::End(EndKind::Fenced),
        Action::Cancel,
        Action::Drain,
        Action::Leave,
        Action::Goodbye,
        Action::Lose,
        Action::Lose,
        Action::GiveUp,
    ];
    let actions = prop_oneof![select(progress), select(others)];
    prop_oneof![
        4 => specs.prop_map(Step::Submit),
        4 => Just(Step::Schedule),
        2 => select(vec![1_000_000, IDLE_TIMEOUT_US, 3_600_000_000]).prop_map(Step::Wait),
        1 => (0..5_u32).prop_map(Step::Resize),
        20 => (any::<Index>(), actions).prop_map(|(node, action)| Step::OnNode(node, action)),
    ]
}

fn schedule(world: &mut World) {
    let plan = plan(&world.state, world.now_us);
    let (placements, preemptions) = (plan.placements, plan.preemptions);
    for event in world.accept(Command::Place(commands::Place { placements })) {
        assert!(
            !matches!(event, Event::PlacementRefused { .. }),
            "{event:?}"
        );
    }
    world.accept(Command::Preempt(commands::Preempt { preemptions }));
}

fn act(world: &mut World, job: &Job, rank: usize, action: Action) {
    let (node, reason) = (job.nodes[rank].clone(), String::new());
    let key = world
        .state
        .nodes()
        .get(&node)
        .and_then(|node| node.members.first().copied());
    match (action, key) {
        (Action::Join, _) => {
            world.apply(claim(job));
            world.apply(redeem(&node));
            world.apply(register(hardware(job, rank)))
        }
        (Action::Reboot, _) => {
            let mut description = hardware(job, rank);
            description.boot_id.push('2');
            world.apply(register(description))
        }
        (Action::Observe(state), _) => world.accept(observe(job, state)),
        (Action::Start, Some(key)) => world.report(key.run, key.member, RankPhase::Running),
        (Action::End(kind), Some(key)) => world.end(key.run, key.member, kind),
        (Action::Cancel, Some(key)) => world.cancel(key.run),
        (Action::Start | Action::End(_) | Action::Cancel, None) => return,
        (Action::Drain, _) => world.apply(Command::Drain(commands::Drain {
            node,
            reason,
            grace_ms: 0,
        })),
        (Action::Leave, _) => world.apply(leave(&node)),
        (Action::Goodbye, _) => world.apply(goodbye(&node)),
        (Action::Lose, _) => world.apply(lose(&node)),
        (Action::GiveUp, _) => world.apply(Command::GiveUp(commands::GiveUp {
            node,
            reason,
            silent_since_us: None,
        })),
    };
}

fn take(world: &mut World, step: Step) {
    world.now_us += 1_000;
    match step {
        Step::Submit(spec) => drop(world.apply(submit(*spec))),
        Step::Schedule => schedule(world),
        Step::Wait(duration_us) => wait(world, duration_us),
        Step::Resize(count) => drop(world.accept(resize(count))),
        Step::OnNode(index, action) => {
            let jobs = jobs(world);
            let live = jobs.iter().filter(|job| !job.is_released);
            let ranks: Vec<_> = live
                .flat_map(|job| (0..job.nodes.len()).map(move |rank| (job, rank)))
                .collect();
            if !ranks.is_empty() {
                let (job, rank) = *index.get(&ranks);
                act(world, job, rank, action);
            }
        }
    }
}

/// Plays one round of a host and agents that do only what the coordinator asks.
fn cooperate(world: &mut World) {
    schedule(world);
    for job in jobs(world) {
        for action in [Action::Join, Action::End(EndKind::Exited { code: 0 })] {
            for rank in (0..job.nodes.len()).filter(|_| !job.is_released) {
                act(world, &job, rank, action.clone());
            }
        }
        for name in &job.nodes {
            if world
                .state
                .nodes()
                .get(name)
                .is_some_and(|node| node.dismissal().is_some())
            {
                world.accept(goodbye(name));
            }
        }
        if job.is_released {
            world.accept(observe(&job, JobState::Ended));
        }
    }
    wait(world, IDLE_TIMEOUT_US);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_run_ends_and_nothing_is_left(steps in proptest::collection::vec(steps(), 1..100)) {
        let mut world = pool_of(3);
        world.tenant("nlp");
        set_budget(&mut world, "nlp", 1_000_000);
        for step in steps {
            take(&mut world, step);
        }
        let snapshot = encode_state(&world.state);
        let applied = world.entries.len();

        world.accept(resize(3));
        for _ in 0..world.state.live().len() + 4 {
            cooperate(&mut world);
        }
        prop_assert!(world.state.live().is_empty());
        assert_nothing_left(&world);
        assert_budget_equals_ledger(&world, "nlp");

        let mut replica = decode_state(&snapshot);
        for (index, entry) in (1..).zip(&world.entries).skip(applied) {
            replica.apply(index, entry);
        }
        prop_assert_eq!(replica.digest(), world.state.digest());
    }
}
