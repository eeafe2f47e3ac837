//! The maximum time limit of a pool, and the limit over all attempts.

use coordinator_core::commands::{Command, SetMaxTimeLimit};
use coordinator_core::runs::{EndKind, RunOutcome};
use coordinator_fixtures::run_changes::{set_priority, set_time_limit, set_total_time_limit};
use coordinator_fixtures::*;
use platform_spec::Submission::Run;
use platform_spec::{RankPhase, RunId, WorkloadSpec};

const HOUR_MS: u64 = 3_600_000;

fn world() -> World {
    World::with_nodes(&[("node-1", "1xA100-80G")])
}

fn hours(count: u64) -> Option<u64> {
    (count > 0).then_some(count * HOUR_MS)
}

fn limited(time_limit_ms: Option<u64>) -> WorkloadSpec {
    WorkloadSpec {
        time_limit_ms,
        ..gpus(1)
    }
}

fn set_maximum(world: &mut World, pool: &str, max_time_limit_ms: Option<u64>) {
    let pool = pool_name(pool);
    world.accept(Command::SetMaxTimeLimit(SetMaxTimeLimit {
        pool,
        max_time_limit_ms,
    }));
}

fn run_for(world: &mut World, run: RunId, duration_ms: u64, end: EndKind) {
    world.now_us += HOUR_MS * 1000;
    world.place_on(run, &[("node-1", &[0])]);
    world.report(run, 0, RankPhase::Running);
    world.now_us += duration_ms * 1000;
    world.end(run, 0, end);
}

#[test]
fn maximum_rejects_longer_requests_and_shortens_defaults() {
    let mut world = world();
    let earlier = world.submit(limited(hours(9)));
    set_maximum(&mut world, "default", hours(4));

    for (default, requested, expected) in [(0, 0, 4), (2, 0, 2), (8, 0, 4), (2, 4, 4)] {
        world.set_policy(|policy| policy.runs.time_limit_ms = hours(default));
        let run = world.submit(limited(hours(requested)));
        assert_eq!(world.run(run).spec.time_limit_ms, hours(expected));
    }
    for command in [
        submit(limited(hours(5))),
        set_time_limit(Run(earlier), 5 * HOUR_MS),
    ] {
        assert_eq!(world.reject(command).allowed.unwrap(), "up to 4h 00m");
    }
    world.accept(set_priority(Run(earlier), 1));

    set_maximum(&mut world, "default", None);
    world.submit(limited(hours(5)));
}

#[test]
fn fallback_pool_sets_the_default_or_is_skipped() {
    let mut world = world();
    world.join(describe("node-2", "short", "1xA100-80G"));
    set_maximum(&mut world, "short", hours(1));

    for (requested, expected, fallbacks) in [(0, 1, 1), (2, 2, 0)] {
        let fallback_pools = vec![pool_name("short")];
        let run = world.submit(WorkloadSpec {
            fallback_pools,
            ..limited(hours(requested))
        });
        assert_eq!(world.run(run).spec.time_limit_ms, hours(expected));
        assert_eq!(world.run(run).spec.fallback_pools.len(), fallbacks);
    }
}

#[test]
fn total_shortens_the_last_attempt_and_prevents_further_retries() {
    let mut world = world();
    let run = world.submit(WorkloadSpec {
        total_time_limit_ms: hours(3),
        retries: 9,
        ..limited(hours(2))
    });
    run_for(&mut world, run, 2 * HOUR_MS, EndKind::TimeLimit);
    assert!(world.run(run).time_limit_ms().unwrap().abs_diff(HOUR_MS) < 10);
    world.reject(set_total_time_limit(Run(run), HOUR_MS));

    // The agent's clock started a little before the log recorded the start.
    run_for(&mut world, run, HOUR_MS - 500, EndKind::TimeLimit);
    assert_eq!(world.outcome(run), Some(RunOutcome::Failed));
    assert!(
        world
            .run(run)
            .last_end()
            .unwrap()
            .message
            .contains("total of 3h 00m")
    );
}

#[test]
fn total_counts_attempts_that_use_no_retry() {
    let mut world = world();
    let run = world.submit(WorkloadSpec {
        total_time_limit_ms: hours(2),
        ..gpus(1)
    });
    for expected in [None, Some(RunOutcome::Failed)] {
        run_for(&mut world, run, HOUR_MS, EndKind::Stopped);
        assert_eq!(world.outcome(run), expected);
    }
}
