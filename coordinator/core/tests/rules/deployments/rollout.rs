//! Release phase transitions and deployment guardrails.

use coordinator_admission::RejectionKind;
use coordinator_admission::releases::{
    DeployRequest, EXAMPLE_REASON, Goal, Score, ServingOverrides, Threshold,
};
use coordinator_core::access::Token;
use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::deployments::{Release, ReleasePhase};
use coordinator_core::runs::EndKind;
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::{
    ModelName, PROVISIONING_LEVEL, Policy, RankPhase, Role, RunId, TenantName, UserName,
};
use std::collections::BTreeMap;

pub const REASON: &str = "customers wait for this one, and the old one is wrong";

pub fn model(name: &str) -> ModelName {
    ModelName::new(name).unwrap()
}

pub fn request(version: u64) -> DeployRequest {
    DeployRequest {
        model: model("churn"),
        version,
        framework: "sklearn".to_owned(),
        files_sha256: "a".repeat(64),
        source_sha256: None,
        score: Some(Score {
            metric: "accuracy".to_owned(),
            value: 0.9,
            flaw: None,
        }),
        goal: Goal::Production,
        pool: None,
        tags: BTreeMap::from([("team".to_owned(), "nlp".to_owned())]),
        is_stateful: false,
        bypass_pipeline: false,
        awaits_measure: false,
        service: None,
        timeout_ms: None,
        cors_origins: Vec::new(),
        unhealthy_timeout_ms: None,
        max_body_bytes: None,
        spender: None,
        access: None,
        overrides: ServingOverrides::default(),
        reason: None,
    }
}

pub fn deploy(request: DeployRequest) -> Command {
    Command::Deploy(commands::Deploy {
        token: None,
        request: Box::new(request),
        tenant: TenantName::default_tenant(),
        user: UserName::new("ana").unwrap(),
        role: Role::Member,
    })
}

pub fn release(world: &World, version: u64) -> &Release {
    &world.state.deployments()[&model("churn")].releases[&version]
}

pub(crate) fn phase(world: &World, version: u64) -> ReleasePhase {
    release(world, version).phase
}

pub fn weights(world: &World) -> Vec<(u64, u32)> {
    let deployments = world.state.deployments().values();
    deployments
        .flat_map(|one| {
            one.releases
                .keys()
                .map(|version| (*version, one.weight_percent(*version)))
        })
        .filter(|(_, weight)| *weight > 0)
        .collect()
}

/// Places all queued replicas and reports them ready.
pub fn start_replicas(world: &mut World) {
    for run in world.plan_and_place() {
        let (node, mut report) = world.build_report(run, 0, RankPhase::Running);
        report.endpoint = Some(format!("unix:/{run}"));
        world.send(node, report);
    }
}

/// Ends the version's validation run with the given exit code.
pub fn validate(world: &mut World, version: u64, code: i32) {
    let run = release(world, version).validation.expect("validation run");
    world.plan_and_place();
    world.report(run, 0, RankPhase::Running);
    world.end(run, 0, EndKind::Exited { code });
}

pub(crate) fn finish_stopping(world: &mut World) {
    let stopping: Vec<RunId> = world.state.stopping_runs().map(|run| run.id).collect();
    for run in stopping {
        world.end(run, 0, EndKind::Stopped);
    }
}

pub(crate) fn world() -> World {
    World::with_nodes(&[("node-1", ""), ("node-2", "")])
}

/// Deploys and validates a version, then starts its replicas.
pub(super) fn roll_out(world: &mut World, version: u64) {
    world.accept(deploy(request(version)));
    validate(world, version, 0);
    start_replicas(world);
}

pub fn canary_verdict(version: u64, canary_percent: u32, is_good: bool) -> Command {
    Command::JudgeCanary(commands::JudgeCanary {
        model: model("churn"),
        version,
        canary_percent,
        is_good,
        seen: "it was slow".to_owned(),
    })
}

#[test]
fn first_version_is_validated_staged_then_gets_all_traffic() {
    let mut world = world();
    world.accept(deploy(request(1)));
    assert_eq!(phase(&world, 1), ReleasePhase::Validating);
    assert!(
        release(&world, 1).runs.is_empty(),
        "no replica should start before validation"
    );
    validate(&mut world, 1, 0);
    assert_eq!(phase(&world, 1), ReleasePhase::Starting);
    assert_eq!(release(&world, 1).runs.len(), 2);
    start_replicas(&mut world);
    assert_eq!(phase(&world, 1), ReleasePhase::Serving);
    assert_eq!(weights(&world), [(1, 100)]);
    let steps: Vec<ReleasePhase> = release(&world, 1)
        .steps
        .iter()
        .map(|step| step.phase)
        .collect();
    assert_eq!(
        steps,
        [
            ReleasePhase::Validating,
            ReleasePhase::Starting,
            ReleasePhase::Staged,
            ReleasePhase::Serving
        ]
    );
    let entries = world
        .audit()
        .into_iter()
        .filter(|entry| entry.action == "release.step");
    assert_eq!(
        entries.count(),
        3,
        "each automatic phase change should be audited"
    );
}

#[test]
fn release_stays_staged_until_promoted() {
    let mut world = world();
    world.accept(deploy(DeployRequest {
        goal: Goal::Staging,
        ..request(1)
    }));
    validate(&mut world, 1, 0);
    start_replicas(&mut world);
    assert_eq!(
        (phase(&world, 1), weights(&world)),
        (ReleasePhase::Staged, vec![])
    );
    let replicas = release(&world, 1).runs.clone();
    world.accept(deploy(request(1)));
    assert_eq!(phase(&world, 1), ReleasePhase::Serving);
    assert_eq!(release(&world, 1).runs, replicas, "replicas are reused");
}

#[test]
fn canary_shifts_traffic_gradually_and_retires_old_version() {
    let mut world = world();
    roll_out(&mut world, 1);
    roll_out(&mut world, 2);
    assert_eq!(phase(&world, 2), ReleasePhase::Promoting);
    assert_eq!(weights(&world), [(1, 90), (2, 10)]);
    world.accept(canary_verdict(2, 50, true));
    assert_eq!(
        weights(&world),
        [(1, 90), (2, 10)],
        "a verdict for a different canary percentage should be ignored"
    );
    world.accept(canary_verdict(2, 10, true));
    assert_eq!(weights(&world), [(1, 50), (2, 50)]);
    world.accept(canary_verdict(2, 50, true));
    assert_eq!(weights(&world), [(2, 100)]);
    assert_eq!(phase(&world, 1), ReleasePhase::Retiring);
    finish_stopping(&mut world);
    assert_eq!(phase(&world, 1), ReleasePhase::Retired);
    assert_eq!(world.state.deployments()[&model("churn")].previous, Some(1));
}

#[test]
fn failed_canary_returns_traffic_to_old_version() {
    let mut world = world();
    roll_out(&mut world, 1);
    roll_out(&mut world, 2);
    world.accept(canary_verdict(2, 10, false));
    assert_eq!(phase(&world, 2), ReleasePhase::Failed);
    let failure = release(&world, 2).failure.clone().unwrap();
    assert_eq!(failure, "with 10 % of the requests it was slow");
    assert_eq!(
        (phase(&world, 1), weights(&world)),
        (ReleasePhase::Serving, vec![(1, 100)])
    );
    finish_stopping(&mut world);
    assert!(release(&world, 2).runs.is_empty());
}

#[test]
fn paused_release_keeps_its_traffic_share() {
    let mut world = world();
    roll_out(&mut world, 1);
    roll_out(&mut world, 2);
    let pause = |is_paused| {
        Command::Pause(commands::Pause {
            model: model("churn"),
            version: 2,
            is_paused,
        })
    };
    world.accept(pause(true));
    world.accept(canary_verdict(2, 10, true));
    assert_eq!(weights(&world), [(1, 90), (2, 10)]);
    world.accept(pause(false));
    world.accept(canary_verdict(2, 10, true));
    assert_eq!(weights(&world), [(1, 50), (2, 50)]);
}

#[test]
fn rollback_switches_traffic_once_previous_version_is_ready() {
    let mut world = world();
    let roll_back = || {
        Command::RollBack(commands::RollBack {
            model: model("churn"),
            reason: REASON.to_owned(),
        })
    };
    roll_out(&mut world, 1);
    assert_eq!(world.reject(roll_back()).kind, RejectionKind::Conflict);
    roll_out(&mut world, 2);
    world.accept(canary_verdict(2, 10, true));
    world.accept(canary_verdict(2, 50, true));
    finish_stopping(&mut world);
    world.accept(roll_back());
    assert_eq!(weights(&world), [(2, 100)], "v1 is not ready yet");
    start_replicas(&mut world);
    assert_eq!(weights(&world), [(1, 100)]);
    assert_eq!(phase(&world, 2), ReleasePhase::Retiring);
}

#[test]
fn model_that_fails_validation_is_never_served() {
    let mut world = world();
    world.accept(deploy(request(1)));
    validate(&mut world, 1, 1);
    assert_eq!(phase(&world, 1), ReleasePhase::Failed);
    assert!(release(&world, 1).runs.is_empty());
    let failure = release(&world, 1).failure.clone().unwrap();
    assert!(
        failure.contains("exited with 1") && failure.contains("platform logs run-1"),
        "{failure}"
    );
    world.accept(deploy(request(1)));
    assert_eq!(
        phase(&world, 1),
        ReleasePhase::Validating,
        "a failed version can be redeployed"
    );
}

#[test]
fn crashed_replica_is_replaced_but_repeated_crashes_fail_the_release() {
    let mut world = world();
    roll_out(&mut world, 1);
    let dead = *release(&world, 1).runs.first().unwrap();
    world.end(dead, 0, EndKind::Signaled { signal: 11 });
    assert_eq!(release(&world, 1).runs.len(), 2);
    assert!(!release(&world, 1).runs.contains(&dead));
    assert_eq!(weights(&world), [(1, 100)], "one replica is still ready");
    start_replicas(&mut world);

    world.accept(deploy(request(2)));
    validate(&mut world, 2, 0);
    for _ in 0..3 {
        assert_eq!(phase(&world, 2), ReleasePhase::Starting);
        let run = *release(&world, 2).runs.last().unwrap();
        world.skip_backoff(run);
        world.plan_and_place();
        world.report(run, 0, RankPhase::Running);
        world.end(run, 0, EndKind::Exited { code: 3 });
    }
    assert_eq!(phase(&world, 2), ReleasePhase::Failed);
    assert!(
        release(&world, 2)
            .failure
            .as_ref()
            .unwrap()
            .contains("exited with 3")
    );
    assert_eq!(weights(&world), [(1, 100)]);
}

#[test]
fn draining_node_stops_its_replicas_only_after_replacements_are_ready() {
    let mut world = world();
    roll_out(&mut world, 1);
    let runs_on = |world: &World, node: &str| -> Vec<RunId> {
        let runs = release(world, 1).runs.iter().copied();
        runs.filter(|run| {
            let attempt = world.run(*run).last_attempt();
            attempt.is_some_and(|attempt| attempt.members[0].node.as_str() == node)
        })
        .collect()
    };
    let node = world
        .attempt(*release(&world, 1).runs.first().unwrap())
        .members[0]
        .node
        .clone();
    let leaving = runs_on(&world, node.as_str());
    world.accept(Command::Drain(commands::Drain {
        node: node.clone(),
        reason: "a fan".to_owned(),
        grace_ms: 600_000,
    }));
    assert_eq!(release(&world, 1).runs.len(), 2 + leaving.len());
    assert_eq!(
        world.state.stopping_runs().count(),
        0,
        "replicas should keep serving until their replacements are ready"
    );
    start_replicas(&mut world);
    assert_eq!(world.state.stopping_runs().count(), leaving.len());
    finish_stopping(&mut world);
    assert_eq!(runs_on(&world, node.as_str()), []);
    assert_eq!(
        (release(&world, 1).runs.len(), weights(&world)),
        (2, vec![(1, 100)])
    );
}

#[test]
fn scaling_respects_policy_limits() {
    let mut world = world();
    roll_out(&mut world, 1);
    let scale = |replicas, reason: Option<&str>| {
        Command::Scale(commands::Scale {
            model: model("churn"),
            version: 1,
            replicas,
            reason: reason.map(str::to_owned),
        })
    };
    assert!(
        world
            .reject(scale(21, Some(REASON)))
            .message
            .contains("the maximum is 20")
    );
    assert!(
        world
            .reject(scale(4, None))
            .message
            .contains("a reason is required")
    );
    assert!(
        world
            .reject(scale(1, Some(REASON)))
            .message
            .contains("second person")
    );
    world.accept(scale(4, Some(REASON)));
    start_replicas(&mut world);
    assert_eq!(release(&world, 1).runs.len(), 4);
    world.accept(scale(2, None));
    finish_stopping(&mut world);
    assert_eq!(release(&world, 1).runs.len(), 2);
}

#[test]
fn autoscaling_stays_between_requested_and_max_replicas() {
    let mut world = world();
    roll_out(&mut world, 1);
    let autoscale = |version, replicas| {
        Command::Autoscale(commands::Autoscale {
            model: model("churn"),
            version,
            replicas,
        })
    };
    for (input, expected) in [(5, 5), (99, 20), (0, 2), (1, 2)] {
        world.accept(autoscale(1, input));
        assert_eq!(release(&world, 1).replicas, expected, "{input}");
        finish_stopping(&mut world);
    }
    world.accept(deploy(DeployRequest {
        goal: Goal::Staging,
        ..request(2)
    }));
    validate(&mut world, 2, 0);
    start_replicas(&mut world);
    world.accept(autoscale(2, 0));
    finish_stopping(&mut world);
    assert_eq!(release(&world, 2).runs.len(), 0, "staging scales to zero");
    world.accept(deploy(request(2)));
    start_replicas(&mut world);
    assert_eq!(phase(&world, 2), ReleasePhase::Promoting);
    assert_eq!(release(&world, 2).runs.len(), 2);
}

#[test]
fn drift_is_recorded_once_and_audited() {
    let mut world = world();
    roll_out(&mut world, 1);
    let drift = |columns: &[&str]| {
        Command::NoteDrift(commands::NoteDrift {
            model: model("churn"),
            version: 1,
            columns: columns.iter().map(|&column| column.to_owned()).collect(),
        })
    };
    assert_ne!(world.accept(drift(&["income"])), []);
    assert_eq!(world.accept(drift(&["income"])), [], "duplicate report");
    assert!(release(&world, 1).drifted.contains("income"));
    assert_ne!(world.accept(drift(&[])), []);
    assert!(release(&world, 1).drifted.is_empty());
    let audit = world.audit();
    let entries = audit.iter().filter(|one| one.action == "deployment.drift");
    let entries: Vec<&str> = entries.map(|one| one.detail.as_str()).collect();
    assert!(
        entries
            .first()
            .is_some_and(|detail| detail.contains("income")),
        "{entries:?}"
    );
}

#[test]
fn only_staged_releases_receive_shadow_traffic() {
    let mut world = world();
    roll_out(&mut world, 1);
    let shadow = |version, percent| {
        Command::Shadow(commands::Shadow {
            model: model("churn"),
            version,
            percent,
        })
    };
    let rejection = world.reject(shadow(1, 100));
    assert!(rejection.message.contains("it is serving"), "{rejection:?}");
    world.accept(deploy(DeployRequest {
        goal: Goal::Staging,
        ..request(2)
    }));
    validate(&mut world, 2, 0);
    start_replicas(&mut world);
    assert_eq!(world.reject(shadow(2, 101)).kind, RejectionKind::Invalid);
    world.accept(shadow(2, 20));
    assert_eq!(release(&world, 2).shadow_percent, 20);
    world.accept(deploy(request(2)));
    assert_eq!(release(&world, 2).shadow_percent, 0, "reset by promotion");
}

#[test]
fn deployment_that_violates_policy_is_rejected_with_explanation() {
    let mut world = world();
    let overrides = |change: fn(&mut ServingOverrides)| {
        let mut input = request(1);
        change(&mut input.overrides);
        input
    };
    let with_reason = |input: DeployRequest, reason: &str| DeployRequest {
        reason: Some(reason.to_owned()),
        ..input
    };
    let many = |input: &mut ServingOverrides| input.replicas = Some(21);
    let more = |input: &mut ServingOverrides| input.replicas = Some(3);
    let cases = [
        (
            "above the hard cap despite a reason",
            with_reason(overrides(many), REASON),
            "the maximum is 20",
        ),
        (
            "beyond a default without a reason",
            overrides(more),
            "a reason is required",
        ),
        (
            "one-word reason",
            with_reason(overrides(more), "needed"),
            "is not a valid reason",
        ),
        (
            "reason copied from the example",
            with_reason(overrides(more), EXAMPLE_REASON),
            "copied from the example",
        ),
        (
            "no replica",
            overrides(|input| input.replicas = Some(0)),
            "invalid replica count: 0",
        ),
        (
            "a laxer threshold",
            overrides(|input| {
                input.threshold = Some(Threshold {
                    metric: "accuracy".to_owned(),
                    at_least: true,
                    bound: 0.1,
                });
            }),
            "a reason is required",
        ),
        (
            "accuracy below the threshold",
            DeployRequest {
                score: Some(Score {
                    metric: "accuracy".to_owned(),
                    value: 0.6,
                    flaw: None,
                }),
                ..request(1)
            },
            "has accuracy 0.6, and needs accuracy>=0.75",
        ),
        (
            "a high accuracy that is misleading",
            DeployRequest {
                score: Some(Score {
                    metric: "test_accuracy".to_owned(),
                    value: 0.98,
                    flaw: Some("misses every row of a class".to_owned()),
                }),
                ..request(1)
            },
            "v1 misses every row of a class",
        ),
        (
            "no score",
            DeployRequest {
                score: None,
                ..request(1)
            },
            "logged no accuracy",
        ),
        (
            "NaN score",
            DeployRequest {
                score: Some(Score {
                    metric: "accuracy".to_owned(),
                    value: f64::NAN,
                    flaw: None,
                }),
                ..request(1)
            },
            "needs accuracy",
        ),
        (
            "required cost tags",
            DeployRequest {
                tags: BTreeMap::new(),
                ..request(1)
            },
            "required cost tag missing: team",
        ),
    ];
    for (case, input, fragment) in cases {
        let rejection = world.reject(deploy(input));
        assert!(
            rejection.message.contains(fragment),
            "{case}: {rejection:?}"
        );
    }
    // The model's GPU memory cap also applies to its deployment runs.
    let mut gpus = World::with_nodes(&[("node-1", "8xA100-80G")]);
    gpus.set_policy(|policy| {
        policy.gpu_memory_caps_mib.insert("churn".to_owned(), 1_000);
    });
    gpus.accept(deploy(DeployRequest {
        framework: "pytorch".to_owned(),
        ..request(1)
    }));
    let run = release(&gpus, 1).validation.unwrap();
    gpus.plan_and_place();
    assert_eq!(gpus.attempt(run).members[0].gpu_memory_mib(), 1_000);
}

#[test]
fn rejects_policy_override_that_repeats_an_earlier_reason() {
    let mut world = world();
    let mut input = request(1);
    input.overrides.replicas = Some(3);
    input.reason = Some(REASON.to_owned());
    world.accept(deploy(input.clone()));
    input.version = 2;
    let rejection = world.reject(deploy(input));
    assert!(
        rejection.message.contains("the same reason"),
        "{rejection:?}"
    );
}

/// Creates a tenant-admin token for `user`, issued by `creator`.
pub fn token(world: &mut World, id: &str, user: &str, creator: &str) {
    world.accept(Command::CreateToken(commands::CreateToken {
        hash: id.to_owned(),
        token: Token {
            id: id.to_owned(),
            user: UserName::new(user).unwrap(),
            tenant: TenantName::default_tenant(),
            role: Role::TenantAdmin,
            created_us: 0,
            expires_us: None,
            revoked: false,
            created_by: Some(format!("user:{creator}")),
            grantor: None,
        },
    }));
}

#[test]
fn rejects_duplicate_or_cross_tenant_deployment() {
    let mut world = world();
    world.tenant("vision");
    roll_out(&mut world, 1);
    assert!(
        world
            .reject(deploy(request(1)))
            .message
            .contains("already deployed")
    );
    let foreign = Command::Deploy(commands::Deploy {
        token: None,
        request: Box::new(request(2)),
        tenant: tenant_name("vision"),
        user: UserName::new("eve").unwrap(),
        role: Role::TenantAdmin,
    });
    assert!(
        world
            .reject(foreign)
            .message
            .contains("served by tenant default")
    );
}

#[test]
fn deploy_is_idempotent_with_same_key() {
    let mut world = world();
    let entry = Entry {
        stamp_us: world.now_us,
        actor: "user:ana".to_owned(),
        idempotency_key: Some("k".to_owned()),
        command: deploy(request(1)),
    };
    let first = world.apply_entry(entry.clone());
    assert!(matches!(first[0], Event::DeploymentChanged { .. }));
    assert_eq!(world.apply_entry(entry), first);
    assert_eq!(world.state.runs().len(), 1);
}

fn image(framework: &str, name: &str) -> impl FnOnce(&mut Policy) {
    let (framework, name) = (framework.to_owned(), name.to_owned());
    move |policy| drop(policy.serving.images.insert(framework, name))
}

#[test]
fn model_is_validated_and_served_in_image_configured_for_its_framework() {
    let mut world = world();
    world.set_policy(image("default", "python:3.13"));
    let rejection = world.reject(deploy(request(1)));
    assert!(
        rejection.message.contains("docker"),
        "no node runs containers: {rejection:?}"
    );

    let mut world = World::new();
    for name in ["node-1", "node-2"] {
        let mut description = describe(name, "default", "");
        description.runtimes.insert("docker".to_owned());
        world.join(description);
    }
    world.set_policy(image("default", "python:3.13"));
    world.set_policy(image("sklearn", "python:3.12"));
    let images = |world: &World| -> Vec<Option<String>> {
        let runs = world.state.runs().values();
        runs.map(|run| run.spec.image.clone()).collect()
    };
    let staged = DeployRequest {
        goal: Goal::Staging,
        ..request(1)
    };
    world.accept(deploy(staged));
    validate(&mut world, 1, 0);
    start_replicas(&mut world);
    let expected = Some("python:3.12".to_owned());
    assert_eq!(images(&world), vec![expected.clone(); 3]);

    // Promotion keeps the validated image, even if the policy has changed since.
    world.set_policy(image("sklearn", "python:3.14"));
    world.accept(deploy(request(1)));
    assert_eq!(release(&world, 1).spec.image, expected);
    world.accept(deploy(DeployRequest {
        framework: "xgboost".to_owned(),
        ..request(2)
    }));
    assert_eq!(
        release(&world, 2).spec.image.as_deref(),
        Some("python:3.13")
    );
}

#[test]
fn rejects_invalid_framework_image_settings() {
    for (framework, name, fragment) in [
        ("skleran", "python:3.12", "sklearn"),
        ("sklearn", "", "@sha256"),
        ("sklearn", "python 3", "@sha256"),
    ] {
        let mut world = world();
        let mut policy = world.state.policy().clone();
        image(framework, name)(&mut policy);
        let rejection = world.reject(Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }));
        assert_eq!(rejection.kind, RejectionKind::Invalid);
        assert!(
            rejection.allowed.unwrap().contains(fragment),
            "{framework}={name}"
        );
    }
}

#[test]
fn stopping_release_cancels_its_validation_only_in_upgraded_cluster() {
    for level in [PROVISIONING_LEVEL - 1, PROVISIONING_LEVEL] {
        for is_placed in [false, true] {
            let mut world = world();
            world.accept(Command::AdoptRules(commands::AdoptRules { level }));
            world.accept(deploy(request(1)));
            let run = release(&world, 1).validation.unwrap();
            if is_placed {
                world.plan_and_place();
            }
            world.accept(Command::StopServing(commands::StopServing {
                model: model("churn"),
                version: Some(1),
                reason: None,
            }));
            finish_stopping(&mut world);
            assert_eq!(phase(&world, 1), ReleasePhase::Retired);
            let is_ended = world.state.runs()[&run].is_ended();
            assert_eq!(is_ended, level == PROVISIONING_LEVEL);
        }
    }
}
