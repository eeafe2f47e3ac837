//! Releases that run a user's command.

use super::rollout::{
    canary_verdict, deploy, finish_stopping, model, phase, release, request, start_replicas,
    validate, weights,
};
use coordinator_admission::releases::{DeployRequest, Goal, ServiceSpec, dropped_settings};
use coordinator_core::commands::{self, Command};
use coordinator_core::deployments::ReleasePhase;
use coordinator_core::prefetch::add_runtime_variants;
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use platform_spec::datasets::{DataInput, DataVersion};
use platform_spec::services::{Engine, HttpServer, LlmRouting, ServiceRouting};
use platform_spec::{DATASETS_LEVEL, RankPhase, Role, SERVICES_LEVEL, WorkloadSpec};

fn service(version: u64) -> DeployRequest {
    let mut run = WorkloadSpec {
        command: vec![format!("app-{version}")],
        ..WorkloadSpec::plain()
    };
    run.launch.http = Some(Box::new(HttpServer {
        port: Some(8000),
        health: None,
    }));
    DeployRequest {
        framework: "service".to_owned(),
        score: None,
        service: Some(Box::new(ServiceSpec {
            run,
            routing: ServiceRouting::default(),
            start_timeout_ms: None,
        })),
        ..request(version)
    }
}

fn run(request: &mut DeployRequest) -> &mut WorkloadSpec {
    &mut request.service.as_mut().unwrap().run
}

fn join(world: &mut World, name: &str, agent_level: u32) {
    let mut node = describe(name, "default", "2xA100-80G");
    node.runtimes.insert("docker".to_owned());
    add_runtime_variants(&mut node, agent_level);
    world.join(node);
}

fn world() -> World {
    let mut world = World::new();
    join(&mut world, "node-1", SERVICES_LEVEL);
    join(&mut world, "node-2", SERVICES_LEVEL);
    world
}

fn roll_out(world: &mut World, version: u64) {
    world.accept(deploy(service(version)));
    start_replicas(world);
    world.accept(canary_verdict(version, 10, true));
    world.accept(canary_verdict(version, 50, true));
    finish_stopping(world);
    assert_eq!(weights(world), [(version, 100)]);
}

fn register(tenant: &str) -> Command {
    Command::NumberModel(commands::NumberModel {
        model: model("churn"),
        tenant: tenant_name(tenant),
        run: "run-1".to_owned(),
        last_known: 0,
    })
}

#[test]
fn replicas_avoid_old_agents_and_spread_over_the_others() {
    let mut world = World::new();
    join(&mut world, "a-old", DATASETS_LEVEL);
    assert_eq!(deploy(service(1)).feature_level(), SERVICES_LEVEL);
    world.accept(deploy(service(1)));
    assert!(world.plan_and_place().is_empty());
    join(&mut world, "b", SERVICES_LEVEL);
    join(&mut world, "c", SERVICES_LEVEL);
    start_replicas(&mut world);
    let runs = release(&world, 1).runs.iter();
    let mut nodes: Vec<_> = runs
        .map(|id| world.attempt(*id).members[0].node.as_str())
        .collect();
    nodes.sort_unstable();
    assert_eq!(nodes, ["b", "c"]);
    assert_eq!(weights(&world), [(1, 100)]);
}

#[test]
fn guardrails_and_invalid_settings_reject_a_service() {
    type Change = fn(&mut DeployRequest);
    let cases: [(&str, Change); 11] = [
        ("team", |one| one.tags.clear()),
        ("a reason is required", |one| one.overrides.gpus = Some(2)),
        ("the maximum is", |one| one.overrides.replicas = Some(21)),
        ("at most 20000 MiB", |one| {
            run(one).gpu_memory_mib = Some(30_000)
        }),
        ("is reserved", |one| one.model = model("v1")),
        ("needs launch.http", |one| run(one).launch.http = None),
        ("cannot set nodes", |one| run(one).nodes = 2),
        ("MISSING", |one| {
            run(one).secrets = vec!["MISSING".to_owned()]
        }),
        ("health check path", |one| {
            run(one).launch.http.as_mut().unwrap().health = Some("/a b".to_owned())
        }),
        ("out of range", |one| one.timeout_ms = Some(u64::MAX)),
        ("out of range", |one| {
            one.service.as_mut().unwrap().start_timeout_ms = Some(0)
        }),
    ];
    let mut world = world();
    world.set_policy(|policy| policy.gpu_memory_caps_mib = [("churn".to_owned(), 20_000)].into());
    for (expected, change) in cases {
        let mut input = service(1);
        change(&mut input);
        let message = world.reject(deploy(input)).message;
        assert!(message.contains(expected), "{expected}: {message}");
    }
    let ordinary = WorkloadSpec {
        launch: run(&mut service(1)).launch.clone(),
        ..gpus(0)
    };
    assert!(
        world
            .reject(submit(ordinary))
            .message
            .contains("launch.http")
    );
}

#[test]
fn cors_origins_must_be_spelled_as_browsers_send_them() {
    let world = world();
    let is_admitted = |origin: &str| {
        let input = DeployRequest {
            cors_origins: vec![origin.to_owned()],
            ..request(1)
        };
        world
            .state
            .admit_release(&input, &tenant_name("default"), Role::Member)
            .is_ok()
    };
    for origin in [
        "*",
        "https://a.example",
        "http://localhost:3000",
        "http://[::1]",
        "http://[::1]:81",
    ] {
        assert!(is_admitted(origin), "{origin}");
    }
    for origin in [
        "",
        "null",
        "a.example",
        "https://",
        "https://a.example/",
        "https://a.example:443",
        "https://*.example",
        "http://a:",
    ] {
        assert!(!is_admitted(origin), "{origin}");
    }
}

#[test]
fn default_image_of_runs_applies_to_services() {
    let mut world = world();
    world.set_policy(|policy| policy.default_image = Some("python:3".to_owned()));
    world.accept(deploy(service(1)));
    assert_eq!(
        release(&world, 1).replica().image.as_deref(),
        Some("python:3")
    );
}

#[test]
fn approval_covers_command_code_and_image() {
    let digest = |change: fn(&mut WorkloadSpec)| {
        let (mut world, mut input) = (world(), service(1));
        input.overrides.replicas = Some(1);
        change(run(&mut input));
        world.accept(deploy(input));
        assert!(release(&world, 1).runs.is_empty());
        release(&world, 1).approval.clone().unwrap().digest
    };
    let original = digest(|_| {});
    assert_eq!(original, digest(|_| {}));
    assert_ne!(original, digest(|run| run.command.push("-x".to_owned())));
    assert_ne!(
        original,
        digest(|run| run.source_sha256 = Some("b".repeat(64)))
    );
    assert_ne!(original, digest(|run| run.image = Some("other".to_owned())));
}

#[test]
fn promotion_cannot_change_the_command_and_keeps_gateway_settings() {
    let mut world = world();
    world.accept(deploy(DeployRequest {
        goal: Goal::Staging,
        timeout_ms: Some(5_000),
        ..service(1)
    }));
    start_replicas(&mut world);
    world.reject(deploy(DeployRequest {
        version: 1,
        ..service(2)
    }));
    world.reject(deploy(request(1)));
    world.accept(deploy(service(1)));
    assert_eq!(weights(&world), [(1, 100)]);
    assert_eq!(release(&world, 1).spec.request.timeout_ms, Some(5_000));
}

#[test]
fn model_moves_to_a_service_and_back_without_reusing_a_number() {
    let mut world = world();
    world.accept(register("default"));
    world.reject(deploy(service(1)));
    world.accept(deploy(request(1)));
    validate(&mut world, 1, 0);
    start_replicas(&mut world);
    roll_out(&mut world, 2);
    world.accept(register("default"));
    assert_eq!(world.state.last_version(&model("churn")), 3);
    world.accept(Command::RollBack(commands::RollBack {
        model: model("churn"),
        reason: String::new(),
    }));
    start_replicas(&mut world);
    assert_eq!(weights(&world), [(1, 100)]);
}

#[test]
fn served_model_version_cannot_be_deleted() {
    let (mut world, mut input) = (world(), service(1));
    let version = Some(DataVersion {
        sha256: "c".repeat(64),
        size_bytes: 1,
        files: 1,
    });
    run(&mut input).launch.data.insert(
        "model".to_owned(),
        DataInput {
            source: "model:base@3".to_owned(),
            version,
        },
    );
    world.accept(deploy(input));
    assert!(world.state.check_stopped("base", 3, false).is_err());
    assert!(world.state.check_stopped("base", 2, false).is_ok());
}

#[test]
fn total_memory_cap_of_the_weights_holds_under_another_name() {
    let mut world = world();
    world
        .set_policy(|policy| policy.gpu_memory_cap_sums_mib = [("base".to_owned(), 20_000)].into());
    let serving = |source: &str| {
        let mut input = service(1);
        let weights = DataInput {
            source: source.to_owned(),
            version: Some(DataVersion {
                sha256: "c".repeat(64),
                size_bytes: 1,
                files: 1,
            }),
        };
        run(&mut input).gpu_memory_mib = Some(30_000);
        run(&mut input)
            .launch
            .data
            .insert("model".to_owned(), weights);
        deploy(input)
    };
    for source in ["model:base@3", "hf://acme/Base@main/*.gguf"] {
        let message = world.reject(serving(source)).message;
        assert!(message.contains("in sum"), "{source}: {message}");
    }
    world.accept(serving("model:other@3"));
}

#[test]
fn name_belongs_to_the_tenant_that_used_it_first() {
    let pair = [register("nlp"), deploy(service(5))];
    for first in 0..2 {
        let mut world = world();
        world.tenant("nlp");
        world.accept(pair[first].clone());
        assert!(
            world
                .reject(pair[1 - first].clone())
                .message
                .contains("tenant")
        );
    }
}

#[test]
fn new_deploy_ends_an_unfinished_rollout() {
    let mut world = world();
    roll_out(&mut world, 1);
    world.accept(deploy(service(2)));
    start_replicas(&mut world);
    assert_eq!(weights(&world), [(1, 90), (2, 10)]);
    roll_out(&mut world, 3);
    assert_eq!(phase(&world, 2), ReleasePhase::Retired);
    let startable = world.state.deployments()[&model("churn")].startable_services();
    let programs: Vec<_> = startable.map(|one| one.run.command[0].as_str()).collect();
    assert_eq!(programs, ["app-1", "app-3"]);
}

#[test]
fn start_timeout_counts_from_the_start_of_the_command() {
    let mut world = world();
    let expire = |world: &mut World, after_minutes: u64, version| {
        world.now_us += after_minutes * 60_000_000;
        world.accept(Command::ExpireStart(commands::ExpireStart {
            model: model("churn"),
            version,
        }));
        phase(world, version)
    };
    roll_out(&mut world, 1);
    world.accept(deploy(service(2)));
    let slow = world.plan_and_place()[0];
    assert_eq!(expire(&mut world, 60, 2), ReleasePhase::Starting);
    world.report(slow, 0, RankPhase::Running);
    assert_eq!(expire(&mut world, 9, 2), ReleasePhase::Starting);
    assert_eq!(expire(&mut world, 2, 2), ReleasePhase::Failed);
    finish_stopping(&mut world);
    assert_eq!(release(&world, 2).last_run, Some(slow));
    assert_eq!(
        world
            .state
            .overdue_replica(release(&world, 1), world.now_us),
        None
    );
}

#[test]
fn release_fails_if_only_one_of_its_replicas_can_start() {
    let mut world = world();
    world.accept(deploy(service(1)));
    let first = world.plan_and_place()[0];
    let (node, mut report) = world.build_report(first, 0, RankPhase::Running);
    report.endpoint = Some("unix:/first".to_owned());
    world.send(node, report);
    for _ in 0..3 {
        let other = *release(&world, 1).runs.last().unwrap();
        world.now_us += 60_000_000;
        world.accept(Command::Tick);
        world.plan_and_place();
        world.end(other, 0, EndKind::Exited { code: 1 });
    }
    assert_eq!(phase(&world, 1), ReleasePhase::Failed);
}

#[test]
fn dropped_settings_are_named_without_their_values() {
    let engine = |command: &str| {
        let mut request = service(1);
        run(&mut request).command = command.split(' ').map(str::to_owned).collect();
        request.service.as_mut().unwrap().routing.llm = Some(LlmRouting {
            engine: Engine::Vllm,
            alias: None,
        });
        request
    };
    let mut old =
        engine("launch --simulated-gpu=T4 -- --api-key=hunter2 --max_num_seqs 8 --seed -1");
    old.timeout_ms = Some(5_000);
    run(&mut old).secrets.push("hub".to_owned());
    run(&mut old)
        .environment
        .insert("KEY".to_owned(), "hunter2".to_owned());
    let new = engine("launch -- --max-num-seqs=4 --seed 1");

    assert_eq!(
        dropped_settings(&old, &new),
        [
            "--env KEY",
            "--secret hub",
            "--timeout",
            "engine argument --api-key"
        ]
    );
    assert!(dropped_settings(&new, &old).is_empty());
}

#[test]
fn body_limit_and_unhealthy_timeout_are_checked_and_survive_promotion() {
    let mut world = super::rollout::world();
    let staged = |timeout_ms, bytes| {
        deploy(DeployRequest {
            goal: Goal::Staging,
            unhealthy_timeout_ms: Some(timeout_ms),
            max_body_bytes: Some(bytes),
            ..request(1)
        })
    };
    for (timeout_ms, bytes) in [(1, 1 << 20), (u64::MAX, 1 << 20), (0, 0), (0, 1 << 30)] {
        assert!(
            world
                .reject(staged(timeout_ms, bytes))
                .message
                .contains("out of range")
        );
    }

    world.accept(staged(0, 100 << 20));
    world.accept(deploy(request(1)));
    let spec = &release(&world, 1).spec;
    assert_eq!(spec.unhealthy_timeout_ms(), None);
    assert_eq!(
        spec.replica().command.last().unwrap(),
        "--largest-body-mib=100"
    );
}
