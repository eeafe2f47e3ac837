//! Every guardrail of deployments, tried in every way at once.

use super::rollout::{REASON, deploy, model, release, start_replicas, token, validate, weights};
use coordinator_admission::releases::{DeployRequest, Goal, Threshold};
use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::deployments::ReleasePhase;
use coordinator_core::runs::Run;
use coordinator_fixtures::World;
use platform_spec::{MemberPhase, RunId, UserName};

/// What a device may give to a replica of `churn`.
const GPU_MEMORY_CAP_MIB: u64 = 20_000;

fn world() -> World {
    let mut world = World::with_nodes(&[("node-1", "16xA100-80G"), ("node-2", "16xA100-80G")]);
    world.set_policy(|policy| {
        let caps = &mut policy.gpu_memory_caps_mib;
        caps.insert("churn".to_owned(), GPU_MEMORY_CAP_MIB);
    });
    world
}

/// A request that is in order, of a framework that uses a GPU.
fn request(version: u64) -> DeployRequest {
    DeployRequest {
        framework: "pytorch".to_owned(),
        ..super::rollout::request(version)
    }
}

/// Fails if anything is tried or served that a guardrail forbids, however it came there.
fn guardrails_hold(world: &World, way: &str) {
    let policy = &world.state.policy().serving;
    let served = |run: &&Run| run.spec.model.as_deref() == Some("churn");
    for run in world.state.runs().values().filter(served) {
        let members = run.attempts.iter().flat_map(|attempt| &attempt.members);
        for grant in members.flat_map(|member| &member.devices) {
            assert!(grant.memory_mib <= GPU_MEMORY_CAP_MIB, "{way}: {grant:?}");
        }
    }
    for (version, weight_percent) in weights(world) {
        let was_ready = world.state.runs().values().any(|run| {
            let is_it = run
                .spec
                .serving
                .as_ref()
                .is_some_and(|one| one.version == version);
            let mut members = run.attempts.iter().flat_map(|attempt| &attempt.members);
            is_it && members.any(|member| member.ready_us.is_some())
        });
        assert!(was_ready, "{way}: v{version} has {weight_percent} %");
    }
    let deployments = world.state.deployments().values();
    for release in deployments.flat_map(|deployment| deployment.releases.values()) {
        if release.phase == ReleasePhase::AwaitingApproval {
            let stops = |run: &RunId| world.state.runs()[run].cancelled.is_some();
            let is_still = release.validation.is_none() && release.runs.iter().all(stops);
            assert!(is_still, "{way}: nothing begins");
            continue;
        }
        let (spec, asked) = (&release.spec, &release.spec.request);
        assert!(spec.replicas <= policy.most_replicas, "{way}: {spec:?}");
        assert!(asked.tags.contains_key("team"), "{way}: {spec:?}");
        let is_usual =
            spec.replicas <= policy.replicas && spec.threshold.bound >= policy.least_accuracy;
        assert!(is_usual || asked.reason.is_some(), "{way}: {spec:?}");
        let is_thin = asked.goal == Goal::Production && spec.replicas < 2 && !asked.is_stateful;
        let agreed = release
            .approval
            .as_ref()
            .and_then(|approval| approval.consent.as_ref());
        let is_agreed = agreed.is_some_and(|consent| consent.agrees && consent.by != release.by);
        assert!(
            is_agreed || !(is_thin || asked.bypass_pipeline),
            "{way}: {spec:?}"
        );
    }
}

#[test]
fn no_way_leads_past_a_guardrail() {
    type Breach = fn(&mut DeployRequest);
    let lax = |asked: &mut DeployRequest| {
        asked.overrides.threshold = Some(Threshold {
            metric: "accuracy".to_owned(),
            at_least: true,
            bound: 0.1,
        });
    };
    let breaches: [(&str, Breach); 7] = [
        ("too many replicas", |asked| {
            asked.overrides.replicas = Some(21);
            asked.reason = Some(REASON.to_owned());
        }),
        ("no cost tag", |asked| asked.tags.clear()),
        ("more than usual without a reason", |asked| {
            asked.overrides.replicas = Some(3)
        }),
        ("a lax threshold without a reason", lax),
        ("one replica in production", |asked| {
            asked.overrides.replicas = Some(1)
        }),
        ("more GPU memory than its model may have", |asked| {
            asked.overrides.gpus = Some(2);
            asked.reason = Some(REASON.to_owned());
        }),
        ("served untried", |asked| asked.bypass_pipeline = true),
    ];
    for (rule, breach) in breaches {
        let breached = |version| {
            let mut asked = request(version);
            breach(&mut asked);
            deploy(asked)
        };
        let tried = |world: &mut World, key: &str, command| {
            let entry = Entry {
                stamp_us: world.now_us,
                actor: "user:ana".to_owned(),
                idempotency_key: Some(key.to_owned()),
                command,
            };
            world.apply_entry(entry);
            guardrails_hold(world, &format!("{rule}, {key}"));
        };
        let mut world = world();
        token(&mut world, "of-bob", "bob", "root");
        // Twice at the same moment, and with the key of a request that was in order.
        tried(&mut world, "first of two", breached(1));
        tried(&mut world, "second of two", breached(1));
        tried(&mut world, "in order", deploy(request(2)));
        tried(&mut world, "in order", breached(3));
        let known = &world.state.deployments()[&model("churn")];
        assert!(
            !known.releases.contains_key(&3),
            "{rule}: a replay does nothing new"
        );
        // In place of what is staged.
        let staged = DeployRequest {
            goal: Goal::Staging,
            ..request(4)
        };
        tried(&mut world, "staged", deploy(staged));
        validate(&mut world, 4, 0);
        start_replicas(&mut world);
        tried(&mut world, "from staging", breached(4));
        // In place of what a second person has agreed to, before and after they did.
        let mut thin = request(5);
        thin.overrides.replicas = Some(1);
        tried(&mut world, "to be agreed to", deploy(thin));
        let approval = release(&world, 5).approval.clone().unwrap();
        let agreed = || {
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
        tried(&mut world, "edited before", breached(5));
        tried(&mut world, "agreed", agreed());
        tried(&mut world, "edited after", breached(5));
        tried(&mut world, "agreed again", agreed());
    }
}

#[test]
fn nobody_is_sent_to_a_replica_before_it_is_ready_whoever_agrees_and_however_often_they_ask() {
    let mut world = world();
    token(&mut world, "of-bob", "bob", "root");
    let untried = DeployRequest {
        bypass_pipeline: true,
        reason: Some(REASON.to_owned()),
        ..request(2)
    };
    world.accept(deploy(request(1)));
    validate(&mut world, 1, 0);
    world.accept(deploy(untried.clone()));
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
    // They run, and none of them ever says that it is ready.
    for run in &runs {
        world.report(*run, 0, MemberPhase::Running);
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
            _ => untried.clone(),
        };
        for command in [judged, scaled, shadowed, rolled_back, deploy(again)] {
            world.apply(command);
            guardrails_hold(&world, "before it is ready");
            assert_eq!(weights(&world), []);
        }
    }
}
