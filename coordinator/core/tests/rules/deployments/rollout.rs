//! Deployments: how a release goes on by what its runs do, and which guardrails it cannot pass.

use coordinator_admission::RefusalKind;
use coordinator_admission::releases::{
    DeployRequest, GOOD_REASON, Goal, Score, ServingOverrides, Threshold,
};
use coordinator_core::access::Token;
use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::deployments::{Release, ReleasePhase};
use coordinator_core::runs::EndKind;
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::{MemberPhase, ModelName, Policy, Role, RunId, TenantName, UserName};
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
        overrides: ServingOverrides::default(),
        reason: None,
    }
}

pub fn deploy(request: DeployRequest) -> Command {
    Command::Deploy(commands::Deploy {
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
    let known = world.state.deployments().values();
    known
        .flat_map(|one| {
            one.releases
                .keys()
                .map(|version| (*version, one.weight_percent(*version)))
        })
        .filter(|(_, weight)| *weight > 0)
        .collect()
}

/// Lets every replica that waits start and become ready.
pub fn start_replicas(world: &mut World) {
    for run in world.plan_and_place() {
        let (node, mut report) = world.report_of(run, 0, MemberPhase::Running);
        report.endpoint = Some(format!("unix:/{run}"));
        world.send(node, report);
    }
}

/// The run that tries a version ends like this.
pub fn validate(world: &mut World, version: u64, code: i32) {
    let run = release(world, version).validation.expect("it is tried");
    world.plan_and_place();
    world.report(run, 0, MemberPhase::Running);
    world.end(run, 0, EndKind::Exited { code });
}

/// Replicas that were told to stop have stopped.
pub(crate) fn let_go(world: &mut World) {
    let stopping: Vec<RunId> = world.state.stopping_runs().map(|run| run.id).collect();
    for run in stopping {
        world.end(run, 0, EndKind::Stopped);
    }
}

pub(crate) fn world() -> World {
    World::with_nodes(&[("node-1", ""), ("node-2", "")])
}

/// A version in production with both of its replicas.
fn in_production(world: &mut World, version: u64) {
    world.accept(deploy(request(version)));
    validate(world, version, 0);
    start_replicas(world);
}

fn judge(version: u64, canary_percent: u32, is_good: bool) -> Command {
    Command::JudgeCanary(commands::JudgeCanary {
        model: model("churn"),
        version,
        canary_percent,
        is_good,
        seen: "it was slow".to_owned(),
    })
}

#[test]
fn a_first_version_is_tried_staged_and_then_has_all_requests() {
    let mut world = world();
    world.accept(deploy(request(1)));
    assert_eq!(phase(&world, 1), ReleasePhase::Validating);
    assert!(
        release(&world, 1).runs.is_empty(),
        "nobody is served by what was not tried"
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
    let told = world
        .audit()
        .into_iter()
        .filter(|entry| entry.action == "release.step");
    assert_eq!(
        told.count(),
        3,
        "the audit tells of each step that nobody asked for"
    );
}

#[test]
fn staging_is_where_a_release_stays_until_somebody_asks_for_production() {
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
    assert_eq!(release(&world, 1).runs, replicas, "the same replicas go on");
}

#[test]
fn a_second_version_gets_its_requests_step_by_step_and_the_first_leaves_at_the_end() {
    let mut world = world();
    in_production(&mut world, 1);
    in_production(&mut world, 2);
    assert_eq!(phase(&world, 2), ReleasePhase::Promoting);
    assert_eq!(weights(&world), [(1, 90), (2, 10)]);
    world.accept(judge(2, 50, true));
    assert_eq!(
        weights(&world),
        [(1, 90), (2, 10)],
        "a word on another part is stale"
    );
    world.accept(judge(2, 10, true));
    assert_eq!(weights(&world), [(1, 50), (2, 50)]);
    world.accept(judge(2, 50, true));
    assert_eq!(weights(&world), [(2, 100)]);
    assert_eq!(phase(&world, 1), ReleasePhase::Retiring);
    let_go(&mut world);
    assert_eq!(phase(&world, 1), ReleasePhase::Retired);
    assert_eq!(world.state.deployments()[&model("churn")].previous, Some(1));
}

#[test]
fn a_version_that_does_worse_is_given_up_and_the_old_one_has_all_requests_again() {
    let mut world = world();
    in_production(&mut world, 1);
    in_production(&mut world, 2);
    world.accept(judge(2, 10, false));
    assert_eq!(phase(&world, 2), ReleasePhase::Failed);
    let failure = release(&world, 2).failure.clone().unwrap();
    assert_eq!(failure, "with 10 % of the requests it was slow");
    assert_eq!(
        (phase(&world, 1), weights(&world)),
        (ReleasePhase::Serving, vec![(1, 100)])
    );
    let_go(&mut world);
    assert!(release(&world, 2).runs.is_empty());
}

#[test]
fn a_paused_release_stays_with_what_it_has() {
    let mut world = world();
    in_production(&mut world, 1);
    in_production(&mut world, 2);
    let pause = |is_paused| {
        Command::Pause(commands::Pause {
            model: model("churn"),
            version: 2,
            is_paused,
        })
    };
    world.accept(pause(true));
    world.accept(judge(2, 10, true));
    assert_eq!(weights(&world), [(1, 90), (2, 10)]);
    world.accept(pause(false));
    world.accept(judge(2, 10, true));
    assert_eq!(weights(&world), [(1, 50), (2, 50)]);
}

#[test]
fn a_rollback_brings_the_version_before_back_at_once_when_it_is_ready() {
    let mut world = world();
    let roll_back = || {
        Command::RollBack(commands::RollBack {
            model: model("churn"),
            reason: REASON.to_owned(),
        })
    };
    in_production(&mut world, 1);
    assert_eq!(world.refuse(roll_back()).kind, RefusalKind::Conflict);
    in_production(&mut world, 2);
    world.accept(judge(2, 10, true));
    world.accept(judge(2, 50, true));
    let_go(&mut world);
    world.accept(roll_back());
    assert_eq!(weights(&world), [(2, 100)], "until the old one is there");
    start_replicas(&mut world);
    assert_eq!(weights(&world), [(1, 100)]);
    assert_eq!(phase(&world, 2), ReleasePhase::Retiring);
}

#[test]
fn a_model_that_fails_its_validation_is_never_served() {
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
        "it may be tried again"
    );
}

#[test]
fn a_replica_that_dies_is_replaced_and_a_model_that_never_becomes_ready_is_given_up() {
    let mut world = world();
    in_production(&mut world, 1);
    let dead = *release(&world, 1).runs.first().unwrap();
    world.end(dead, 0, EndKind::Signaled { signal: 11 });
    assert_eq!(release(&world, 1).runs.len(), 2);
    assert!(!release(&world, 1).runs.contains(&dead));
    assert_eq!(weights(&world), [(1, 100)], "the other one serves on");
    start_replicas(&mut world);

    world.accept(deploy(request(2)));
    validate(&mut world, 2, 0);
    for _ in 0..3 {
        assert_eq!(phase(&world, 2), ReleasePhase::Starting);
        let run = *release(&world, 2).runs.last().unwrap();
        world.wait_out(run);
        world.plan_and_place();
        world.report(run, 0, MemberPhase::Running);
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
fn replicas_leave_a_drained_node_only_when_others_serve() {
    let mut world = world();
    in_production(&mut world, 1);
    let on = |world: &World, node: &str| -> Vec<RunId> {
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
    let leaving = on(&world, node.as_str());
    world.accept(Command::Drain(commands::Drain {
        node: node.clone(),
        reason: "a fan".to_owned(),
        grace_ms: 600_000,
    }));
    assert_eq!(release(&world, 1).runs.len(), 2 + leaving.len());
    assert_eq!(
        world.state.stopping_runs().count(),
        0,
        "they serve until others do"
    );
    start_replicas(&mut world);
    assert_eq!(world.state.stopping_runs().count(), leaving.len());
    let_go(&mut world);
    assert_eq!(on(&world, node.as_str()), []);
    assert_eq!(
        (release(&world, 1).runs.len(), weights(&world)),
        (2, vec![(1, 100)])
    );
}

#[test]
fn a_release_is_scaled_within_what_the_policy_allows() {
    let mut world = world();
    in_production(&mut world, 1);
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
            .refuse(scale(21, Some(REASON)))
            .message
            .contains("no release may have more than 20")
    );
    assert!(
        world
            .refuse(scale(4, None))
            .message
            .contains("wants a reason")
    );
    assert!(
        world
            .refuse(scale(1, Some(REASON)))
            .message
            .contains("second person")
    );
    world.accept(scale(4, Some(REASON)));
    start_replicas(&mut world);
    assert_eq!(release(&world, 1).runs.len(), 4);
    world.accept(scale(2, None));
    let_go(&mut world);
    assert_eq!(release(&world, 1).runs.len(), 2);
}

#[test]
fn a_release_grows_with_its_requests_and_never_below_what_was_asked_for() {
    let mut world = world();
    in_production(&mut world, 1);
    let autoscale = |version, replicas| {
        Command::Autoscale(commands::Autoscale {
            model: model("churn"),
            version,
            replicas,
        })
    };
    for (asked, there) in [(5, 5), (99, 20), (0, 2), (1, 2)] {
        world.accept(autoscale(1, asked));
        assert_eq!(release(&world, 1).replicas, there, "{asked}");
        let_go(&mut world);
    }
    world.accept(deploy(DeployRequest {
        goal: Goal::Staging,
        ..request(2)
    }));
    validate(&mut world, 2, 0);
    start_replicas(&mut world);
    world.accept(autoscale(2, 0));
    let_go(&mut world);
    assert_eq!(release(&world, 2).runs.len(), 0, "a staged one may sleep");
    world.accept(deploy(request(2)));
    start_replicas(&mut world);
    assert_eq!(phase(&world, 2), ReleasePhase::Promoting);
    assert_eq!(release(&world, 2).runs.len(), 2);
}

#[test]
fn what_a_model_is_asked_moves_away_from_its_training_once_and_the_audit_says_when() {
    let mut world = world();
    in_production(&mut world, 1);
    let moved = |columns: &[&str]| {
        Command::NoteDrift(commands::NoteDrift {
            model: model("churn"),
            version: 1,
            columns: columns.iter().map(|&column| column.to_owned()).collect(),
        })
    };
    assert_ne!(world.accept(moved(&["income"])), []);
    assert_eq!(world.accept(moved(&["income"])), [], "that is known");
    assert!(release(&world, 1).drifted.contains("income"));
    assert_ne!(world.accept(moved(&[])), []);
    assert!(release(&world, 1).drifted.is_empty());
    let audit = world.audit();
    let told = audit.iter().filter(|one| one.action == "deployment.drift");
    let told: Vec<&str> = told.map(|one| one.detail.as_str()).collect();
    assert!(
        told.first().is_some_and(|detail| detail.contains("income")),
        "{told:?}"
    );
}

#[test]
fn only_what_stays_in_staging_sees_copies_of_requests() {
    let mut world = world();
    in_production(&mut world, 1);
    let shadow = |version, percent| {
        Command::Shadow(commands::Shadow {
            model: model("churn"),
            version,
            percent,
        })
    };
    let refusal = world.refuse(shadow(1, 100));
    assert!(refusal.message.contains("it is serving"), "{refusal:?}");
    world.accept(deploy(DeployRequest {
        goal: Goal::Staging,
        ..request(2)
    }));
    validate(&mut world, 2, 0);
    start_replicas(&mut world);
    assert_eq!(world.refuse(shadow(2, 101)).kind, RefusalKind::Invalid);
    world.accept(shadow(2, 20));
    assert_eq!(release(&world, 2).shadow_percent, 20);
    world.accept(deploy(request(2)));
    assert_eq!(release(&world, 2).shadow_percent, 0, "it has its own now");
}

#[test]
fn each_guardrail_refuses_with_what_is_allowed() {
    let mut world = world();
    let overrides = |change: fn(&mut ServingOverrides)| {
        let mut asked = request(1);
        change(&mut asked.overrides);
        asked
    };
    let with_reason = |asked: DeployRequest, reason: &str| DeployRequest {
        reason: Some(reason.to_owned()),
        ..asked
    };
    let many = |asked: &mut ServingOverrides| asked.replicas = Some(21);
    let more = |asked: &mut ServingOverrides| asked.replicas = Some(3);
    let cases = [
        (
            "no reason passes the hard cap",
            with_reason(overrides(many), REASON),
            "more than 20",
        ),
        (
            "beyond a default without a reason",
            overrides(more),
            "wants a reason",
        ),
        (
            "a word is no reason",
            with_reason(overrides(more), "needed"),
            "is no reason",
        ),
        (
            "the example is nobody's reason",
            with_reason(overrides(more), GOOD_REASON),
            "the example's",
        ),
        (
            "no replica",
            overrides(|asked| asked.replicas = Some(0)),
            "serve nothing",
        ),
        (
            "a laxer threshold",
            overrides(|asked| {
                asked.threshold = Some(Threshold {
                    metric: "accuracy".to_owned(),
                    at_least: true,
                    bound: 0.1,
                });
            }),
            "wants a reason",
        ),
        (
            "a model that is not good enough",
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
            "a model of which nothing is known",
            DeployRequest {
                score: None,
                ..request(1)
            },
            "logged no accuracy",
        ),
        (
            "no number is not good enough",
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
    for (story, asked, words) in cases {
        let refusal = world.refuse(deploy(asked));
        assert!(refusal.message.contains(words), "{story}: {refusal:?}");
    }
    // The cap on GPU memory binds replicas as it binds every run of the model.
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
fn the_same_reason_is_not_given_twice() {
    let mut world = world();
    let mut asked = request(1);
    asked.overrides.replicas = Some(3);
    asked.reason = Some(REASON.to_owned());
    world.accept(deploy(asked.clone()));
    asked.version = 2;
    let refusal = world.refuse(deploy(asked));
    assert!(
        refusal.message.contains("the very same reason"),
        "{refusal:?}"
    );
}

/// A token of `user`, made by `maker`.
pub fn token(world: &mut World, id: &str, user: &str, maker: &str) {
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
            created_by: Some(format!("user:{maker}")),
            grantor: None,
        },
    }));
}

#[test]
fn what_is_deployed_is_not_deployed_twice_and_not_by_another_tenant() {
    let mut world = world();
    world.tenant("vision");
    in_production(&mut world, 1);
    assert!(
        world
            .refuse(deploy(request(1)))
            .message
            .contains("deployed already")
    );
    let theirs = Command::Deploy(commands::Deploy {
        request: Box::new(request(2)),
        tenant: tenant_name("vision"),
        user: UserName::new("eve").unwrap(),
        role: Role::TenantAdmin,
    });
    assert!(
        world
            .refuse(theirs)
            .message
            .contains("served by tenant default")
    );
}

#[test]
fn a_request_that_is_repeated_with_its_key_deploys_once() {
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
fn a_framework_with_an_image_is_tried_and_served_in_containers_of_it() {
    let mut world = world();
    world.set_policy(image("default", "python:3.13"));
    let refusal = world.refuse(deploy(request(1)));
    assert!(
        refusal.message.contains("docker"),
        "no node runs containers: {refusal:?}"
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
    let theirs = Some("python:3.12".to_owned());
    assert_eq!(images(&world), vec![theirs.clone(); 3]);

    // What was tried comes into production, and not what the policy says by then.
    world.set_policy(image("sklearn", "python:3.14"));
    world.accept(deploy(request(1)));
    assert_eq!(release(&world, 1).spec.image, theirs);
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
fn an_image_is_for_a_framework_that_there_is() {
    for (framework, name, words) in [
        ("skleran", "python:3.12", "sklearn"),
        ("sklearn", "", "@sha256"),
        ("sklearn", "python 3", "@sha256"),
    ] {
        let mut world = world();
        let mut policy = world.state.policy().clone();
        image(framework, name)(&mut policy);
        let refusal = world.refuse(Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }));
        assert_eq!(refusal.kind, RefusalKind::Invalid);
        assert!(
            refusal.allowed.unwrap().contains(words),
            "{framework}={name}"
        );
    }
}
