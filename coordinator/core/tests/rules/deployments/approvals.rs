//! Releases that need a second person's approval.

use super::rollout::*;
use coordinator_admission::releases::{DeployRequest, Goal};
use coordinator_core::access::Grantor;
use coordinator_core::commands;
use coordinator_core::commands::{Command, Entry};
use coordinator_core::deployments::ReleasePhase;
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::UserName;

fn consent(world: &World, user: &str, token: &str, agrees: bool) -> Command {
    let approval = release(world, 1).approval.as_ref().unwrap();
    Command::Consent(commands::Consent {
        model: model("churn"),
        version: 1,
        digest: approval.digest.clone(),
        agrees,
        reason: None,
        user: UserName::new(user).unwrap(),
        token: token.to_owned(),
    })
}

#[test]
fn a_second_person_is_neither_who_asked_nor_anybody_by_a_token_of_theirs() {
    let mut world = world();
    token(&mut world, "of-ana", "ana", "root");
    token(&mut world, "of-bob", "bob", "root");
    token(&mut world, "puppet", "bob", "ana");
    let mut minted = world.state.tokens()["puppet"].clone();
    minted.id = "minted".to_owned();
    minted.created_by = Some("user:bob".to_owned());
    minted.grantor = Some(Box::new(Grantor {
        user: minted.user.clone(),
        tenant: minted.tenant.clone(),
        role: minted.role,
        parent: None,
    }));
    world.accept(Command::CreateToken(commands::CreateToken {
        hash: minted.id.clone(),
        token: minted,
    }));
    let thin = || {
        let mut asked = request(1);
        asked.overrides.replicas = Some(1);
        asked
    };
    world.accept(deploy(thin()));
    assert_eq!(phase(&world, 1), ReleasePhase::AwaitingApproval);
    assert_eq!(release(&world, 1).validation, None, "nothing begins before");
    for (user, by) in [
        ("ana", "of-ana"),
        ("ana", "of-bob"),
        ("bob", "puppet"),
        ("bob", "minted"),
        ("bob", "unknown"),
    ] {
        let refusal = world.refuse(consent(&world, user, by, true));
        assert!(
            refusal.message.contains("second person"),
            "{user} {by}: {refusal:?}"
        );
    }
    let agreed = consent(&world, "bob", "of-bob", true);
    // What is agreed to is what was read: asked for anew, it is another thing.
    world.accept(Command::StopServing(commands::StopServing {
        model: model("churn"),
        version: Some(1),
        reason: None,
    }));
    let mut other = thin();
    other.overrides.memory_mib = Some(1);
    world.accept(deploy(other));
    assert!(
        world
            .refuse(agreed)
            .message
            .contains("not any more what was read")
    );
    world.accept(consent(&world, "bob", "of-bob", true));
    assert_eq!(phase(&world, 1), ReleasePhase::Validating);
    let again = world.refuse(consent(&world, "bob", "of-bob", true));
    assert!(again.message.contains("awaits nobody's approval"));
}

#[test]
fn a_namesake_of_another_tenant_is_a_second_person() {
    let mut world = world();
    token(&mut world, "of-ana", "ana", "root");
    let by = |world: &World, actor: &str, command: Command| Entry {
        stamp_us: world.now_us,
        actor: actor.to_owned(),
        idempotency_key: None,
        command,
    };
    let mut thin = request(1);
    thin.overrides.replicas = Some(1);
    world.apply_entry(by(&world, "user:ana@default", deploy(thin)));
    let agreed = consent(&world, "ana", "of-ana", true);
    let own = world.apply_entry(by(&world, "user:ana@default", agreed.clone()));
    assert!(matches!(own[0], Event::Rejected { .. }), "{own:?}");
    world.apply_entry(by(&world, "user:ana@board", agreed));
    assert_eq!(phase(&world, 1), ReleasePhase::Validating);
}

#[test]
fn an_approval_that_comes_too_late_or_is_denied_serves_nothing() {
    let mut world = world();
    token(&mut world, "of-bob", "bob", "root");
    let untried = DeployRequest {
        bypass_pipeline: true,
        ..request(1)
    };
    world.accept(deploy(untried.clone()));
    let late = consent(&world, "bob", "of-bob", true);
    world.now_us += 25 * 3_600 * 1_000_000;
    assert!(world.refuse(late).message.contains("in time"));
    world.accept(Command::StopServing(commands::StopServing {
        model: model("churn"),
        version: Some(1),
        reason: None,
    }));
    world.accept(deploy(untried.clone()));
    world.accept(consent(&world, "bob", "of-bob", false));
    assert_eq!(phase(&world, 1), ReleasePhase::Failed);
    assert_eq!(
        release(&world, 1).failure.as_deref(),
        Some("bob did not agree")
    );
    world.accept(deploy(untried));
    world.accept(consent(&world, "bob", "of-bob", true));
    assert_eq!(
        phase(&world, 1),
        ReleasePhase::Starting,
        "it is served untried"
    );
}

#[test]
fn what_staging_allows_does_not_slip_into_production() {
    let mut world = world();
    token(&mut world, "of-bob", "bob", "root");
    let staged = |version| DeployRequest {
        goal: Goal::Staging,
        ..request(version)
    };
    world.accept(deploy(staged(1)));
    validate(&mut world, 1, 0);
    start_replicas(&mut world);
    world.accept(Command::Scale(commands::Scale {
        model: model("churn"),
        version: 1,
        replicas: 1,
        reason: None,
    }));
    let_go(&mut world);
    world.accept(deploy(request(1)));
    assert_eq!(release(&world, 1).replicas, 2, "production wants two");
    assert_eq!(
        phase(&world, 1),
        ReleasePhase::Staged,
        "until then it waits"
    );
    start_replicas(&mut world);
    assert_eq!(phase(&world, 1), ReleasePhase::Serving);

    world.accept(deploy(DeployRequest {
        bypass_pipeline: true,
        ..staged(2)
    }));
    let digest = release(&world, 2).approval.as_ref().unwrap().digest.clone();
    world.accept(Command::Consent(commands::Consent {
        model: model("churn"),
        version: 2,
        digest,
        agrees: true,
        reason: None,
        user: UserName::new("bob").unwrap(),
        token: "of-bob".to_owned(),
    }));
    start_replicas(&mut world);
    assert_eq!(phase(&world, 2), ReleasePhase::Staged, "served untried");
    world.accept(deploy(request(2)));
    assert_eq!(
        phase(&world, 2),
        ReleasePhase::AwaitingApproval,
        "production is another thing to agree to"
    );
    assert_eq!(weights(&world), [(1, 100)]);
}
