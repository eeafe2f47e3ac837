//! The bill of a provisioned pool equals the lifetimes of its jobs. Times are seconds after the first job's request.

use super::host::*;
use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope};
use coordinator_core::commands::{self, Command};
use coordinator_core::costs::run_ledger_rows;
use coordinator_core::provisioning::Job;
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_fixtures::{World, gang, gpus, share};
use platform_spec::provisioning::JobState::{self, Ended, Failed, Pending, Running};
use platform_spec::{DAY_US, LedgerRow, ScheduledPrice, WorkloadSpec};

const SUCCESS: EndKind = EndKind::Exited { code: 0 };
/// A GPU-second costs 1,000 millionths.
const PRICE_MICRO: u64 = 3_600_000;

/// A new month, and with it a new budget period, begins at second 86,400.
fn us(second: i64) -> u64 {
    (30 * DAY_US).saturating_add_signed(second * 1_000_000)
}

fn at(world: &mut World, second: i64) -> &mut World {
    world.now_us = us(second);
    world.accept(Command::Tick);
    world
}

pub fn set_budget(world: &mut World, team: &str, amount_micro: u64) {
    let budget = Box::new(Budget {
        name: team.to_owned(),
        scope: BudgetScope::Tag {
            key: "team".to_owned(),
            value: team.to_owned(),
        },
        amount_micro,
        period: BudgetPeriod::Month,
        warn_at_percent: 80,
        stop: false,
        stop_production: false,
        created_us: 0,
    });
    world.accept(Command::SetBudget(commands::SetBudget { budget }));
}

fn rows(world: &World) -> Vec<LedgerRow> {
    [world.ledger(), world.state.open_ledger_rows(world.now_us)].concat()
}

#[track_caller]
pub fn assert_budget_equals_ledger(world: &World, team: &str) {
    let meter = &world.state.budget(team).unwrap().meter;
    let charged: u128 = rows(world)
        .iter()
        .filter(|row| row.tags["team"] == team)
        .filter_map(|row| row.clipped(meter.period_start_us, u64::MAX))
        .map(|row| row.gpu_milli_us() * u128::from(row.price_per_gpu_hour_micro))
        .sum();
    assert_eq!(meter.spent(world.now_us), charged);
}

/// Returns what a team's runs and their overhead have cost so far, in GPU-seconds at the initial price.
#[track_caller]
fn bill(world: &World, team: &str) -> [u64; 2] {
    assert_budget_equals_ledger(world, team);
    let mut micro = [0, 0];
    for row in rows(world).iter().filter(|row| row.tags["team"] == team) {
        micro[usize::from(row.is_node_overhead())] += row.cost_micro();
    }
    assert_eq!(micro.map(|amount| amount % 1_000), [0, 0]);
    micro.map(|amount| amount / 1_000)
}

fn request(spec: WorkloadSpec) -> (World, Job) {
    let mut world = pool_of(2);
    at(&mut world, 0).set_policy(|policy| {
        policy.gpu_hour_price_micro = [("A100-80G".to_owned(), PRICE_MICRO)].into();
    });
    set_budget(&mut world, "nlp", 100_000);
    world.submit(spec);
    world.plan_and_place();
    let job = jobs(&world).remove(0);
    world.accept(claim(&job));
    (world, job)
}

fn join(world: &mut World, job: &Job, rank: usize) {
    world.accept(redeem(&job.nodes[rank]));
    world.accept(register(hardware(job, rank)));
}

/// Reports a job's state, with as much of its start and end as the host knows.
fn host_says(world: &mut World, job: &Job, state: JobState, times: &[i64]) {
    let mut report = report(job, state, "HostReason");
    for status in report.jobs.values_mut() {
        status.started_us = times.first().copied().map(us);
        status.ended_us = times.get(1).copied().map(us);
    }
    world.accept(Command::ReportJobs(report));
}

#[test]
fn time_in_the_queue_of_the_host_is_free() {
    let (mut world, job) = request(gang(2));
    host_says(at(&mut world, 5_000), &job, Pending, &[]);
    assert_eq!(bill(&world, "nlp"), [0, 0]);
    assert_eq!(world.run(job.run).unsaved_work(world.now_us), 0);
    world.cancel(job.run);
    host_says(at(&mut world, 5_010), &job, Ended, &[]);
    assert_eq!(rows(&world), []);
    let run = world.run(job.run);
    assert_eq!((run.attained_gpu_milli_us(), run.held_us()), (0, 0));
}

#[test]
fn overhead_goes_to_the_run_that_caused_it() {
    let (mut world, job) = request(gpus(1));
    join(at(&mut world, 110), &job, 0);
    at(&mut world, 130).end(job.run, 0, SUCCESS);
    let second = at(&mut world, 135).submit(WorkloadSpec {
        tags: [("team".to_owned(), "ads".to_owned())].into(),
        ..share(250)
    });
    world.plan_and_place();
    let (runs, erased) = ([job.run].into(), [].into());
    world.accept(Command::ArchiveRuns(commands::ArchiveRuns { runs, erased }));
    host_says(at(&mut world, 155), &job, Running, &[100]);
    set_budget(&mut world, "ads", 1_000_000);
    assert_eq!(bill(&world, "ads"), [5, 15]);
    at(&mut world, 175).end(second, 0, SUCCESS);
    at(&mut world, 235).accept(goodbye(&job.nodes[0]));
    // Nothing accrues while the provisioner is down.
    assert_eq!(bill(at(&mut world, 9_000), "ads"), [10, 30 + 60]);
    host_says(&mut world, &job, Ended, &[100, 237]);

    assert_eq!(bill(&world, "nlp"), [20, 10 + 5]);
    assert_eq!(bill(&world, "ads"), [10, 30 + 62]);
    let own = run_ledger_rows(world.run(second), world.now_us);
    assert_eq!(own.iter().map(LedgerRow::cost_micro).sum::<u64>(), 10_000);
    assert!(world.state.finance_history().devices.is_empty());
    assert_nothing_left(&world);
}

#[test]
fn multi_node_run_pays_once_its_last_agent_has_joined() {
    let (mut world, job) = request(gang(2));
    host_says(at(&mut world, 101), &job, Running, &[100]);
    join(at(&mut world, 105), &job, 0);
    join(at(&mut world, 110), &job, 1);
    assert_eq!(world.attempt(job.run).placed_us, us(110));
    at(&mut world, 120).end(job.run, 0, SUCCESS);
    at(&mut world, 130).end(job.run, 1, SUCCESS);
    host_says(at(&mut world, 140), &job, Ended, &[100, 131]);
    assert_eq!(bill(&world, "nlp"), [30, 2 * 31 - 30]);
}

#[test]
fn job_whose_agent_never_joined_is_overhead_and_can_exhaust_a_budget() {
    let (mut world, job) = request(gpus(2));
    host_says(at(&mut world, 500), &job, Failed, &[100, 160]);
    assert_eq!(bill(&world, "nlp"), [0, 120]);
    assert!(world.state.budget("nlp").unwrap().meter.reached);
}

#[test]
fn exhausted_budget_requeues_a_run_that_waits_for_its_job() {
    for joins_before_the_tick in [false, true] {
        let (mut world, job) = request(gpus(1));
        let mut budget = Box::new(world.state.budget("nlp").unwrap().budget.clone());
        budget.stop = true;
        world.accept(Command::SetBudget(commands::SetBudget { budget }));
        host_says(at(&mut world, 200), &job, Running, &[100]);
        if joins_before_the_tick {
            join(&mut world, &job, 0);
        } else {
            wait(&mut world, 0);
        }
        let run = world.run(job.run);
        assert_eq!(
            (&run.phase, run.failures, run.losses),
            (&RunPhase::Queued, 0, 0)
        );
        assert!(jobs(&world)[0].is_released);
        assert_eq!(
            world.state.next_due_us().filter(|at_us| *at_us <= us(200)),
            None
        );
        assert_eq!(world.plan_and_place(), []);
        set_budget(&mut world, "nlp", 1_000_000);
        assert_eq!(world.plan_and_place(), [job.run]);
    }
}

#[test]
fn bill_of_a_vanished_job_ends_with_the_job_and_not_with_the_lease() {
    let (mut world, job) = request(share(500));
    join(at(&mut world, 110), &job, 0);
    host_says(at(&mut world, 155), &job, Ended, &[100, 150]);
    at(&mut world, 210).accept(lose(&job.nodes[0]));
    assert_eq!(bill(&world, "nlp"), [20, 30]);
    assert_nothing_left(&world);
}

#[test]
fn job_that_the_host_has_forgotten_ends_when_its_agent_left() {
    let (mut world, job) = request(gpus(1));
    join(at(&mut world, 110), &job, 0);
    at(&mut world, 130).end(job.run, 0, SUCCESS);
    at(&mut world, 190).accept(goodbye(&job.nodes[0]));
    host_says(at(&mut world, 9_000), &job, Ended, &[]);
    assert_eq!(bill(&world, "nlp"), [20, 60]);
}

#[test]
fn skewed_host_clock_does_not_change_the_bill() {
    for skew in [-1_000_000, -3_600, -30, 0, 30, 3_600] {
        let (mut world, job) = request(gpus(1));
        host_says(at(&mut world, 103), &job, Running, &[100 + skew]);
        join(at(&mut world, 110), &job, 0);
        at(&mut world, 130).end(job.run, 0, SUCCESS);
        at(&mut world, 190).accept(goodbye(&job.nodes[0]));
        host_says(at(&mut world, 192), &job, Ended, &[100 + skew, 191 + skew]);
        assert_eq!(bill(&world, "nlp"), [20, 71], "skew of {skew} s");
    }
}

#[test]
fn impossible_lifetime_is_limited_to_the_time_since_the_request() {
    for (times, overhead) in [([-1_000_000, 1_000_000], 50), ([40, 10], 0)] {
        let (mut world, job) = request(gpus(1));
        host_says(at(&mut world, 50), &job, Failed, &times);
        assert_eq!(bill(&world, "nlp"), [0, overhead]);
    }
}

#[test]
fn every_second_has_the_price_and_budget_period_of_its_time() {
    let (mut world, job) = request(gpus(1));
    let prices =
        [(50, 2), (86_395, 3), (86_420, 4), (86_440, 5)].map(|(second, factor)| ScheduledPrice {
            from_us: us(second),
            gpu_model: "A100-80G".to_owned(),
            price_per_gpu_hour_micro: factor * PRICE_MICRO,
        });
    world.set_policy(|policy| policy.scheduled_prices = prices.into());
    join(at(&mut world, 86_410), &job, 0);
    at(&mut world, 86_430).end(job.run, 0, SUCCESS);
    host_says(at(&mut world, 86_460), &job, Ended, &[86_390, 86_450]);
    let (start_up, idle) = (5 * 2 + 15 * 3, 10 * 4 + 10 * 5);
    assert_eq!(bill(&world, "nlp"), [10 * 3 + 10 * 4, start_up + idle]);
}
