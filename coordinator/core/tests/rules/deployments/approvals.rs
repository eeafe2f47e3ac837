//! Releases that need a second person's approval.

use super::rollout::*;
use coordinator_admission::releases::{DeployRequest, Goal};
use coordinator_core::access::{Grantor, Token};
use coordinator_core::commands;
use coordinator_core::commands::{Command, Entry};
use coordinator_core::deployments::ReleasePhase;
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::{Role, TenantName, UserName};

fn review(world: &World, user: &str, token: &str, agrees: bool) -> Command {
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
fn requester_cannot_approve_directly_or_through_issued_tokens() {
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
    let single_replica = || {
        let mut input = request(1);
        input.overrides.replicas = Some(1);
        input
    };
    world.accept(deploy(single_replica()));
    assert_eq!(phase(&world, 1), ReleasePhase::AwaitingApproval);
    assert_eq!(release(&world, 1).validation, None, "not approved yet");
    for (user, by) in [
        ("ana", "of-ana"),
        ("ana", "of-bob"),
        ("bob", "puppet"),
        ("bob", "minted"),
        ("bob", "unknown"),
    ] {
        let rejection = world.reject(review(&world, user, by, true));
        assert!(
            rejection.message.contains("second person"),
            "{user} {by}: {rejection:?}"
        );
    }
    let approve = review(&world, "bob", "of-bob", true);
    // An approval is bound to the request's digest, so it does not cover a changed request.
    world.accept(Command::StopServing(commands::StopServing {
        model: model("churn"),
        version: Some(1),
        reason: None,
    }));
    let mut other = single_replica();
    other.overrides.memory_mib = Some(1);
    world.accept(deploy(other));
    assert!(
        world
            .reject(approve)
            .message
            .contains("has changed since you reviewed it")
    );
    world.accept(review(&world, "bob", "of-bob", true));
    assert_eq!(phase(&world, 1), ReleasePhase::Validating);
    let again = world.reject(review(&world, "bob", "of-bob", true));
    assert!(again.message.contains("is not awaiting approval"));
}

#[test]
fn user_with_same_name_in_other_tenant_can_approve() {
    let mut world = world();
    token(&mut world, "of-ana", "ana", "root");
    let by = |world: &World, actor: &str, command: Command| Entry {
        stamp_us: world.now_us,
        actor: actor.to_owned(),
        idempotency_key: None,
        command,
    };
    let mut single_replica = request(1);
    single_replica.overrides.replicas = Some(1);
    world.apply_entry(by(&world, "user:ana@default", deploy(single_replica)));
    let approve = review(&world, "ana", "of-ana", true);
    let own = world.apply_entry(by(&world, "user:ana@default", approve.clone()));
    assert!(matches!(own[0], Event::Rejected { .. }), "{own:?}");
    world.apply_entry(by(&world, "user:ana@board", approve));
    assert_eq!(phase(&world, 1), ReleasePhase::Validating);
}

#[test]
fn expired_or_denied_approval_blocks_release() {
    let mut world = world();
    token(&mut world, "of-bob", "bob", "root");
    let unvalidated = DeployRequest {
        bypass_pipeline: true,
        ..request(1)
    };
    world.accept(deploy(unvalidated.clone()));
    let late = review(&world, "bob", "of-bob", true);
    world.now_us += 25 * 3_600 * 1_000_000;
    assert!(world.reject(late).message.contains("has expired"));
    world.accept(Command::StopServing(commands::StopServing {
        model: model("churn"),
        version: Some(1),
        reason: None,
    }));
    world.accept(deploy(unvalidated.clone()));
    world.accept(review(&world, "bob", "of-bob", false));
    assert_eq!(phase(&world, 1), ReleasePhase::Failed);
    assert_eq!(
        release(&world, 1).failure.as_deref(),
        Some("bob did not agree")
    );
    world.accept(deploy(unvalidated));
    world.accept(review(&world, "bob", "of-bob", true));
    assert_eq!(
        phase(&world, 1),
        ReleasePhase::Starting,
        "validation should be skipped"
    );
}

#[test]
fn promotion_from_staging_is_checked_against_production_policy() {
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
    finish_stopping(&mut world);
    world.accept(deploy(request(1)));
    assert_eq!(
        release(&world, 1).replicas,
        2,
        "production needs two replicas"
    );
    assert_eq!(
        phase(&world, 1),
        ReleasePhase::Staged,
        "should stay staged until both replicas are ready"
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
    assert_eq!(phase(&world, 2), ReleasePhase::Staged, "skips validation");
    world.accept(deploy(request(2)));
    assert_eq!(
        phase(&world, 2),
        ReleasePhase::AwaitingApproval,
        "production should need a separate approval"
    );
    assert_eq!(weights(&world), [(1, 100)]);
}

/// Creates users whose tokens have their names as ids. `eve` has invited `guest`, and `root` has invited `ana`.
fn team() -> World {
    use Role::{Member, PlatformAdmin, TenantAdmin};
    let mut world = world();
    for (user, role, issuer, is_delegated) in [
        ("root", PlatformAdmin, "root", false),
        ("eve", TenantAdmin, "root", false),
        ("bob", TenantAdmin, "root", false),
        ("ana", Member, "root", false),
        ("guest", Member, "eve", false),
        ("bo", Member, "eve", true),
        ("deputy", TenantAdmin, "eve", true),
        ("bot", Member, "deputy", true),
    ] {
        let grantor = Grantor {
            user: UserName::new(issuer).unwrap(),
            tenant: TenantName::default_tenant(),
            role: TenantAdmin,
            parent: (issuer == "deputy").then(|| issuer.to_owned()),
        };
        let token = Token {
            id: user.to_owned(),
            user: UserName::new(user).unwrap(),
            tenant: TenantName::default_tenant(),
            role,
            created_us: 0,
            expires_us: None,
            revoked: false,
            created_by: Some(format!("user:{issuer}@default")),
            grantor: is_delegated.then(|| Box::new(grantor)),
        };
        world.accept(Command::CreateToken(commands::CreateToken {
            hash: user.to_owned(),
            token,
        }));
    }
    world
}

fn apply_as(world: &mut World, user: &str, command: Command) {
    world.apply_entry(Entry {
        stamp_us: world.now_us,
        actor: format!("user:{user}@default"),
        idempotency_key: None,
        command,
    });
}

fn deploy_as(world: &mut World, user: &str, token: &str, request: DeployRequest) {
    let command = Command::Deploy(commands::Deploy {
        request: Box::new(request),
        tenant: TenantName::default_tenant(),
        user: UserName::new(user).unwrap(),
        role: Role::Member,
        token: Some(token.to_owned()),
    });
    apply_as(world, user, command);
}

#[test]
fn issuer_of_the_requesters_token_is_no_second_person() {
    let cases = [
        ("bo", "eve", false),
        ("bo", "deputy", false),
        ("bot", "eve", false),
        ("guest", "eve", false),
        ("bo", "bob", true),
        ("bo", "root", true),
        ("ana", "eve", true),
        ("ana", "root", true),
        ("bob", "eve", true),
    ];
    for (requester, approver, is_allowed) in cases {
        for from_run in [false, true] {
            let mut world = team();
            let mut token = requester.to_owned();
            if from_run {
                deploy_as(&mut world, requester, &token, request(2));
                token = format!("{}/1", release(&world, 2).validation.unwrap());
            }
            deploy_as(
                &mut world,
                requester,
                &token,
                DeployRequest {
                    bypass_pipeline: true,
                    ..request(1)
                },
            );
            world.accept(Command::RevokeToken(commands::RevokeToken {
                id: requester.to_owned(),
            }));

            let approve = review(&world, approver, approver, true);
            apply_as(&mut world, approver, approve);
            assert_eq!(
                phase(&world, 1) == ReleasePhase::Starting,
                is_allowed,
                "{requester} with {token}, {approver}"
            );
        }
    }
}

#[test]
fn former_platform_admin_cannot_approve_for_their_own_guest() {
    let mut world = team();
    let id = "former".to_owned();
    let token = Token {
        id: id.clone(),
        role: Role::PlatformAdmin,
        ..world.state.token("eve").unwrap().clone()
    };
    world.accept(Command::CreateToken(commands::CreateToken {
        hash: id.clone(),
        token,
    }));
    world.accept(Command::RevokeToken(commands::RevokeToken { id }));

    let bypass = DeployRequest {
        bypass_pipeline: true,
        ..request(1)
    };
    deploy_as(&mut world, "guest", "guest", bypass);
    let approve = review(&world, "eve", "eve", true);
    apply_as(&mut world, "eve", approve);
    assert_eq!(phase(&world, 1), ReleasePhase::AwaitingApproval);
}
