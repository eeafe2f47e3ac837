//! Administrative settings: pools, tenants, quotas, the policy and tokens.

use coordinator_admission::RejectionKind;
use coordinator_core::access::Token;
use coordinator_core::commands::{self, Command, QuotaChange};
use coordinator_fixtures::*;
use platform_spec::{Policy, Role, TenantName, UserName, WorkloadSpec};

#[test]
fn rejects_policy_change_with_stale_version() {
    let mut world = World::new();
    let stale = world.state.policy().clone();
    world.set_policy(|policy| policy.currency = "EUR".to_owned());
    assert_eq!(world.state.policy().version, 2);
    let rejection = world.reject(Command::SetPolicy(commands::SetPolicy {
        policy: Box::new(stale),
    }));
    assert_eq!(rejection.kind, RejectionKind::Conflict);
    assert_eq!(
        rejection.message,
        "the change is based on policy version 1, but the current version is 2"
    );
}

#[test]
fn rejects_invalid_policy() {
    type Change = fn(&mut Policy);
    let table: &[(Change, &str)] = &[
        (
            |p| drop(p.required_tags.insert("Team".to_owned(), vec![])),
            "tag key \"Team\"",
        ),
        (
            |p| {
                p.gpu_memory_caps_mib.insert("bert".to_owned(), 0);
            },
            "bert=0 MiB",
        ),
        (
            |p| {
                p.gpu_memory_caps_mib.insert("be*rt".to_owned(), 1);
            },
            "be*rt=1 MiB",
        ),
        (
            |p| {
                p.gpu_memory_caps_mib.insert(String::new(), 1);
            },
            "=1 MiB",
        ),
        (|p| p.currency = "euro".to_owned(), "currency \"euro\""),
        (
            |p| p.retry.longest_wait_ms = 1,
            "initial 5000 ms, maximum 1 ms",
        ),
        (
            |p| p.retry.longest_wait_ms = u64::MAX,
            "maximum 18446744073709551615 ms",
        ),
        (
            |p| p.runs.time_limit_ms = Some(0),
            "default time limit of 0 ms",
        ),
    ];
    for (change, expected) in table {
        let mut world = World::new();
        let mut policy = world.state.policy().clone();
        change(&mut policy);
        let checked = world.state.check_policy(&policy);
        let rejection = world.reject(Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }));
        assert_eq!(checked, Err(rejection.clone()), "dry run should match");
        assert_eq!(rejection.kind, RejectionKind::Invalid);
        assert!(rejection.message.contains(expected), "{rejection:?}");
    }
}

#[test]
fn rejects_creating_existing_pool_or_updating_missing_pool() {
    let mut world = World::new();
    let set = |must_exist, description: &str| {
        Command::SetPool(commands::SetPool {
            pool: pool_name("gold"),
            description: Some(description.to_owned()),
            order: None,
            age_bound_ms: None,
            must_exist,
        })
    };
    assert_eq!(
        world.reject(set(Some(true), "x")).kind,
        RejectionKind::NotFound
    );
    world.accept(set(Some(false), "for the brave"));
    assert_eq!(
        world.reject(set(Some(false), "x")).kind,
        RejectionKind::Conflict
    );
    world.accept(set(Some(true), "for all"));
    assert_eq!(world.state.pools()["gold"].description, "for all");
    assert_eq!(
        world.reject(set(None, "a\u{7}")).kind,
        RejectionKind::Invalid
    );
    assert_eq!(
        world.reject(set(None, &"a".repeat(501))).kind,
        RejectionKind::Invalid
    );
}

#[test]
fn rejects_duplicate_tenant_and_quota_for_unknown_tenant_or_pool() {
    let mut world = World::new();
    let tenant = tenant_name("nlp");
    let quota = |tenant: &str, pool: &str, gpu_milli| {
        Command::SetQuota(QuotaChange {
            tenant: tenant_name(tenant),
            pool: pool_name(pool),
            model: None,
            gpu_milli,
            limit_milli: None,
            lend_milli: None,
        })
    };
    assert_eq!(
        world.reject(quota("nlp", "default", None)).kind,
        RejectionKind::NotFound
    );
    world.accept(Command::CreateTenant(commands::CreateTenant {
        tenant: tenant.clone(),
        parent: None,
        weight: None,
    }));
    let again = world.reject(Command::CreateTenant(commands::CreateTenant {
        tenant: tenant.clone(),
        parent: None,
        weight: None,
    }));
    assert_eq!(again.message, "tenant nlp already exists");
    assert_eq!(
        world.reject(quota("nlp", "gold", None)).kind,
        RejectionKind::NotFound
    );
    assert_eq!(
        world.reject(quota("nlp", "default", Some(u64::MAX))).kind,
        RejectionKind::Invalid
    );
    world.accept(quota("nlp", "default", Some(2_000)));
    assert_eq!(
        world.state.tenants()[&tenant].quotas[&pool_name("default")].quota_milli,
        2_000
    );
    world.accept(quota("nlp", "default", None));
    assert!(world.state.tenants()[&tenant].quotas.is_empty());
}

#[test]
fn tokens_are_unique_and_revocable() {
    let mut world = World::new();
    let token = Token {
        id: "t-1".to_owned(),
        user: UserName::new("ana").expect("valid name"),
        tenant: TenantName::default_tenant(),
        role: Role::Member,
        created_us: 0,
        expires_us: None,
        revoked: false,
        created_by: None,
        grantor: None,
    };
    let create = |hash: &str, token: &Token| {
        Command::CreateToken(commands::CreateToken {
            hash: hash.to_owned(),
            token: token.clone(),
        })
    };
    world.accept(create("aa", &token));
    assert_eq!(world.state.tokens()["aa"].created_us, world.now_us);
    assert_eq!(
        world.reject(create("aa", &token)).kind,
        RejectionKind::Conflict
    );
    assert_eq!(
        world.reject(create("bb", &token)).kind,
        RejectionKind::Conflict
    );
    let unknown_tenant = Token {
        tenant: tenant_name("nobody"),
        ..token
    };
    assert_eq!(
        world.reject(create("cc", &unknown_tenant)).kind,
        RejectionKind::NotFound
    );
    world.accept(Command::RevokeToken(commands::RevokeToken {
        id: "t-1".to_owned(),
    }));
    assert!(world.state.tokens()["aa"].revoked);
    let rejection = world.reject(Command::RevokeToken(commands::RevokeToken {
        id: "t-9".to_owned(),
    }));
    assert_eq!(rejection.kind, RejectionKind::NotFound);
    assert!(
        world
            .audit()
            .iter()
            .all(|entry| !entry.detail.contains("aa")),
        "the audit log must not contain token hashes"
    );
}

#[test]
fn invitation_issues_member_tokens_until_expiry() {
    let mut world = World::new();
    let token = |id: &str, user: &str, role: Role, expires_us: Option<u64>| Token {
        id: id.to_owned(),
        user: UserName::new(user).expect("valid name"),
        tenant: TenantName::default_tenant(),
        role,
        created_us: 0,
        expires_us,
        revoked: false,
        created_by: Some("user:eve@default".to_owned()),
        grantor: None,
    };
    let end_us = world.now_us + 1_000_000_000;
    world.accept(Command::CreateToken(commands::CreateToken {
        hash: "aa".to_owned(),
        token: token("t-1", "invitation", Role::Invitation, Some(end_us)),
    }));
    let redeem = |invitation: &str, id: &str, user: &str| {
        Command::AcceptInvitation(commands::AcceptInvitation {
            invitation: invitation.to_owned(),
            hash: format!("hash of {id}"),
            // The invitation determines the role, regardless of the requested one.
            token: token(id, user, Role::PlatformAdmin, None),
        })
    };
    world.accept(redeem("t-1", "t-2", "ana"));
    assert_eq!(world.state.tokens()["hash of t-2"].role, Role::Member);
    let taken = world.reject(redeem("t-1", "t-3", "ana"));
    assert_eq!(taken.kind, RejectionKind::Conflict);
    // A member token cannot be used as an invitation.
    let rejection = world.reject(redeem("t-2", "t-3", "ben"));
    assert_eq!(rejection.kind, RejectionKind::NotFound);
    world.accept(redeem("t-1", "t-3", "ben"));
    world.accept(Command::NoteLogin(commands::NoteLogin {
        user: UserName::new("ben").expect("valid name"),
    }));
    assert!(
        world
            .audit()
            .iter()
            .any(|entry| entry.action == "user.login")
    );
    world.now_us = end_us;
    let rejection = world.reject(redeem("t-1", "t-4", "cem"));
    assert_eq!(rejection.kind, RejectionKind::NotFound);
}

#[test]
fn policy_dry_run_checks_past_runs_without_changing_state() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
    let run = |model: &str, memory_mib| WorkloadSpec {
        model: Some(model.to_owned()),
        gpu_memory_mib: memory_mib,
        ..gpus(1)
    };
    let old = world.submit(run("bert", Some(40_000)));
    world.now_us += 1_000_000;
    let since_us = world.now_us;
    let large = world.submit(run("bert", Some(40_000)));
    world.submit(run("bert", Some(10_000)));
    world.submit(run("gpt", Some(40_000)));
    let before = world.state.digest();
    let mut policy = world.state.policy().clone();
    policy.gpu_memory_caps_mib.insert("bert".to_owned(), 20_000);
    let rejected = |since_us| {
        let (checked, rejected) = world.state.dry_run_policy(
            &policy,
            world
                .state
                .runs()
                .values()
                .rev()
                .filter(|run| run.submitted_us >= since_us && run.spec.serving.is_none()),
            |_| Ok(()),
        );
        let rejected: Vec<String> = rejected.into_iter().map(|one| one.subject).collect();
        (checked, rejected)
    };
    assert_eq!(rejected(since_us), (3, vec![large.to_string()]));
    assert_eq!(rejected(0), (4, vec![large.to_string(), old.to_string()]));
    assert_eq!(world.state.digest(), before);
}

#[test]
fn time_limit_defaults_to_policy_value() {
    let limited = |time_limit_ms| WorkloadSpec {
        time_limit_ms,
        ..spec()
    };
    let mut world = World::new();
    world.join(describe("node-1", "default", "1xA100-80G"));
    let before = world.submit(spec());
    world.set_policy(|policy| policy.runs.time_limit_ms = Some(5_000));
    let own = world.submit(limited(Some(9_000)));
    let none = world.submit(limited(None));
    let limits = [before, own, none].map(|run| world.run(run).spec.time_limit_ms);
    assert_eq!(limits, [None, Some(9_000), Some(5_000)]);
}
