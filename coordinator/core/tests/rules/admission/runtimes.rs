//! Runs in containers and runs without: what whoever submits is told where nodes take one kind alone, and the image that
//! an administrator names for all.

use crate::deployments::rollout;
use coordinator_admission::runs::resolve;
use coordinator_admission::{NodeDescription, RefusalKind};
use coordinator_core::commands::{self, Command};
use coordinator_core::deployments::ReleasePhase;
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{Tier, explain};
use platform_spec::{
    DEFAULT_IMAGE_LEVEL, LaunchOptions, MemberPhase, PACKAGE_INDEXES_LEVEL, Policy, RunId,
    WorkloadSpec,
};
use std::collections::BTreeMap;

/// What an administrator names for all.
const IMAGE: &str = "python:3.12";

fn node(runtimes: &[&str]) -> NodeDescription {
    let runtimes = runtimes.iter().map(|runtime| (*runtime).to_owned());
    NodeDescription {
        runtimes: runtimes.collect(),
        ..describe("node-1", "default", "2xA100-80G")
    }
}

/// One node that offers these.
fn offering(runtimes: &[&str]) -> World {
    let mut world = World::new();
    world.join(node(runtimes));
    world
}

fn on(image: &str) -> WorkloadSpec {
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
fn where_no_node_offers_what_a_run_wants_it_is_refused_with_what_to_do() {
    let table: [(&[&str], WorkloadSpec, &str, &str); 4] = [
        (&["docker"], spec(), "process", "add --image IMAGE"),
        (&["process"], on(IMAGE), "docker", "leave out --image"),
        (&[], spec(), "process", "platform pools list"),
        (&[], on(IMAGE), "docker", "platform pools list"),
    ];
    for (offered, asked, wanted, hint) in table {
        let refusal = offering(offered).refuse(submit(asked));
        // Releases and answers keep these words in the state: they are the same in every version.
        let message = format!("no node of pool default offers the {wanted} runtime");
        assert_eq!(refusal.message, message);
        let given = refusal.hint.unwrap_or_default();
        assert!(given.contains(hint), "{offered:?}: {given}");
    }
}

#[test]
fn where_the_runtime_alone_is_in_the_way_of_a_gpu_no_pool_is_said_to_have_none() {
    let mut world = offering(&["docker"]);
    world.join(describe("node-2", "default", ""));
    let refusal = world.refuse(submit(spec()));
    let message = "no node of pool default that could hold it offers the process runtime";
    assert_eq!(refusal.message, message);
    let hint = refusal.hint.unwrap_or_default();
    assert!(hint.contains("--image IMAGE"), "{hint}");
    // A warning stays in the state, with the same words in every version.
    world.join(describe("node-3", "t4", "1xT4-16G"));
    let several = WorkloadSpec {
        pool: Some(pool_name("default")),
        fallback_pools: vec![pool_name("t4")],
        ..gpus(1)
    };
    let around = world.state.surroundings(&tenant_name("default")).unwrap();
    let warnings = resolve(around, several).unwrap().warnings;
    assert!(
        warnings[0].ends_with("pool default has no GPUs"),
        "{warnings:?}"
    );
}

#[test]
fn a_node_that_takes_containers_alone_from_now_on_keeps_its_processes_and_gets_no_more() {
    let mut world = offering(&["process"]);
    let lives = world.submit(gpus(1));
    world.place_on(lives, &[("node-1", &[0])]);
    world.report(lives, 0, MemberPhase::Running);
    let waits = world.submit(gpus(1));
    world.join(node(&["docker"]));
    assert_eq!(world.run(lives).phase, RunPhase::Active);
    assert!(world.plan_and_place().is_empty());
    let says_what_to_do = |world: &World, tier| {
        let why = explain(&world.state, world.run(waits));
        assert_eq!(why.tier, tier);
        let hint = why.hint.unwrap_or_default();
        assert!(hint.contains("--image IMAGE"), "{hint}");
    };
    says_what_to_do(&world, Tier::WaitingForNodes);
    // Whoever is not ready has no say.
    world.join(describe("node-2", "default", "2xA100-80G"));
    world.accept(Command::Cordon(commands::Cordon {
        node: node_name("node-2"),
        reason: "a new disk".to_owned(),
    }));
    says_what_to_do(&world, Tier::WaitingForCapacity);

    // Whoever plays again what was has a node that takes it.
    let frame = world.state.frame(0);
    let mut nodes = frame.nodes().values();
    assert!(nodes.all(|node| node.description.runtimes.contains("process")));
}

#[test]
fn who_names_no_image_gets_the_one_for_all_and_whoever_is_there_stays_as_it_is() {
    let mut world = offering(&["docker", "process"]);
    let before = world.submit(WorkloadSpec {
        retries: 1,
        ..gpus(1)
    });
    world.set_policy(|policy| *policy = with_default(policy, IMAGE));
    let image = |world: &World, run: RunId| world.run(run).spec.image.clone();
    let around = world.state.surroundings(&tenant_name("default")).unwrap();
    let defaulted = resolve(around, spec()).unwrap().defaulted;
    assert_eq!(defaulted, ["image", "pool", "gpus"]);
    let run = world.submit(spec());
    assert_eq!(image(&world, run).as_deref(), Some(IMAGE));
    let element = world.submit_array("0-1", spec()).first_run();
    assert_eq!(image(&world, element).as_deref(), Some(IMAGE));
    let own = world.submit(on("team/train:7"));
    assert_eq!(image(&world, own).as_deref(), Some("team/train:7"));

    world.place_on(before, &[("node-1", &[0])]);
    world.report(before, 0, MemberPhase::Running);
    world.end(before, 0, EndKind::Exited { code: 1 });
    assert_eq!(world.run(before).phase, RunPhase::Queued, "it tries again");
    assert_eq!(image(&world, before), None);
    assert_eq!(world.state.frame(0).policy().default_image, None);
}

#[test]
fn what_serves_a_model_has_the_image_of_its_framework_or_none() {
    // Nobody could be in a container here.
    let mut world = World::with_nodes(&[("node-1", ""), ("node-2", "")]);
    world.set_policy(|policy| *policy = with_default(policy, IMAGE));
    let refusal = world.refuse(submit(spec()));
    assert!(refusal.message.contains("docker"), "{refusal:?}");
    let hint = refusal.hint.unwrap_or_default();
    assert!(hint.contains("by the policy"), "{hint}");
    world.accept(rollout::deploy(rollout::request(1)));
    rollout::validate(&mut world, 1, 0);
    rollout::start_replicas(&mut world);
    let release = rollout::release(&world, 1);
    assert_eq!(release.phase, ReleasePhase::Serving);
    let mut runs = world.state.runs().values();
    assert!(runs.all(|run| run.spec.image.is_none()));
}

#[test]
fn an_image_for_all_is_tried_on_what_was_submitted() {
    let mut world = offering(&["process"]);
    let run = world.submit(spec());
    let policy = with_default(world.state.policy(), IMAGE);
    let (judged, refused) = world.state.rehearse(&policy, 0, 100, |_| Ok(()));
    let refused: Vec<String> = refused.into_iter().map(|one| one.what).collect();
    assert_eq!((judged, refused), (1, vec![run.to_string()]));

    // Taken away, or another in its place: what it filled in does not count.
    let mut world = offering(&["process", "docker"]);
    world.set_policy(|policy| *policy = with_default(policy, IMAGE));
    world.submit(spec());
    world.join(node(&["process"]));
    let (judged, refused) = world.state.rehearse(&Policy::default(), 0, 100, |_| Ok(()));
    assert!(judged == 1 && refused.is_empty(), "{refused:?}");
}

#[test]
fn packages_are_bound_to_addresses_without_a_password_once_every_coordinator_knows_how() {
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
        let refusal = world.refuse(bind(packages, url));
        assert_eq!(refusal.kind, RefusalKind::Invalid, "{packages}");
    }
    for url in [
        "",
        "packages.example",
        "file:///srv/index",
        "https://",
        "https://a b",
    ] {
        let refusal = world.refuse(bind("acme-*", url));
        assert_eq!(refusal.kind, RefusalKind::Invalid, "{url}");
    }
    let refusal = world.refuse(bind("acme-*", "https://ana:secret@packages.example/simple"));
    assert!(refusal.message.contains("password") && !refusal.message.contains("secret"));
    let bound = bind("acme-*", url);
    assert_eq!(bound.feature_level(), PACKAGE_INDEXES_LEVEL);
    world.accept(bound);
    let all = BTreeMap::from([("acme-*".to_owned(), url.to_owned())]);
    assert_eq!(world.state.policy().package_indexes, all);
}

#[test]
fn shared_memory_is_asked_for_with_an_image_alone() {
    let mut world = World::new();
    let asking = |image: Option<&str>| WorkloadSpec {
        image: image.map(str::to_owned),
        launch: LaunchOptions {
            shm_size_mib: Some(8192),
            ..LaunchOptions::default()
        },
        precedes_nodes: true,
        ..spec()
    };
    let refusal = world.refuse(submit(asking(None)));
    assert_eq!(refusal.kind, RefusalKind::Invalid);
    assert!(refusal.message.contains("/dev/shm"), "{}", refusal.message);
    world.accept(submit(asking(Some(IMAGE))));
}

#[test]
fn an_image_for_all_is_one_that_a_run_could_name_and_waits_for_every_coordinator() {
    let mut world = World::new();
    let policy = world.state.policy().clone();
    let set = |image: &str| {
        Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(with_default(&policy, image)),
        })
    };
    for wrong in ["", "--privileged", "a b"] {
        assert_eq!(world.refuse(set(wrong)).kind, RefusalKind::Invalid);
    }
    assert_eq!(set(IMAGE).feature_level(), DEFAULT_IMAGE_LEVEL);
    world.accept(set(IMAGE));
}
