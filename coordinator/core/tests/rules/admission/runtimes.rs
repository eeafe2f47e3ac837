//! Admission for the container and process runtimes, and the policy's default image.

use crate::deployments::rollout;
use coordinator_admission::runs::resolve;
use coordinator_admission::{NodeDescription, RejectionKind};
use coordinator_core::commands::{self, Command};
use coordinator_core::deployments::ReleasePhase;
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, explain};
use platform_spec::{
    DEFAULT_IMAGE_LEVEL, LaunchOptions, PACKAGE_INDEXES_LEVEL, Policy, RankPhase, RunId,
    WorkloadSpec,
};
use std::collections::BTreeMap;

const IMAGE: &str = "python:3.12";

fn node(runtimes: &[&str]) -> NodeDescription {
    let runtimes = runtimes.iter().map(|runtime| (*runtime).to_owned());
    NodeDescription {
        runtimes: runtimes.collect(),
        ..describe("node-1", "default", "2xA100-80G")
    }
}

fn with_runtimes(runtimes: &[&str]) -> World {
    let mut world = World::new();
    world.join(node(runtimes));
    world
}

fn with_image(image: &str) -> WorkloadSpec {
    WorkloadSpec {
        image: Some(image.to_owned()),
        ..spec()
    }
}

fn with_default(policy: &Policy, image: &str) -> Policy {
    Policy {
        default_image: Some(image.to_owned()),
        ..policy.clone()
    }
}

#[test]
fn rejects_unsupported_runtime_with_hint() {
    let table: [(&[&str], WorkloadSpec, &str, &str); 4] = [
        (&["docker"], spec(), "process", "add --image IMAGE"),
        (
            &["process"],
            with_image(IMAGE),
            "docker",
            "leave out --image",
        ),
        (&[], spec(), "process", "platform pools list"),
        (&[], with_image(IMAGE), "docker", "platform pools list"),
    ];
    for (offered, request, required, hint) in table {
        let rejection = with_runtimes(offered).reject(submit(request));
        // This message is stored in the replicated state, so it must not change between versions.
        let message = format!("no node of pool default offers the {required} runtime");
        assert_eq!(rejection.message, message);
        let actual = rejection.hint.unwrap_or_default();
        assert!(actual.contains(hint), "{offered:?}: {actual}");
    }
}

#[test]
fn runtime_mismatch_is_not_reported_as_missing_gpus() {
    let mut world = with_runtimes(&["docker"]);
    world.join(describe("node-2", "default", ""));
    let rejection = world.reject(submit(spec()));
    let message = "no node of pool default that could hold it offers the process runtime";
    assert_eq!(rejection.message, message);
    let hint = rejection.hint.unwrap_or_default();
    assert!(hint.contains("--image IMAGE"), "{hint}");
    // Warnings are stored in the replicated state, so their text must not change between versions.
    world.join(describe("node-3", "t4", "1xT4-16G"));
    let several = WorkloadSpec {
        pool: Some(pool_name("default")),
        fallback_pools: vec![pool_name("t4")],
        ..gpus(1)
    };
    let context = world
        .state
        .admission_context(&tenant_name("default"))
        .unwrap();
    let warnings = resolve(context, several).unwrap().warnings;
    assert!(
        warnings[0].ends_with("pool default has no GPUs"),
        "{warnings:?}"
    );
}

#[test]
fn container_only_node_keeps_running_processes_but_starts_no_new_processes() {
    let mut world = with_runtimes(&["process"]);
    let running = world.submit(gpus(1));
    world.place_on(running, &[("node-1", &[0])]);
    world.report(running, 0, RankPhase::Running);
    let queued = world.submit(gpus(1));
    world.join(node(&["docker"]));
    assert_eq!(world.run(running).phase, RunPhase::Active);
    assert!(world.plan_and_place().is_empty());
    let assert_hint = |world: &World, tier| {
        let explanation = explain(&world.state, world.run(queued));
        assert_eq!(explanation.tier, tier);
        let hint = explanation.hint.unwrap_or_default();
        assert!(hint.contains("--image IMAGE"), "{hint}");
    };
    assert_hint(&world, WaitKind::WaitingForNodes);
    // A node that is not ready does not affect the hint.
    world.join(describe("node-2", "default", "2xA100-80G"));
    world.accept(Command::Cordon(commands::Cordon {
        node: node_name("node-2"),
        reason: "a new disk".to_owned(),
    }));
    assert_hint(&world, WaitKind::WaitingForCapacity);

    // In the baseline state for a replay, every node supports the process runtime.
    let frame = world.state.replay_baseline(0);
    let mut nodes = frame.nodes().values();
    assert!(nodes.all(|node| node.description.runtimes.contains("process")));
}

#[test]
fn default_image_applies_only_to_new_runs_without_image() {
    let mut world = with_runtimes(&["docker", "process"]);
    let before = world.submit(WorkloadSpec {
        retries: 1,
        ..gpus(1)
    });
    world.set_policy(|policy| *policy = with_default(policy, IMAGE));
    let image = |world: &World, run: RunId| world.run(run).spec.image.clone();
    let context = world
        .state
        .admission_context(&tenant_name("default"))
        .unwrap();
    let defaulted = resolve(context, spec()).unwrap().defaulted;
    assert_eq!(defaulted, ["image", "pool", "gpus"]);
    let run = world.submit(spec());
    assert_eq!(image(&world, run).as_deref(), Some(IMAGE));
    let element = world.submit_array("0-1", spec()).first_run();
    assert_eq!(image(&world, element).as_deref(), Some(IMAGE));
    let own = world.submit(with_image("team/train:7"));
    assert_eq!(image(&world, own).as_deref(), Some("team/train:7"));

    world.place_on(before, &[("node-1", &[0])]);
    world.report(before, 0, RankPhase::Running);
    world.end(before, 0, EndKind::Exited { code: 1 });
    assert_eq!(world.run(before).phase, RunPhase::Queued, "should retry");
    assert_eq!(image(&world, before), None);
    assert_eq!(world.state.replay_baseline(0).policy().default_image, None);
}

#[test]
fn replicas_ignore_default_image() {
    // No node supports containers.
    let mut world = World::with_nodes(&[("node-1", ""), ("node-2", "")]);
    world.set_policy(|policy| *policy = with_default(policy, IMAGE));
    let rejection = world.reject(submit(spec()));
    assert!(rejection.message.contains("docker"), "{rejection:?}");
    let hint = rejection.hint.unwrap_or_default();
    assert!(hint.contains("the policy sets a default image"), "{hint}");
    world.accept(rollout::deploy(rollout::request(1)));
    rollout::validate(&mut world, 1, 0);
    rollout::start_replicas(&mut world);
    let release = rollout::release(&world, 1);
    assert_eq!(release.phase, ReleasePhase::Serving);
    let mut runs = world.state.runs().values();
    assert!(runs.all(|run| run.spec.image.is_none()));
}

#[test]
fn policy_dry_run_reports_runs_that_could_not_start_with_new_default_image() {
    let mut world = with_runtimes(&["process"]);
    let run = world.submit(spec());
    let policy = with_default(world.state.policy(), IMAGE);
    let (checked, rejected) =
        world
            .state
            .dry_run_policy(&policy, world.state.runs().values().rev(), |_| Ok(()));
    let rejected: Vec<String> = rejected.into_iter().map(|one| one.subject).collect();
    assert_eq!((checked, rejected), (1, vec![run.to_string()]));

    // A dry run ignores images that were filled in from the previous default.
    let mut world = with_runtimes(&["process", "docker"]);
    world.set_policy(|policy| *policy = with_default(policy, IMAGE));
    world.submit(spec());
    world.join(node(&["process"]));
    let (checked, rejected) = world.state.dry_run_policy(
        &Policy::default(),
        world.state.runs().values().rev(),
        |_| Ok(()),
    );
    assert!(checked == 1 && rejected.is_empty(), "{rejected:?}");
}

#[test]
fn package_index_settings_must_be_valid_and_need_upgraded_cluster() {
    let mut world = World::new();
    let policy = world.state.policy().clone();
    let bind = |packages: &str, url: &str| {
        let mut policy = policy.clone();
        policy.package_indexes = [(packages.to_owned(), url.to_owned())].into();
        Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        })
    };
    let url = "https://packages.example/simple";
    for packages in ["", "Acme", "acme_core", "acme--core", "-acme", "a*b", "a b"] {
        let rejection = world.reject(bind(packages, url));
        assert_eq!(rejection.kind, RejectionKind::Invalid, "{packages}");
    }
    for url in [
        "",
        "packages.example",
        "file:///srv/index",
        "https://",
        "https://a b",
    ] {
        let rejection = world.reject(bind("acme-*", url));
        assert_eq!(rejection.kind, RejectionKind::Invalid, "{url}");
    }
    let rejection = world.reject(bind("acme-*", "https://ana:secret@packages.example/simple"));
    assert!(rejection.message.contains("password") && !rejection.message.contains("secret"));
    let bound = bind("acme-*", url);
    assert_eq!(bound.feature_level(), PACKAGE_INDEXES_LEVEL);
    world.accept(bound);
    let all = BTreeMap::from([("acme-*".to_owned(), url.to_owned())]);
    assert_eq!(world.state.policy().package_indexes, all);
}

#[test]
fn shared_memory_size_can_only_be_set_for_run_with_container_image() {
    let mut world = World::new();
    let with_shm = |image: Option<&str>| WorkloadSpec {
        image: image.map(str::to_owned),
        launch: LaunchOptions {
            shm_size_mib: Some(8192),
            ..LaunchOptions::default()
        },
        precedes_nodes: true,
        ..spec()
    };
    let rejection = world.reject(submit(with_shm(None)));
    assert_eq!(rejection.kind, RejectionKind::Invalid);
    assert!(
        rejection.message.contains("/dev/shm"),
        "{}",
        rejection.message
    );
    world.accept(submit(with_shm(Some(IMAGE))));
}

#[test]
fn default_image_must_be_valid_and_needs_upgraded_cluster() {
    let mut world = World::new();
    let policy = world.state.policy().clone();
    let set = |image: &str| {
        Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(with_default(&policy, image)),
        })
    };
    for invalid in ["", "--privileged", "a b"] {
        assert_eq!(world.reject(set(invalid)).kind, RejectionKind::Invalid);
    }
    assert_eq!(set(IMAGE).feature_level(), DEFAULT_IMAGE_LEVEL);
    world.accept(set(IMAGE));
}
