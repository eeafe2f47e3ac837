//! The guarantee next to generated neighbours, which use every resource flag and every kind of workload.

use super::cluster::{Cluster, OWNER, STEPS, deploy};
use coordinator_admission::quotas::UsageLimits;
use coordinator_core::commands::{self, Command};
use coordinator_core::state::Event;
use coordinator_fixtures::usage_limits::{set_limits, spent_by};
use coordinator_fixtures::*;
use fastrand::Rng;
use platform_spec::services::WorkspaceOptions;
use platform_spec::{FEATURE_LEVEL, PoolOrder, QUOTAS_LEVEL, Role, UserName, WorkloadSpec};

const NEIGHBOURS: [&str; 3] = ["ads", "search", "interns"];

#[test]
fn guarantee_holds_next_to_generated_neighbours() {
    let seeds = std::env::var("GUARANTEE_SEEDS").map_or(40, |count| count.parse().unwrap());
    let failures: Vec<_> = (0..seeds)
        .filter_map(|seed| Some((seed, play(seed, FEATURE_LEVEL).err()?)))
        .collect();

    for (seed, failure) in &failures {
        println!("seed {seed}: {failure}");
    }
    assert_eq!(failures.len(), 0);
}

/// With these seeds, a neighbour that has preempted a run finds room only where replicas have left.
#[test]
fn waiting_preemptor_is_not_nominated_to_a_node_that_a_move_clears() {
    for seed in [983, 2136, 2312, 3573] {
        assert_eq!(play(seed, FEATURE_LEVEL), Ok(()), "seed {seed}");
    }
}

#[test]
fn guarantee_fails_under_the_rules_of_level_22() {
    let mut failures = (0..60).filter_map(|seed| play(seed, QUOTAS_LEVEL - 1).err());
    assert!(failures.any(|failure| failure.starts_with("GuaranteeMissed")));
}

fn play(seed: u64, level: u32) -> Result<(), String> {
    let random = &mut Rng::with_seed(seed);
    let mut cluster = set_up(random, level);
    let advance = |cluster: &mut Cluster, steps| {
        cluster
            .advance(steps)
            .map_err(|violation| format!("{violation:?}\n{}", cluster.describe()))
    };

    for _ in 0..random.usize(3..10) {
        cluster.world.apply(neighbour(random));
        advance(&mut cluster, 1)?;
    }

    let wanted = owners_run(random);
    if wanted.gpu_milli() <= 4000 && random.bool() {
        add_colleague_at_limit(&mut cluster, &wanted);
        advance(&mut cluster, 4)?;
    }

    let events = cluster.world.accept(submit(wanted));
    let [Event::RunQueued { run, .. }] = events[..] else {
        panic!("{events:?}");
    };
    for _ in 0..3 {
        cluster.world.apply(neighbour(random));
        advance(&mut cluster, 2)?;
    }
    advance(&mut cluster, STEPS)?;

    let explanation = cluster.explanation(run);
    let names_blockers = [
        "in its way: ",
        "reserved for run-",
        "for this run: run-",
        "being preempted",
    ]
    .iter()
    .any(|words| explanation.contains(words));
    if cluster.is_active(run) || names_blockers {
        return Ok(());
    }
    Err(format!(
        "the explanation of {run} names no blocking run\n{}",
        cluster.describe()
    ))
}

/// Four nodes with 16 GPUs, of which the owner is guaranteed 8.
fn set_up(random: &mut Rng, level: u32) -> Cluster {
    let last = if random.bool() {
        "4xA100-80G"
    } else {
        "4xL40-48G"
    };
    let mut cluster = Cluster::new(level, &["4xA100-80G", "4xA100-80G", "4xA100-80G", last]);
    let world = &mut cluster.world;
    world.order(PoolOrder::ALL[random.usize(..3)].0, None);

    world.quota(OWNER, 8, None, None);
    for tenant in &NEIGHBOURS[..2] {
        let gpus = random.u64(1..=4);
        world.quota(
            tenant,
            gpus,
            (random.u8(..3) == 0).then_some(gpus),
            (random.u8(..6) == 0).then_some(0),
        );
    }
    world.accept(Command::CreateTenant(commands::CreateTenant {
        tenant: tenant_name("interns"),
        parent: random.bool().then(|| tenant_name("search")),
        weight: None,
    }));
    cluster
}

fn owners_run(random: &mut Rng) -> WorkloadSpec {
    WorkloadSpec {
        tenant: Some(tenant_name(OWNER)),
        nodes: random.u32(1..=2),
        cpu_milli: random.bool().then(|| random.u64(1..=48) * 1000),
        memory_mib: random.bool().then(|| random.u64(1..=400) * 1024),
        gpu_model: (random.u8(..4) == 0).then(|| "A100".to_owned()),
        preemptible: random.bool(),
        ..gpus([1, 2, 4, 4][random.usize(..4)])
    }
}

/// Queues a colleague's run like `wanted`, which their per-user limit holds back once their first run has started.
fn add_colleague_at_limit(cluster: &mut Cluster, wanted: &WorkloadSpec) {
    let limits = UsageLimits {
        per_user_gpu_milli: Some(wanted.gpu_milli()),
        ..UsageLimits::default()
    };
    cluster.world.accept(set_limits(OWNER, "default", limits));

    for spec in [gpus(1), wanted.clone()] {
        cluster
            .world
            .submit_for(OWNER, spent_by("colleague", None, spec));
    }
}

/// Returns a neighbour's request, which admission may reject.
fn neighbour(random: &mut Rng) -> Command {
    let tenant = NEIGHBOURS[random.usize(..3)];
    let mut spec = resources(random);
    spec.tenant = Some(tenant_name(tenant));

    match random.u8(..10) {
        0..4 => submit_array(&format!("1-{}", random.u8(2..=12)), spec),
        4..6 => deploy(
            tenant,
            &format!("{tenant}-{}", random.u32(..)),
            random.u32(1..=4),
        ),
        6 => Command::StartWorkspace(commands::StartWorkspace {
            options: WorkspaceOptions {
                name: format!("notebook-{}", random.u8(..)),
                ..WorkspaceOptions::default()
            },
            spec: Box::new(spec),
            tenant: tenant_name(tenant),
            user: UserName::new("cy").unwrap(),
            role: Role::Member,
        }),
        7 => {
            spec.launch.pipeline = Some("nightly".to_owned());
            submit(spec)
        }
        _ => submit(WorkloadSpec {
            nodes: random.u32(1..=4),
            spread: random.bool(),
            ..spec
        }),
    }
}

fn resources(random: &mut Rng) -> WorkloadSpec {
    let mut spec = match random.u8(..7) {
        0 => WorkloadSpec {
            cpu_milli: Some(64_000 >> random.u8(..3)),
            ..gpus(0)
        },
        1 => WorkloadSpec {
            memory_mib: Some((512 * 1024) >> random.u8(..3)),
            ..gpus(0)
        },
        2 => WorkloadSpec {
            gpu_memory_mib: Some(random.u64(20..=75) * 1024),
            ..share(50)
        },
        3 => share(random.u32(1..10) * 100),
        4 => WorkloadSpec {
            cpu_milli: Some(random.u64(1..=64) * 1000),
            gpu_model: Some("A100".to_owned()),
            ..gpus(1)
        },
        _ => gpus(random.u32(1..=4)),
    };
    spec.preemptible = random.u8(..5) > 0;
    spec.priority = random.i32(-1..=1) * 50;
    spec.time_limit_ms = random.bool().then_some(86_400_000);
    spec.launch.allow_restart = random.bool();
    spec
}
