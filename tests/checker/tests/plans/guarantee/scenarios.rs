//! Each way in which one neighbour could keep a tenant from its quota.

use super::cluster::{Cluster, OWNER, STEPS, deploy};
use coordinator_admission::quotas::UsageLimits;
use coordinator_admission::releases::Goal;
use coordinator_core::commands::{self, Command};
use coordinator_core::state::Event;
use coordinator_fixtures::usage_limits::{set_limits, spent_by};
use coordinator_fixtures::*;
use platform_checker::Violation;
use platform_spec::{FEATURE_LEVEL, PRODUCTION_LEVEL, QUOTAS_LEVEL, RunId, WorkloadSpec};
use std::collections::BTreeMap;

const NODE: &str = "8xA100-80G";

fn cluster(level: u32, nodes: usize, ads_gpus: u64, ads_limit: Option<u64>) -> Cluster {
    let mut cluster = Cluster::new(level, &vec![NODE; nodes]);
    cluster.world.quota("ads", ads_gpus, ads_limit, None);
    cluster
        .world
        .quota(OWNER, nodes as u64 * 8 - ads_gpus, None, None);
    cluster
}

/// Asserts that the owner's run starts, and that it did not under the rules of the previous level.
fn assert_mended(set_up: impl Fn(u32) -> Cluster, wanted: &WorkloadSpec) {
    let play = |level| {
        let mut cluster = set_up(level);
        cluster.advance(4)?;
        let run = cluster.world.submit_for(OWNER, wanted.clone());
        cluster.advance(STEPS).map(|()| cluster.is_active(run))
    };

    assert_eq!(play(FEATURE_LEVEL), Ok(true));
    assert!(matches!(
        play(QUOTAS_LEVEL - 1),
        Err(Violation::GuaranteeMissed { .. })
    ));
}

fn cpus(count: u64, spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        cpu_milli: Some(count * 1000),
        ..spec
    }
}

/// Returns how many replicas are ready on each node that has some.
fn ready_replicas(cluster: &Cluster) -> Vec<usize> {
    let state = &cluster.world.state;
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    for run in state
        .active_runs()
        .filter(|run| state.is_replica_ready(run.id))
    {
        *counts
            .entry(&run.live_ranks().next().unwrap().node)
            .or_default() += 1;
    }
    counts.into_values().collect()
}

/// Two nodes with two replicas each.
fn serving(level: u32, ads_limit: Option<u64>) -> Cluster {
    let mut cluster = cluster(level, 2, 4, ads_limit);
    cluster.world.accept(deploy("ads", "shop", 4));
    cluster.advance(4).unwrap();
    assert_eq!(ready_replicas(&cluster), [2, 2]);
    cluster
}

fn deploy_to_staging() -> Command {
    let mut command = deploy("ads", "shop", 4);
    if let Command::Deploy(deploy) = &mut command {
        deploy.request.goal = Goal::Staging;
    }
    command
}

/// Returns the lowest number of ready replicas until `run` has started.
fn min_ready_until_start(cluster: &mut Cluster, run: RunId) -> usize {
    let mut min_ready = usize::MAX;
    for _ in 0..STEPS {
        cluster.advance(1).unwrap();
        let state = &cluster.world.state;
        assert_eq!(stored::decode_state(&stored::encode_state(state)), *state);
        min_ready = min_ready.min(ready_replicas(cluster).iter().sum());
    }

    assert!(cluster.is_active(run), "{}", cluster.describe());
    assert_eq!(ready_replicas(cluster), [4]);
    min_ready
}

#[test]
fn gpu_memory_counts_against_the_quota() {
    let set_up = |level| {
        let mut cluster = cluster(level, 1, 1, Some(1));
        for _ in 0..8 {
            cluster.world.submit_for(
                "ads",
                WorkloadSpec {
                    gpu_memory_mib: Some(75 * 1024),
                    ..share(50)
                },
            );
        }
        cluster
    };
    assert_mended(set_up, &gpus(4));
}

#[test]
fn cpus_and_memory_are_reclaimed_from_runs_without_gpus() {
    let memory = |gib: u64, spec| WorkloadSpec {
        memory_mib: Some(gib * 1024),
        ..spec
    };
    for (held, wanted) in [
        (cpus(64, gpus(0)), cpus(8, gpus(1))),
        (memory(512, gpus(0)), memory(64, gpus(1))),
    ] {
        let set_up = |level| {
            let mut cluster = cluster(level, 1, 1, None);
            cluster.world.submit_for("ads", held.clone());
            cluster.world.submit_for("ads", held.clone());
            cluster
        };
        assert_mended(set_up, &wanted);
    }
}

#[test]
fn no_preempt_protects_runs_without_gpus_up_to_the_tenants_share() {
    let mut cluster = cluster(FEATURE_LEVEL, 1, 2, None);
    let held = WorkloadSpec {
        preemptible: false,
        tenant: Some(tenant_name("ads")),
        ..cpus(16, gpus(0))
    };
    let events = cluster.world.accept(submit(held.clone()));
    let [
        Event::RunQueued {
            run: protected,
            warnings,
            ..
        },
    ] = &events[..]
    else {
        panic!("{events:?}");
    };
    assert!(
        warnings.concat().contains("protects 16 CPUs"),
        "{warnings:?}"
    );

    let beyond = cluster.world.submit(held);
    cluster.advance(1).unwrap();
    assert!(cluster.is_active(beyond));

    let run = cluster.world.submit_for(OWNER, cpus(48, gpus(6)));
    cluster.advance(4).unwrap();
    assert_eq!(
        [*protected, beyond, run].map(|run| cluster.is_active(run)),
        [true, false, true]
    );
}

#[test]
fn many_different_blocked_runs_do_not_hide_another_tenants_run() {
    let mut cluster = cluster(FEATURE_LEVEL, 1, 2, None);
    cluster.world.submit_for(OWNER, cpus(1, gpus(1)));
    cluster.world.submit_for("interns", gpus(7));
    cluster.advance(1).unwrap();
    for hours in 1..=40 {
        cluster.world.submit_for(
            "ads",
            WorkloadSpec {
                time_limit_ms: Some(hours * 3_600_000),
                ..cpus(64, gpus(1))
            },
        );
    }

    let run = cluster.world.submit_for(OWNER, gpus(4));
    cluster.advance(4).unwrap();
    assert!(cluster.is_active(run));
}

#[test]
fn reservation_that_waits_for_guaranteed_runs_does_not_shield_borrowers() {
    let mut cluster = cluster(FEATURE_LEVEL, 1, 2, None);
    cluster.world.submit_for(OWNER, cpus(1, gpus(1)));
    cluster.world.submit_for("interns", gpus(7));
    cluster.advance(1).unwrap();
    cluster.world.submit_for("ads", cpus(64, gpus(1)));
    cluster.advance(10).unwrap();

    let run = cluster.world.submit_for(OWNER, gpus(4));
    cluster.advance(4).unwrap();
    assert!(cluster.is_active(run), "{}", cluster.describe());
}

#[test]
fn gang_reclaims_small_runs_if_the_cheapest_victim_would_be_the_only_one() {
    let set_up = |level| {
        let mut cluster = cluster(level, 3, 8, None);
        // Their CPUs keep the small runs on different nodes.
        for _ in 0..2 {
            cluster.world.submit_for("ads", cpus(40, gpus(1)));
        }
        cluster.advance(1).unwrap();

        cluster.world.now_us += 3_600_000_000;
        cluster.world.submit_for("ads", gpus(8));
        cluster
    };
    assert_mended(
        set_up,
        &WorkloadSpec {
            nodes: 2,
            ..gpus(8)
        },
    );
}

#[test]
fn guaranteed_run_in_the_way_is_named() {
    let mut cluster = cluster(FEATURE_LEVEL, 1, 2, None);
    let unrelated = cluster.world.submit_for("ads", gpus(1));
    let greedy = cluster.world.submit_for("ads", cpus(64, gpus(1)));
    cluster.advance(1).unwrap();

    let run = cluster.world.submit_for(OWNER, cpus(8, gpus(1)));
    cluster.advance(STEPS).unwrap();
    let explanation = cluster.explanation(run);
    assert!(
        explanation.contains(&format!(
            "in its way: {greedy} of ads (1 GPU, 64 CPUs on node-1)"
        )),
        "{explanation}"
    );
    assert!(
        !explanation.contains(&unrelated.to_string()),
        "{explanation}"
    );
}

#[test]
fn eight_replicas_take_two_of_eight_nodes() {
    let mut cluster = cluster(FEATURE_LEVEL, 8, 8, None);
    cluster.world.accept(deploy("ads", "shop", 8));
    cluster.advance(4).unwrap();
    assert_eq!(ready_replicas(&cluster), [4, 4]);
}

#[test]
fn replicas_move_for_a_larger_run_and_serve_until_replaced() {
    assert_mended(|level| serving(level, None), &gpus(8));

    let mut cluster = serving(FEATURE_LEVEL, None);
    let run = cluster.world.submit_for(OWNER, gpus(8));
    assert_eq!(min_ready_until_start(&mut cluster, run), 4);
}

#[test]
fn replicas_move_one_at_a_time_at_their_limit_or_in_a_full_pool() {
    for (limit, borrowers) in [(Some(4), 0), (None, 12)] {
        let mut cluster = serving(FEATURE_LEVEL, limit);
        for _ in 0..borrowers {
            cluster.world.submit_for("interns", gpus(1));
        }
        cluster.advance(1).unwrap();

        let run = cluster.world.submit_for(OWNER, gpus(8));
        assert!(min_ready_until_start(&mut cluster, run) >= 3);
    }
}

#[test]
fn replicas_stay_if_their_replacements_crash_or_the_run_is_cancelled() {
    for replicas_crash in [true, false] {
        let mut cluster = serving(FEATURE_LEVEL, None);
        cluster.replicas_crash = replicas_crash;
        let run = cluster.world.submit_for(OWNER, gpus(8));
        cluster.advance(2).unwrap();
        assert!(cluster.explanation(run).starts_with("replicas are moving"));

        if !replicas_crash {
            cluster.world.cancel(run);
        }
        let small = [gpus(6), gpus(6)].map(|spec| cluster.world.submit_for("interns", spec));
        cluster.advance(4).unwrap();
        assert_eq!(ready_replicas(&cluster), [2, 2]);
        assert!(
            cluster
                .world
                .state
                .replica_move(&pool_name("default"))
                .is_none()
        );
        assert!(small.iter().any(|run| cluster.is_active(*run)));
    }
}

#[test]
fn replica_that_stopped_first_returns_if_its_replacement_crashes() {
    let mut cluster = serving(FEATURE_LEVEL, Some(4));
    cluster.replicas_crash = true;
    let run = cluster.world.submit_for(OWNER, gpus(8));
    let has_crashed =
        |cluster: &Cluster| cluster.world.state.deployments()["shop"].releases[&1].unready_ends > 0;
    assert!((0..STEPS).any(|_| cluster.advance(1).is_ok() && has_crashed(&cluster)));

    cluster.replicas_crash = false;
    cluster.advance(10).unwrap();
    assert_eq!(ready_replicas(&cluster), [2, 2]);
    assert!(cluster.explanation(run).contains("failed to move"));
}

#[test]
fn restart_spreads_replicas_that_have_moved_together() {
    let mut cluster = serving(FEATURE_LEVEL, None);
    let run = cluster.world.submit_for(OWNER, gpus(8));
    min_ready_until_start(&mut cluster, run);
    cluster.world.cancel(run);

    cluster.world.accept(Command::Restart(commands::Restart {
        model: "shop".parse().unwrap(),
        version: 1,
        reason: None,
    }));
    cluster.advance(4).unwrap();
    assert_eq!(ready_replicas(&cluster), [2, 2]);
}

#[test]
fn staged_replicas_move_at_full_quota_or_among_borrowers() {
    for (quota, borrowers, min_ready) in [(4, 0, 3), (6, 12, 4)] {
        let mut cluster = cluster(FEATURE_LEVEL, 2, quota, None);
        cluster.world.accept(deploy_to_staging());
        cluster.advance(4).unwrap();
        for _ in 0..borrowers {
            cluster.world.submit_for("interns", gpus(1));
        }
        cluster.advance(3).unwrap();

        let run = cluster.world.submit_for(OWNER, gpus(8));
        assert_eq!(min_ready_until_start(&mut cluster, run), min_ready);
    }
}

#[test]
fn production_replicas_move_whether_deployed_promoted_or_from_before_an_upgrade() {
    let mut promoted = cluster(FEATURE_LEVEL, 2, 4, None);
    for command in [deploy_to_staging(), deploy("ads", "shop", 4)] {
        promoted.world.accept(command);
        promoted.advance(4).unwrap();
    }
    let mut upgraded = serving(PRODUCTION_LEVEL - 1, None);
    upgraded
        .world
        .accept(Command::AdoptRules(commands::AdoptRules {
            level: FEATURE_LEVEL,
        }));

    for mut cluster in [serving(FEATURE_LEVEL, None), promoted, upgraded] {
        for _ in 0..12 {
            cluster.world.submit_for("interns", gpus(1));
        }
        cluster.advance(3).unwrap();

        let run = cluster.world.submit_for(OWNER, gpus(8));
        assert!(min_ready_until_start(&mut cluster, run) >= 3);
    }
}

#[test]
fn replicas_move_for_a_run_behind_a_colleague_at_their_limit() {
    let mut cluster = serving(FEATURE_LEVEL, None);
    let limits = UsageLimits {
        per_user_gpu_milli: Some(8000),
        ..UsageLimits::default()
    };
    cluster.world.accept(set_limits(OWNER, "default", limits));
    cluster
        .world
        .submit_for(OWNER, spent_by("ana", None, gpus(1)));
    cluster.advance(1).unwrap();

    let [limited, run] = ["ana", "ben"].map(|person| {
        cluster
            .world
            .submit_for(OWNER, spent_by(person, None, gpus(8)))
    });
    assert_eq!(min_ready_until_start(&mut cluster, run), 4);
    assert!(!cluster.is_active(limited));
}

#[test]
fn replacement_avoids_the_old_replicas_nodes_after_a_crash() {
    let mut cluster = cluster(FEATURE_LEVEL, 4, 4, None);
    cluster.world.accept(deploy("ads", "shop", 2));
    cluster.advance(4).unwrap();
    let nodes = |cluster: &Cluster| {
        Vec::from_iter(
            cluster
                .world
                .state
                .active_runs()
                .map(|run| run.attempts[0].members[0].node.clone()),
        )
    };
    let old = nodes(&cluster);

    cluster.replicas_crash = true;
    cluster.world.accept(Command::Restart(commands::Restart {
        model: "shop".parse().unwrap(),
        version: 1,
        reason: None,
    }));
    cluster.advance(2).unwrap();
    cluster.replicas_crash = false;
    cluster.advance(10).unwrap();

    assert_eq!(ready_replicas(&cluster), [1, 1]);
    assert!(nodes(&cluster).iter().any(|node| !old.contains(node)));
}
