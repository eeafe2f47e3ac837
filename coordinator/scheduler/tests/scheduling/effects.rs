//! Previews of quota and budget changes, compared with what the change then does.

use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope};
use coordinator_core::commands::{Command, RemoveBudget, SetBudget};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use coordinator_scheduler::forecast::{Effects, Outcome};
use platform_spec::{RankPhase, RunId};

const MINUTE_US: u64 = 60_000_000;

fn preview(world: &World, command: &Command) -> Vec<(RunId, Outcome)> {
    let effects =
        Effects::of(world.state.clone(), world.now_us, command.clone()).expect("a valid change");
    assert!(!effects.is_truncated());
    effects
        .runs()
        .map(|(run, outcome, _)| (run.id, outcome))
        .collect()
}

/// Vision holds all 4 GPUs with a quota of 2. Two runs of nlp wait behind a limit of 0.
fn full_pool() -> (World, [RunId; 4], [RunId; 2]) {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.quota("vision", 2, None, None);
    let active = [(); 4].map(|()| world.submit_for("vision", gpus(1)));
    world.plan_and_place();
    let queued = [(); 2].map(|()| world.submit_for("nlp", gpus(1)));
    world.quota("nlp", 0, Some(0), None);
    (world, active, queued)
}

#[test]
fn predicts_the_starts_and_preemptions_that_saving_causes() {
    for (guaranteed, limit) in [
        (0, Some(0)),
        (0, None),
        (1, Some(1)),
        (1, None),
        (2, Some(2)),
        (2, None),
    ] {
        let (mut world, _, _) = full_pool();
        let command = Command::SetQuota(quota("nlp", guaranteed, limit, None));
        let mut predicted = preview(&world, &command);
        predicted.retain(|(_, outcome)| matches!(outcome, Outcome::Preempted | Outcome::Started));
        world.accept(command);
        let mut actual = Vec::new();
        for _ in 0..5 {
            world.now_us += MINUTE_US;
            for run in world.plan_and_preempt() {
                world.end(run, 0, EndKind::Stopped);
                actual.push((run, Outcome::Preempted));
            }
            actual.extend(
                world
                    .plan_and_place()
                    .into_iter()
                    .map(|run| (run, Outcome::Started)),
            );
        }
        actual.sort();
        assert_eq!(predicted, actual, "quota {guaranteed}, limit {limit:?}");
        assert!(actual.len() as u64 >= 2 * guaranteed);
    }
}

#[test]
fn reports_runs_that_begin_or_cease_to_borrow() {
    let (mut world, active, _) = full_pool();
    for (guaranteed, outcome) in [(4, Outcome::Guaranteed), (3, Outcome::Borrowing)] {
        let command = Command::SetQuota(quota("vision", guaranteed, None, None));
        assert_eq!(preview(&world, &command), active.map(|run| (run, outcome)));
        world.accept(command);
    }
}

#[test]
fn omits_preemptions_that_happen_anyway() {
    let (mut world, _, _) = full_pool();
    world.quota("nlp", 2, None, None);
    assert_eq!(
        preview(&world, &Command::SetQuota(quota("nlp", 2, Some(4), None))),
        []
    );
}

#[test]
fn returns_the_rejection_that_saving_would() {
    let (mut world, _, _) = full_pool();
    let command = Command::SetQuota(quota("nlp", 3, None, None));
    let predicted = Effects::of(world.state.clone(), world.now_us, command.clone()).err();
    assert_eq!(predicted, Some(world.reject(command)));
}

#[test]
fn budget_counts_what_ended_runs_have_spent() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.set_policy(|policy| policy.default_gpu_hour_price_micro = 1_000_000);
    let ended = world.submit_for("nlp", gpus(1));
    world.plan_and_place();
    world.report(ended, 0, RankPhase::Running);
    world.now_us += MINUTE_US;
    world.end(ended, 0, EndKind::Exited { code: 0 });
    let queued = world.submit_for("nlp", gpus(1));
    let budget = Budget {
        name: "nlp".to_owned(),
        scope: BudgetScope::Tenant(tenant_name("nlp")),
        amount_micro: 1_000,
        period: BudgetPeriod::Month,
        warn_at_percent: 80,
        stop: true,
        stop_production: false,
        created_us: 0,
    };
    let set = Command::SetBudget(SetBudget {
        budget: Box::new(budget),
    });
    assert_eq!(preview(&world, &set), [(queued, Outcome::Blocked)]);
    world.accept(set);
    assert!(world.plan_and_place().is_empty());

    let remove = Command::RemoveBudget(RemoveBudget {
        name: "nlp".to_owned(),
    });
    assert_eq!(preview(&world, &remove), [(queued, Outcome::Started)]);
    world.accept(remove);
    assert_eq!(world.plan_and_place(), [queued]);
}
