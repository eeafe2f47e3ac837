//! What platform engineers set: pools, tenants, quotas, the policy, tokens.

use coordinator_admission::RefusalKind;
use coordinator_core::access::Token;
use coordinator_core::commands::{self, Command, QuotaChange};
use coordinator_fixtures::*;
use platform_spec::{Policy, Role, TenantName, UserName, WorkloadSpec};

#[test]
fn a_policy_changes_only_from_the_version_in_force() {
    let mut world = World::new();
    let read = world.state.policy().clone();
    world.set_policy(|policy| policy.currency = "EUR".to_owned());
    assert_eq!(world.state.policy().version, 2);
    let refusal = world.refuse(Command::SetPolicy(commands::SetPolicy {
        policy: Box::new(read),
    }));
    assert_eq!(refusal.kind, RefusalKind::Conflict);
    assert_eq!(
        refusal.message,
        "the change is of policy version 1, and version 2 is in force"
    );
}

#[test]
fn a_policy_that_could_never_be_kept_is_refused() {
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
            "a wait of 5000 ms, at the longest 1 ms",
        ),
        (
            |p| p.retry.longest_wait_ms = u64::MAX,
            "at the longest 18446744073709551615 ms",
        ),
        (
            |p| p.runs.time_limit_ms = Some(0),
            "a time limit of 0 ms for all runs",
        ),
    ];
    for (change, expected) in table {
        let mut world = World::new();
        let mut policy = world.state.policy().clone();
        change(&mut policy);
        let checked = world.state.check_policy(&policy);
        let refusal = world.refuse(Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }));
        assert_eq!(checked, Err(refusal.clone()), "as a dry run says");
        assert_eq!(refusal.kind, RefusalKind::Invalid);
        assert!(refusal.message.contains(expected), "{refusal:?}");
    }
}

#[test]
fn pools_are_created_once_and_set_when_they_are_there() {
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
        world.refuse(set(Some(true), "x")).kind,
        RefusalKind::NotFound
    );
    world.accept(set(Some(false), "for the brave"));
    assert_eq!(
        world.refuse(set(Some(false), "x")).kind,
        RefusalKind::Conflict
    );
    world.accept(set(Some(true), "for all"));
    assert_eq!(world.state.pools()["gold"].description, "for all");
    assert_eq!(world.refuse(set(None, "a\u{7}")).kind, RefusalKind::Invalid);
    assert_eq!(
        world.refuse(set(None, &"a".repeat(501))).kind,
        RefusalKind::Invalid
    );
}

#[test]
fn tenants_and_quotas_name_what_is_not_there() {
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
        world.refuse(quota("nlp", "default", None)).kind,
        RefusalKind::NotFound
    );
    world.accept(Command::CreateTenant(commands::CreateTenant {
        tenant: tenant.clone(),
        parent: None,
        weight: None,
    }));
    let again = world.refuse(Command::CreateTenant(commands::CreateTenant {
        tenant: tenant.clone(),
        parent: None,
        weight: None,
    }));
    assert_eq!(again.message, "tenant nlp exists already");
    assert_eq!(
        world.refuse(quota("nlp", "gold", None)).kind,
        RefusalKind::NotFound
    );
    assert_eq!(
        world.refuse(quota("nlp", "default", Some(u64::MAX))).kind,
        RefusalKind::Invalid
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
fn tokens_are_added_once_and_withdrawn_for_good() {
    let mut world = World::new();
    let token = Token {
        id: "t-1".to_owned(),
        user: UserName::new("ana").expect("a good name"),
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
        world.refuse(create("aa", &token)).kind,
        RefusalKind::Conflict
    );
    assert_eq!(
        world.refuse(create("bb", &token)).kind,
        RefusalKind::Conflict
    );
    let stranger = Token {
        tenant: tenant_name("nobody"),
        ..token
    };
    assert_eq!(
        world.refuse(create("cc", &stranger)).kind,
        RefusalKind::NotFound
    );
    world.accept(Command::RevokeToken(commands::RevokeToken {
        id: "t-1".to_owned(),
    }));
    assert!(world.state.tokens()["aa"].revoked);
    let refusal = world.refuse(Command::RevokeToken(commands::RevokeToken {
        id: "t-9".to_owned(),
    }));
    assert_eq!(refusal.kind, RefusalKind::NotFound);
    assert!(
        world
            .audit()
            .iter()
            .all(|entry| !entry.detail.contains("aa")),
        "no hash in the audit"
    );
}

#[test]
fn an_invitation_gives_newcomers_tokens_of_their_own_until_it_ends() {
    let mut world = World::new();
    let token = |id: &str, user: &str, role: Role, expires_us: Option<u64>| Token {
        id: id.to_owned(),
        user: UserName::new(user).expect("a good name"),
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
    let answer = |invitation: &str, id: &str, user: &str| {
        Command::AcceptInvitation(commands::AcceptInvitation {
            invitation: invitation.to_owned(),
            hash: format!("hash of {id}"),
            // Whatever a newcomer asks, the invitation says what they may.
            token: token(id, user, Role::PlatformAdmin, None),
        })
    };
    world.accept(answer("t-1", "t-2", "ana"));
    assert_eq!(world.state.tokens()["hash of t-2"].role, Role::Member);
    let taken = world.refuse(answer("t-1", "t-3", "ana"));
    assert_eq!(taken.kind, RefusalKind::Conflict);
    // A member's own token invites nobody.
    let refusal = world.refuse(answer("t-2", "t-3", "ben"));
    assert_eq!(refusal.kind, RefusalKind::NotFound);
    world.accept(answer("t-1", "t-3", "ben"));
    world.accept(Command::NoteLogin(commands::NoteLogin {
        user: UserName::new("ben").expect("a good name"),
    }));
    assert!(
        world
            .audit()
            .iter()
            .any(|entry| entry.action == "user.login")
    );
    world.now_us = end_us;
    let refusal = world.refuse(answer("t-1", "t-4", "cem"));
    assert_eq!(refusal.kind, RefusalKind::NotFound);
}

#[test]
fn another_policy_is_tried_on_what_was_submitted_and_binds_nobody() {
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
    let refused = |since_us| {
        let (judged, refused) = world.state.rehearse(&policy, since_us, 100, |_| Ok(()));
        let refused: Vec<String> = refused.into_iter().map(|one| one.what).collect();
        (judged, refused)
    };
    assert_eq!(refused(since_us), (3, vec![large.to_string()]));
    assert_eq!(refused(0), (4, vec![large.to_string(), old.to_string()]));
    assert_eq!(world.state.digest(), before);
}

#[test]
fn a_run_that_names_no_time_limit_gets_the_one_of_the_policy() {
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
