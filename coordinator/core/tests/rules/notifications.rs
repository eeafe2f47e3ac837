//! Routing of notifications to channels. The leader's tests cover delivery.

use super::pipelines::{FAILURE, SUCCESS, finish, pipeline_spec, step, submit_step};
use crate::deployments::rollout::{deploy, model, release, request, start_replicas, validate};
use coordinator_admission::releases::DeployRequest;
use coordinator_core::access::Token;
use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope};
use coordinator_core::commands::{
    AdoptRules, CancelArray, Command, CreateToken, LoseNode, NoteAccuracy, NoteDrift, NoteFaults,
    Notify, ParentChange, RevokeToken, SetBudget, SetChannel, SetTenant,
};
use coordinator_core::deployments::AccuracyDrop;
use coordinator_core::notifications::{
    Audience, ChannelKey, ChannelOwner, ChannelTarget, Notice, Topic,
};
use coordinator_fixtures::*;
use coordinator_scheduler::monitors::production::{DOWN_NOTICE_US, due_commands};
use platform_spec::{DAY_US, Fault, HOUR_US, PRODUCTION_LEVEL, Role, RunId, TenantName, UserName};

fn user(name: &str) -> UserName {
    UserName::new(name).unwrap()
}

pub fn set(owner: &ChannelOwner, name: &str, topics: &[Topic], replace: bool) -> Command {
    Command::SetChannel(SetChannel {
        key: ChannelKey {
            owner: owner.clone(),
            name: name.to_owned(),
        },
        target: ChannelTarget {
            kind: "slack".to_owned(),
            shown: "chat.example".to_owned(),
            sealed: vec![1],
        },
        topics: topics.to_vec(),
        replace,
    })
}

/// Creates tenants `company/default` and `other`. Each user and the platform team subscribe to all topics.
fn world() -> World {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "")]);
    world.tenant("company");
    world.tenant("other");
    world.accept(Command::SetTenant(SetTenant {
        tenant: TenantName::default_tenant(),
        parent: ParentChange::Under(tenant_name("company")),
        weight: None,
    }));
    for (name, tenant, role) in [
        ("ana", "default", Role::TenantAdmin),
        ("bob", "default", Role::Member),
        ("cfo", "company", Role::Member),
        ("head", "company", Role::TenantAdmin),
        ("ana", "other", Role::TenantAdmin),
        ("root", "other", Role::PlatformAdmin),
    ] {
        let id = format!("{name}@{tenant}");
        let hash = blake3::hash(id.as_bytes()).to_hex().to_string();
        let token = Token {
            id,
            user: user(name),
            tenant: tenant_name(tenant),
            role,
            created_us: 0,
            expires_us: None,
            revoked: false,
            created_by: None,
            grantor: None,
        };
        world.accept(Command::CreateToken(CreateToken { hash, token }));
        let owner = ChannelOwner::User(user(name), tenant_name(tenant));
        world.accept(set(&owner, "chat", &Topic::ALL, false));
    }
    world.accept(set(&ChannelOwner::PlatformTeam, "chat", &Topic::ALL, false));
    world
}

/// Returns the owners of the channels that have a queued notification on this topic.
fn recipients(world: &World, topic: Topic) -> String {
    let channels = world.state.notifications().channels.iter();
    let matching = channels.filter(|one| {
        one.queue
            .waiting()
            .iter()
            .any(|notice| notice.topic == topic)
    });
    matching
        .map(|one| one.key.owner.to_string())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns the notifications queued for the platform team.
fn notices(world: &World) -> Vec<&Notice> {
    let team = world.state.notifications().channels.last().unwrap();
    team.queue.waiting().iter().collect()
}

fn subjects(world: &World) -> Vec<String> {
    notices(world)
        .iter()
        .map(|one| one.subject.clone())
        .collect()
}

#[test]
fn run_end_notifies_platform_team_and_owner_who_still_has_access() {
    let mut world = world();
    let run = world.submit(gpus(1));
    finish(&mut world, run, FAILURE);
    assert_eq!(recipients(&world, Topic::RunEnded), "ana@default team");
    let notice = notices(&world)[0];
    assert!(notice.title.starts_with("run-1 failed: "), "{notice:?}");
    assert!(notice.text.starts_with("exited with 1"), "{notice:?}");
    let id = "ana@default".to_owned();
    world.accept(Command::RevokeToken(RevokeToken { id }));
    let run = world.submit(gpus(1));
    world.cancel(run);
    assert_eq!(subjects(&world), ["run-1", "run-2"]);
    assert_eq!(
        world.state.notifications().channels[0].queue.undelivered(),
        1
    );
}

#[test]
fn array_and_pipeline_notify_once_each() {
    let mut world = world();
    let array = world.submit_array("0-1", gpus(1));
    finish(&mut world, RunId(1), SUCCESS);
    assert!(notices(&world).is_empty());
    finish(&mut world, RunId(2), FAILURE);
    assert!(
        notices(&world)[0]
            .text
            .starts_with("1 succeeded, 1 failed, 0 cancelled")
    );
    let cancelled = world.submit_array("0-9", gpus(1));
    world.accept(Command::CancelArray(CancelArray {
        array: cancelled,
        reason: None,
    }));
    let pipeline = world.submit(pipeline_spec("nightly"));
    world.plan_and_place();
    let first = submit_step(&mut world, step(pipeline, "a"));
    finish(&mut world, first, SUCCESS);
    submit_step(&mut world, step(pipeline, "b"));
    world.end(pipeline, 0, FAILURE);
    assert_eq!(
        subjects(&world),
        [
            array.to_string(),
            cancelled.to_string(),
            pipeline.to_string()
        ]
    );
}

#[test]
fn users_who_can_see_budget_are_notified_once_per_threshold() {
    let mut world = world();
    let budget = Box::new(Budget {
        name: "all".to_owned(),
        scope: BudgetScope::Tenant(tenant_name("company")),
        // The cost of one A100 for two hours.
        amount_micro: 5_000_000,
        period: BudgetPeriod::Month,
        warn_at_percent: 50,
        stop: true,
        stop_production: false,
        created_us: 0,
    });
    world.accept(Command::SetBudget(SetBudget { budget }));
    world.submit(gpus(1));
    world.plan_and_place();
    for _ in 0..3 {
        world.now_us += HOUR_US;
        world.accept(Command::Tick);
    }
    let titles: Vec<_> = notices(&world).iter().map(|one| &one.title).collect();
    assert_eq!(
        titles,
        [
            "budget all of tenant company is near its end",
            "budget all of tenant company is spent, and stops new runs"
        ]
    );
    assert_eq!(
        recipients(&world, Topic::Budget),
        "ana@default bob@default cfo@company head@company root@other team"
    );
}

#[test]
fn approval_request_notifies_eligible_approvers() {
    let mut world = world();
    world.accept(deploy(DeployRequest {
        bypass_pipeline: true,
        ..request(1)
    }));
    assert_eq!(
        recipients(&world, Topic::Approval),
        "head@company root@other team"
    );
    assert_eq!(
        notices(&world)[0].title,
        "ana asks for approval of churn v1"
    );
}

fn adopt_production_rules(world: &mut World) {
    world.accept(Command::AdoptRules(AdoptRules {
        level: PRODUCTION_LEVEL,
    }));
}

#[test]
fn upgrade_adds_outages_only_to_channels_with_all_default_topics() {
    let mut world = World::new();
    let team = ChannelOwner::PlatformTeam;
    let old_defaults = team.default_topics(PRODUCTION_LEVEL - 1);
    assert!(!old_defaults.contains(&Topic::Outage));
    world.accept(set(&team, "defaults", &old_defaults, false));
    world.accept(set(&team, "narrow", &[Topic::Drift], false));
    world.accept(set(&team, "all", &Topic::ALL, false));

    adopt_production_rules(&mut world);

    let channels = &world.state.notifications().channels;
    assert_eq!(channels[0].topics, team.default_topics(PRODUCTION_LEVEL));
    assert_eq!(channels[1].topics, [Topic::Drift]);
    assert_eq!(channels[2].topics, Topic::ALL);
}

#[test]
fn outage_and_recovery_notify_the_viewers_of_a_deployment_once() {
    let mut world = world();
    adopt_production_rules(&mut world);
    world.accept(deploy(request(1)));
    validate(&mut world, 1, 0);
    start_replicas(&mut world);

    for run in release(&world, 1).runs.clone() {
        world.end(run, 0, FAILURE);
    }
    for _ in 0..2 {
        world.now_us += DOWN_NOTICE_US;
        world.accept(Command::Tick);
        for command in due_commands(&world.state, world.now_us) {
            world.accept(command);
        }
    }
    start_replicas(&mut world);

    let titles: Vec<_> = notices(&world)
        .into_iter()
        .map(|notice| notice.title.as_str())
        .collect();
    assert_eq!(titles, ["churn is down", "churn has recovered"]);
    assert_eq!(
        recipients(&world, Topic::Outage),
        "ana@default bob@default head@company root@other team"
    );
}

#[test]
fn drift_notifies_model_viewers_but_replica_runs_send_no_notifications() {
    let mut world = world();
    world.accept(deploy(request(1)));
    validate(&mut world, 1, 0);
    start_replicas(&mut world);
    assert!(notices(&world).is_empty());
    for columns in [&["age"][..], &["age", "plan"], &[]] {
        world.accept(Command::NoteDrift(NoteDrift {
            model: model("churn"),
            version: 1,
            columns: columns.iter().map(ToString::to_string).collect(),
        }));
    }
    world.accept(Command::NoteAccuracy(NoteAccuracy {
        model: model("churn"),
        version: 1,
        fallen: Some(AccuracyDrop {
            live: 0.5,
            expected: 0.9,
        }),
    }));
    assert_eq!(subjects(&world), ["churn", "churn"]);
    assert_eq!(
        recipients(&world, Topic::Drift),
        "ana@default bob@default head@company root@other team"
    );
}

#[test]
fn node_fault_and_loss_notify_subscribers_once() {
    let mut world = world();
    let bob = ChannelOwner::User(user("bob"), TenantName::default_tenant());
    world.accept(set(&bob, "chat", &[Topic::Drift], true));
    let node = node_name("node-1");
    for since_us in [1, 2] {
        let faults = vec![Fault {
            device: Some(device("node-1", 0)),
            name: "xid-79".to_owned(),
            words: "it broke".to_owned(),
            since_us,
            needs_reset: true,
        }];
        let node = node.clone();
        world.accept(Command::NoteFaults(NoteFaults { node, faults }));
    }
    let lose = Command::LoseNode(LoseNode {
        node,
        silent_since_us: None,
    });
    world.accept(lose.clone());
    world.accept(lose);
    let titles: Vec<_> = notices(&world).iter().map(|one| &one.title).collect();
    assert_eq!(titles, ["node node-1 has a fault", "node node-1 is lost"]);
    assert!(!recipients(&world, Topic::Node).contains("bob"));
}

#[test]
fn notification_reaches_only_its_audience_once_per_key() {
    let notify = |key: &str, to: &Audience| {
        Command::Notify(Notify {
            key: key.to_owned(),
            topic: Topic::Help,
            to: to.clone(),
            title: "private".to_owned(),
            text: "€".repeat(20_000),
        })
    };
    for (to, expected) in [
        (Audience::PlatformTeam, "root@other team"),
        (
            Audience::UserIn(user("ana"), tenant_name("other")),
            "ana@other",
        ),
    ] {
        let mut world = world();
        world.accept(notify("k", &to));
        assert_eq!(recipients(&world, Topic::Help), expected);
    }
    let (mut world, again) = (world(), notify("k", &Audience::PlatformTeam));
    world.accept(again.clone());
    assert!(notices(&world)[0].text.ends_with("€…"));
    world.now_us += 8 * DAY_US;
    assert_eq!(world.accept(again.clone()), []);
    world.now_us += 1;
    world.accept(again);
    assert_eq!(subjects(&world), ["k", "k"]);
    assert!(
        world
            .audit()
            .iter()
            .all(|entry| !entry.detail.contains("private"))
    );
}

#[test]
fn channel_is_replaced_only_on_request_and_keeps_its_unsent_notifications() {
    let (mut world, team) = (world(), ChannelOwner::PlatformTeam);
    let run = world.submit(gpus(1));
    world.cancel(run);
    assert!(
        world
            .reject(set(&team, "chat", &[], false))
            .message
            .contains("already")
    );
    world.accept(set(&team, "chat", &[Topic::Node], true));
    assert_eq!(subjects(&world), ["run-1"]);
    world.reject(set(&team, "Two words", &[], false));
    for number in 1..10 {
        world.accept(set(&team, &format!("chat-{number}"), &[], false));
    }
    assert!(
        world
            .reject(set(&team, "more", &[], false))
            .message
            .contains("10 channels")
    );
}
