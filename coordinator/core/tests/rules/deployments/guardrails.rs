//! Attempts to bypass each deployment guardrail through each request path.

use super::rollout::{REASON, deploy, model, release, start_replicas, token, validate, weights};
use coordinator_admission::releases::{DeployRequest, Goal, Threshold};
use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::deployments::ReleasePhase;
use coordinator_core::runs::Run;
use coordinator_fixtures::World;
use platform_spec::{RankPhase, RunId, UserName};

/// Per-device memory cap for replicas of `churn`.
const GPU_MEMORY_CAP_MIB: u64 = 20_000;

fn world() -> World {
    let mut world = World::with_nodes(&[("node-1", "16xA100-80G"), ("node-2", "16xA100-80G")]);
    world.set_policy(|policy| {
        let caps = &mut policy.gpu_memory_caps_mib;
        caps.insert("churn".to_owned(), GPU_MEMORY_CAP_MIB);
    });
    world
}

/// Builds a valid request for a GPU framework.
fn request(version: u64) -> DeployRequest {
    DeployRequest {
        framework: "pytorch".to_owned(),
        ..super::rollout::request(version)
    }
}

/// Asserts that no run or release violates a guardrail.
fn assert_guardrails(world: &World, case: &str) {
    let policy = &world.state.policy().serving;
    let served = |run: &&Run| run.spec.model.as_deref() == Some("churn");
    for run in world.state.runs().values().filter(served) {
        let ranks = run.attempts.iter().flat_map(|attempt| &attempt.members);
        for grant in ranks.flat_map(|rank| &rank.devices) {
            assert!(grant.memory_mib <= GPU_MEMORY_CAP_MIB, "{case}: {grant:?}");
        }
    }
    for (version, weight_percent) in weights(world) {
        let was_ready = world.state.runs().values().any(|run| {
            let is_replica = run
                .spec
                .serving
                .as_ref()
                .is_some_and(|one| one.version == version);
            let mut ranks = run.attempts.iter().flat_map(|attempt| &attempt.members);
            is_replica && ranks.any(|rank| rank.ready_us.is_some())
        });
        assert!(was_ready, "{case}: v{version} has {weight_percent} %");
    }
    let deployments = world.state.deployments().values();
    for release in deployments.flat_map(|deployment| deployment.releases.values()) {
        if release.phase == ReleasePhase::AwaitingApproval {
            let stops = |run: &RunId| world.state.runs()[run].cancelled.is_some();
            let is_inactive = release.validation.is_none() && release.runs.iter().all(stops);
            assert!(is_inactive, "{case}: release started before approval");
            continue;
        }
        let (spec, input) = (&release.spec, &release.spec.request);
        assert!(spec.replicas <= policy.most_replicas, "{case}: {spec:?}");
        assert!(input.tags.contains_key("team"), "{case}: {spec:?}");
        let within_defaults =
            spec.replicas <= policy.replicas && spec.threshold.bound >= policy.least_accuracy;
        assert!(
            within_defaults || input.reason.is_some(),
            "{case}: {spec:?}"
        );
        let is_single_replica =
            input.goal == Goal::Production && spec.replicas < 2 && !input.is_stateful;
        let decision = release
            .approval
            .as_ref()
            .and_then(|approval| approval.consent.as_ref());
        let is_approved =
            decision.is_some_and(|consent| consent.agrees && consent.by != release.by);
        assert!(
            is_approved || !(is_single_replica || input.bypass_pipeline),
            "{case}: {spec:?}"
        );
    }
}

#[test]
fn deployment_policy_checks_cannot_be_bypassed() {
    type Violation = fn(&mut DeployRequest);
    let lax = |input: &mut DeployRequest| {
        input.overrides.threshold = Some(Threshold {
            metric: "accuracy".to_owned(),
            at_least: true,
            bound: 0.1,
        });
    };
    let violations: [(&str, Violation); 7] = [
        ("too many replicas", |input| {
            input.overrides.replicas = Some(21);
            input.reason = Some(REASON.to_owned());
        }),
        ("no cost tag", |input| input.tags.clear()),
        ("extra replicas without a reason", |input| {
            input.overrides.replicas = Some(3)
        }),
        ("a lax threshold without a reason", lax),
        ("one replica in production", |input| {
            input.overrides.replicas = Some(1)
        }),
        ("GPU memory above the model's cap", |input| {
            input.overrides.gpus = Some(2);
            input.reason = Some(REASON.to_owned());
        }),
        ("validation bypassed", |input| input.bypass_pipeline = true),
    ];
    for (rule, violate) in violations {
        let violating = |version| {
            let mut input = request(version);
            violate(&mut input);
            deploy(input)
        };
        let attempt = |world: &mut World, key: &str, command| {
            let entry = Entry {
                stamp_us: world.now_us,
                actor: "user:ana".to_owned(),
                idempotency_key: Some(key.to_owned()),
                command,
            };
            world.apply_entry(entry);
            assert_guardrails(world, &format!("{rule}, {key}"));
        };
        let mut world = world();
        token(&mut world, "of-bob", "bob", "root");
        // Send the request twice, then reuse the idempotency key of a valid request.
        attempt(&mut world, "first of two", violating(1));
        attempt(&mut world, "second of two", violating(1));
        attempt(&mut world, "in order", deploy(request(2)));
        attempt(&mut world, "in order", violating(3));
        let deployment = &world.state.deployments()[&model("churn")];
        assert!(
            !deployment.releases.contains_key(&3),
            "{rule}: a reused idempotency key created a release"
        );
        // Try to replace a staged release.
        let staged = DeployRequest {
            goal: Goal::Staging,
            ..request(4)
        };
        attempt(&mut world, "staged", deploy(staged));
        validate(&mut world, 4, 0);
        start_replicas(&mut world);
        attempt(&mut world, "from staging", violating(4));
        // Try to replace a release before and after its approval.
        let mut single_replica = request(5);
        single_replica.overrides.replicas = Some(1);
        attempt(&mut world, "to be agreed to", deploy(single_replica));
        let approval = release(&world, 5).approval.clone().unwrap();
        let decision = || {
            Command::Consent(commands::Consent {
                model: model("churn"),
                version: 5,
                digest: approval.digest.clone(),
                agrees: true,
                reason: None,
                user: UserName::new("bob").unwrap(),
                token: "of-bob".to_owned(),
            })
        };
        attempt(&mut world, "edited before", violating(5));
        attempt(&mut world, "agreed", decision());
        attempt(&mut world, "edited after", violating(5));
        attempt(&mut world, "agreed again", decision());
    }
}

#[test]
fn never_routes_traffic_to_unready_replicas() {
    let mut world = world();
    token(&mut world, "of-bob", "bob", "root");
    let unvalidated = DeployRequest {
        bypass_pipeline: true,
        reason: Some(REASON.to_owned()),
        ..request(2)
    };
    world.accept(deploy(request(1)));
    validate(&mut world, 1, 0);
    world.accept(deploy(unvalidated.clone()));
    let digest = release(&world, 2).approval.clone().unwrap().digest;
    world.accept(Command::Consent(commands::Consent {
        model: model("churn"),
        version: 2,
        digest,
        agrees: true,
        reason: None,
        user: UserName::new("bob").unwrap(),
        token: "of-bob".to_owned(),
    }));
    let runs = world.plan_and_place();
    assert_eq!(runs.len(), 4);
    // The replicas start but never report ready.
    for run in &runs {
        world.report(*run, 0, RankPhase::Running);
    }
    for version in [1, 2] {
        let (model, replicas) = (model("churn"), 3);
        let judged = Command::JudgeCanary(commands::JudgeCanary {
            model: model.clone(),
            version,
            canary_percent: 10,
            is_good: true,
            seen: "it was quick".to_owned(),
        });
        let scaled = Command::Scale(commands::Scale {
            model: model.clone(),
            version,
            replicas,
            reason: Some(REASON.to_owned()),
        });
        let shadowed = Command::Shadow(commands::Shadow {
            model: model.clone(),
            version,
            percent: 100,
        });
        let rolled_back = Command::RollBack(commands::RollBack {
            model,
            reason: REASON.to_owned(),
        });
        let again = match version {
            1 => request(1),
            _ => unvalidated.clone(),
        };
        for command in [judged, scaled, shadowed, rolled_back, deploy(again)] {
            world.apply(command);
            assert_guardrails(&world, "before it is ready");
            assert_eq!(weights(&world), []);
        }
    }
}
