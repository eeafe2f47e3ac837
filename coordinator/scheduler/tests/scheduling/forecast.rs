//! Start estimates for queued runs: queue position, blocking runs and suggested changes.

use super::priority;
use coordinator_core::commands::{self, Command};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, explain};
use coordinator_scheduler::forecast::{Durations, start_estimate};
use coordinator_scheduler::plan;
use platform_spec::runs::estimates::{Change, StartEstimate};
use platform_spec::{RankPhase, RunId, WorkloadSpec};

fn forecast_for(world: &World, run: RunId) -> StartEstimate {
    let durations = Durations::of(&world.state);
    start_estimate(world.state.live_copy(), &durations, run, world.now_us)
        .expect("run should be queued")
}

fn flags(forecast: &StartEstimate) -> Vec<&str> {
    forecast
        .changes
        .iter()
        .map(|change| change.flags.as_str())
        .collect()
}

fn with_time_limit(limit_s: u64, spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        time_limit_ms: Some(limit_s * 1000),
        ..spec
    }
}

fn with_gpu_model(model: &str, spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        gpu_model: Some(model.to_owned()),
        ..spec
    }
}

#[test]
fn lists_runs_that_block_a_queued_run_ordered_by_latest_possible_end() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G,2xT4-16G")]);
    let forever = world.submit_for("nlp", with_gpu_model("A100-80G", gpus(1)));
    let long = world.submit_for(
        "nlp",
        with_time_limit(7200, with_gpu_model("A100-80G", gpus(2))),
    );
    let short = world.submit_for(
        "vision",
        with_time_limit(600, with_gpu_model("A100-80G", gpus(1))),
    );
    let other = world.submit_for("ads", with_gpu_model("T4-16G", gpus(2)));
    assert_eq!(world.plan_and_place().len(), 4);
    let started_us = world.now_us;
    for run in [forever, short, other] {
        world.report(run, 0, RankPhase::Running);
    }
    let queued = world.submit(with_gpu_model("A100-80G", gpus(2)));
    let forecast = forecast_for(&world, queued);
    let actual: Vec<(RunId, &str, u64, _)> = forecast
        .holders
        .iter()
        .map(|holder| {
            (
                holder.run.parse().unwrap(),
                holder.tenant.as_str(),
                holder.held_milli,
                (holder.stopping, holder.until_us, holder.limit_us),
            )
        })
        .collect();
    let at_us = started_us + 600_000_000;
    assert_eq!(
        actual,
        [
            (short, "vision", 1000, (false, Some(at_us), None)),
            (long, "nlp", 2000, (false, None, Some(7_200_000_000))),
            (forever, "nlp", 1000, (false, None, None)),
        ],
        "a run on another GPU model should not block it"
    );
    assert_eq!(forecast.more_holders, 0);
}

#[test]
fn only_own_runs_block_a_tenant_at_its_limit() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
    world.quota("nlp", 2, Some(2), None);
    let own = world.submit_for("nlp", gpus(2));
    world.submit_for("vision", gpus(2));
    world.plan_and_place();
    let queued = world.submit_for("nlp", gpus(1));
    let forecast = forecast_for(&world, queued);
    let holders: Vec<RunId> = forecast
        .holders
        .iter()
        .map(|holder| holder.run.parse().unwrap())
        .collect();
    assert_eq!(holders, [own]);
    assert_eq!(
        flags(&forecast),
        [""; 0],
        "no smaller run would be within the limit"
    );
}

#[test]
fn lists_only_first_blocking_runs_and_counts_the_rest() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
    for _ in 0..8 {
        world.submit(gpus(1));
    }
    world.plan_and_place();
    let queued = world.submit(gpus(1));
    let forecast = forecast_for(&world, queued);
    assert_eq!((forecast.holders.len(), forecast.more_holders), (5, 3));
}

#[test]
fn queue_position_gives_order_among_tenants_and_place_within_own_tenant() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.submit_for("vision", gpus(3));
    world.submit_for("nlp", gpus(1));
    world.plan_and_place();
    let vision = world.submit_for("vision", gpus(1));
    let first = world.submit_for("nlp", gpus(1));
    let second = world.submit_for("nlp", gpus(2));
    let place = |run| {
        let position = forecast_for(&world, run)
            .position
            .expect("run should be queued");
        (
            position.ahead,
            position.waiting,
            position.turn,
            position.turns,
        )
    };
    assert_eq!(place(first), (0, 2, 1, 2), "nlp holds less than vision");
    assert_eq!(place(second), (1, 2, 1, 2));
    assert_eq!(place(vision), (0, 1, 2, 2));
}

#[test]
fn tenant_order_reason_shows_usage_quota_and_weight() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.accept(Command::CreateTenant(commands::CreateTenant {
        tenant: tenant_name("ads"),
        parent: None,
        weight: Some(2),
    }));
    world.quota("ads", 1, None, None);
    world.submit_for("ads", gpus(2));
    world.submit_for("nlp", gpus(2));
    world.plan_and_place();
    world.submit_for("ads", gpus(1));
    let nlp = world.submit_for("nlp", gpus(1));
    let position = forecast_for(&world, nlp)
        .position
        .expect("run should be queued");
    assert_eq!(
        position.why.as_deref(),
        Some(
            "ads goes first: ads holds 2 and held 0 recently (quota 1, weight 2), and nlp holds 2 and held 0 recently"
        )
    );
}

#[test]
fn suggests_same_size_alternative_before_smaller_request() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G,4xT4-16G")]);
    world.submit(with_gpu_model("A100-80G", gpus(5)));
    world.plan_and_place();
    let queued = world.submit(with_gpu_model("A100-80G", gpus(4)));
    let forecast = forecast_for(&world, queued);
    assert_eq!(flags(&forecast), ["--gpu-model T4-16G", "--gpus 3"]);
    assert_eq!(forecast.changes[1].words, "1 GPU less");
    assert!(forecast.changes[0].gives_way.is_empty());
}

#[test]
fn following_any_suggestion_lets_the_run_start() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G"), ("node-2", "4xA100-80G")]);
    world.join(describe("node-3", "other", "4xA100-80G"));
    world.accept(Command::SetPool(commands::SetPool {
        pool: pool_name("other"),
        description: None,
        order: None,
        age_bound_ms: None,
        must_exist: None,
    }));
    let holder = world.submit(gpus(2));
    world.plan_and_place();
    let gang = world.submit(WorkloadSpec {
        nodes: 2,
        ..gpus(4)
    });
    let forecast = forecast_for(&world, gang);
    assert_eq!(flags(&forecast), ["--gpus 2", "--nodes 1"]);
    for (change, spec) in [
        (
            &forecast.changes[0],
            WorkloadSpec {
                nodes: 2,
                ..gpus(2)
            },
        ),
        (&forecast.changes[1], gpus(4)),
    ] {
        world.now_us += 1;
        let tried = world.submit(spec);
        let placed = plan(&world.state, world.now_us)
            .placements
            .iter()
            .any(|placement| placement.run == tried);
        assert!(placed, "{change:?}");
        world.cancel(tried);
    }
    world.end(holder, 0, EndKind::Exited { code: 0 });
    assert!(forecast_for(&world, gang).starts_now);
}

#[test]
fn suggests_memory_and_gpu_fraction_that_fit() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.submit(WorkloadSpec {
        gpu_memory_mib: Some(30 * 1024),
        ..share(500)
    });
    world.plan_and_place();
    let memory = world.submit(WorkloadSpec {
        gpu_memory_mib: Some(60 * 1024),
        ..share(400)
    });
    let forecast = forecast_for(&world, memory);
    assert_eq!(flags(&forecast)[0], "--gpu-memory 48G");
    assert_eq!(forecast.changes[0].words, "instead of 60G");
    world.cancel(memory);
    let whole = world.submit(gpus(1));
    assert_eq!(flags(&forecast_for(&world, whole))[0], "--gpu-fraction 0.5");
}

#[test]
fn suggests_allowing_preemption_so_run_can_borrow() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.quota("nlp", 1, None, None);
    world.tenant("vision");
    let queued = world.submit_for(
        "nlp",
        WorkloadSpec {
            preemptible: false,
            ..gpus(1)
        },
    );
    world.plan_and_place();
    let blocked = world.submit_for(
        "nlp",
        WorkloadSpec {
            preemptible: false,
            ..gpus(1)
        },
    );
    let forecast = forecast_for(&world, blocked);
    assert_eq!(flags(&forecast)[0], "leave out --no-preempt");
    let holders: Vec<RunId> = forecast
        .holders
        .iter()
        .map(|holder| holder.run.parse().unwrap())
        .collect();
    assert_eq!(holders, [queued], "expected the run that uses up the quota");
}

#[test]
fn reports_which_runs_would_be_preempted_and_how_soon() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    let guest = world.submit_for("guests", gpus(4));
    world.plan_and_place();
    world.quota("nlp", 2, None, None);
    let owner = world.submit_for("nlp", gpus(2));
    let placed_us = world.attempt(guest).placed_us;
    let victims = forecast_for(&world, owner)
        .gives_way
        .expect("guest should be a victim");
    assert_eq!(victims.runs, [guest.to_string()]);
    assert_eq!(
        victims.at_us,
        placed_us + 30_000_000,
        "expected the end of the minimum run time"
    );
}

#[test]
fn suggestion_to_raise_priority_lists_runs_it_would_preempt() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.set_policy(|policy| policy.minimum_run_ms = 0);
    let holder = world.submit(gpus(1));
    world.plan_and_place();
    let queued = world.submit(gpus(1));
    let forecast = forecast_for(&world, queued);
    let actual: Vec<(&str, &[String])> = forecast
        .changes
        .iter()
        .map(|change: &Change| (change.flags.as_str(), change.gives_way.as_slice()))
        .collect();
    assert_eq!(actual, [("--priority 1", [holder.to_string()].as_slice())]);
}

#[test]
fn gpus_needed_by_runs_ahead_in_queue_do_not_count_as_free() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let ahead = world.submit(priority(5, gpus(2)));
    let behind = world.submit(gpus(1));
    let waiting = explain(&world.state, world.run(behind));
    assert_eq!(waiting.tier, WaitKind::NextPlan, "no GPU is allocated yet");
    let forecast = forecast_for(&world, behind);
    assert!(!forecast.starts_now);
    let waiting = waiting.with_estimate(&forecast);
    assert_eq!(waiting.tier, WaitKind::WaitingForCapacity);
    assert_eq!(
        flags(&forecast),
        [""; 0],
        "the minimum run time protects the run ahead"
    );
    assert!(forecast_for(&world, ahead).starts_now);
}

#[test]
fn forecast_is_read_only_and_skips_placed_runs() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let runs = world.submit(gpus(1));
    world.plan_and_place();
    let queued = world.submit(gpus(1));
    let before = world.state.clone();
    let copy = world.state.live_copy();
    assert_eq!(
        start_estimate(copy, &Durations::default(), runs, world.now_us),
        None
    );
    forecast_for(&world, queued);
    assert_eq!(world.state, before);
}

#[test]
fn suggests_time_limit_short_enough_to_start_on_reserved_nodes() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G"), ("node-2", "A100-80G")]);
    let holder = world.submit(with_time_limit(3600, gpus(1)));
    world.place_on(holder, &[("node-1", &[0])]);
    world.report(holder, 0, RankPhase::Running);
    let gang = world.submit(gang(2));
    world.now_us += 300_000_000;
    let queued = world.submit(gpus(1));
    let forecast = forecast_for(&world, queued);
    let limit = forecast
        .changes
        .iter()
        .find(|change| change.flags.starts_with("--time-limit "))
        .expect("should suggest a time limit");
    assert!(limit.words.contains(&gang.to_string()), "{limit:?}");
    let seconds: u64 = limit.flags["--time-limit ".len()..]
        .trim_end_matches('s')
        .parse()
        .expect("limit should be in seconds");
    assert_eq!(world.plan_and_place(), []);
    let short = world.submit(with_time_limit(seconds, gpus(1)));
    assert_eq!(world.plan_and_place(), [short]);
}
