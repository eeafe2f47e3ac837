//! SSO: assignment of user names, tenants and roles, and access revocation.

use coordinator_core::access::{Grantor, Token};
use coordinator_core::commands::{
    AcceptInvitation, AdoptRules, Command, CreateToken, EndAccess, LinkAccount, NoteTokenUses,
    RenewAccount, RenewToken, RevokeToken, SetSso, SsoLogin,
};
use coordinator_core::notifications::{ChannelOwner, Topic};
use coordinator_core::sso::{Profile, RefreshFailure};
use coordinator_fixtures::*;
use platform_spec::{GroupRule, INTEGRITY_LEVEL, OPERATIONS_LEVEL, Role, SignOnSettings, UserName};

const ISSUER: &str = "https://id.example";
const HOUR_US: u64 = 3_600 * 1_000_000;
const DAY_US: u64 = 24 * HOUR_US;

fn user(name: &str) -> UserName {
    UserName::new(name).unwrap()
}

fn set(world: &World, change: impl FnOnce(&mut SignOnSettings)) -> Command {
    let rule = |group: &str, tenant, role| GroupRule {
        group: group.to_owned(),
        tenant: tenant_name(tenant),
        role,
    };
    let mut settings = SignOnSettings {
        issuer: ISSUER.to_owned(),
        client_id: "platform".to_owned(),
        user_claim: "preferred_username".to_owned(),
        groups_claim: "groups".to_owned(),
        token_life_ms: HOUR_US / 1000,
        groups: vec![
            rule("nlp", "nlp", Role::Member),
            rule("vision", "vision", Role::Member),
            rule("leads", "nlp", Role::TenantAdmin),
        ],
        ..SignOnSettings::default()
    };
    change(&mut settings);
    Command::SetSignOn(SetSso {
        policy_version: world.state.policy().version,
        settings: Some(Box::new(settings)),
        sealed_secret: Some(b"sealed".to_vec()),
        extension: None,
    })
}

fn world() -> World {
    let mut world = World::new();
    world.tenant("nlp");
    world.tenant("vision");
    world.accept(set(&world, |_| {}));
    world
}

fn profile(subject: &str, groups: &[&str]) -> Box<Profile> {
    Box::new(Profile {
        subject: subject.to_owned(),
        email: None,
        name: None,
        groups: groups.iter().map(|group| (*group).to_owned()).collect(),
    })
}

/// Builds a login command that uses `id` as both the token id and its hash.
fn log_in(id: &str, subject: &str, name: &str, groups: &[&str]) -> Command {
    Command::SignOn(SsoLogin {
        issuer: ISSUER.to_owned(),
        profile: profile(subject, groups),
        suggested_name: name.to_owned(),
        sealed_refresh: Some(vec![1]),
        token: id.to_owned(),
        hash: id.to_owned(),
    })
}

fn renew_ana(world: &World, groups: &[&str]) -> Command {
    let account = world.state.account(&user("ana")).unwrap();
    Command::RenewAccount(RenewAccount {
        user: user("ana"),
        confirmed_us: account.confirmed_us,
        profile: Some(profile(&account.subject, groups)),
        sealed_refresh: None,
        failure: None,
    })
}

fn deactivate_ana(confirmed_us: Option<u64>) -> Command {
    Command::EndAccess(EndAccess {
        user: user("ana"),
        confirmed_us,
        reason: None,
    })
}

fn link(name: &str, subject: &str) -> Command {
    let (user, subject) = (user(name), subject.to_owned());
    Command::LinkAccount(LinkAccount { user, subject })
}

/// A token that ana has created.
fn token(id: &str, name: &str, tenant: &str, role: Role) -> Token {
    Token {
        id: id.to_owned(),
        user: user(name),
        tenant: tenant_name(tenant),
        role,
        created_us: 0,
        expires_us: Some(365 * DAY_US),
        revoked: false,
        created_by: Some("user:ana@nlp".to_owned()),
        grantor: None,
    }
}

fn create(id: &str, name: &str, tenant: &str, role: Role) -> Command {
    let (hash, token) = (id.to_owned(), token(id, name, tenant, role));
    Command::CreateToken(CreateToken { hash, token })
}

/// Returns the token's current identity, such as `ana nlp member`, or `-` if the token is invalid.
fn identity(world: &World, id: &str) -> String {
    let token = world.state.tokens().get(id);
    let token = token.filter(|token| token.is_active(world.now_us));
    token.map_or("-".to_owned(), |token| {
        format!("{} {} {}", token.user, token.tenant, token.role.as_str())
    })
}

fn anas_role(world: &World, tenant: &str) -> Option<Role> {
    let tenant = tenant_name(tenant);
    world.state.role_of(&user("ana"), &tenant, world.now_us)
}

#[test]
fn notification_channel_follows_owner_to_new_tenant_and_survives_token_expiry() {
    let mut world = world();
    world.accept(log_in("t1", "s-1", "ana", &["nlp"]));
    let [before, after] =
        ["nlp", "vision"].map(|one| ChannelOwner::User(user("ana"), tenant_name(one)));
    world.accept(super::notifications::set(
        &before,
        "chat",
        &[Topic::Node],
        false,
    ));
    world.accept(renew_ana(&world, &["vision"]));
    assert_eq!(world.state.notifications().channels[0].key.owner, after);
    let role = world.state.role_of_owner(&after, world.now_us + DAY_US);
    assert_eq!(role, Some(Role::Member));
}

#[test]
fn user_in_several_groups_gets_highest_role_and_first_rule_breaks_ties() {
    let mut world = world();
    world.accept(log_in("a", "1", "ana", &["vision", "nlp"]));
    world.accept(log_in("b", "2", "bob", &["vision", "leads"]));
    assert_eq!(identity(&world, "a"), "ana nlp member");
    assert_eq!(identity(&world, "b"), "bob nlp tenant-admin");
    let rejection = world.reject(log_in("c", "3", "cy", &["sales"]));
    assert!(rejection.message.contains(r#"["sales"]"#), "{rejection:?}");
}

#[test]
fn tokens_expire_during_identity_provider_outage_but_user_keeps_role() {
    let mut world = world();
    world.accept(log_in("a", "1", "ana", &["nlp"]));
    world.now_us += HOUR_US;
    assert_eq!(identity(&world, "a"), "-");
    assert_eq!(anas_role(&world, "nlp"), Some(Role::Member));
    world.accept(renew_ana(&world, &["nlp"]));
    assert_eq!(identity(&world, "a"), "ana nlp member");

    world.now_us += 30 * DAY_US;
    world.accept(renew_ana(&world, &["nlp"]));
    assert_eq!(identity(&world, "a"), "-", "a session ends after 30 days");
    assert_eq!(anas_role(&world, "nlp"), Some(Role::Member));
    world.now_us += 90 * DAY_US;
    assert_eq!(anas_role(&world, "nlp"), None);
}

#[test]
fn group_change_updates_sessions_and_revokes_overprivileged_tokens() {
    let mut world = world();
    world.accept(log_in("a", "1", "ana", &["leads"]));
    world.accept(create("admin", "ana", "nlp", Role::TenantAdmin));
    world.accept(create("member", "ana", "nlp", Role::Member));
    world.accept(create("invitation", "invitation", "nlp", Role::Invitation));
    world.reject(create("more", "ana", "nlp", Role::PlatformAdmin));
    world.reject(create("elsewhere", "ana", "vision", Role::Member));
    let all = |world: &World| ["a", "admin", "member", "invitation"].map(|id| identity(world, id));

    world.accept(renew_ana(&world, &["leads"]));
    assert!(!all(&world).contains(&"-".to_owned()));
    world.accept(renew_ana(&world, &["nlp"]));
    assert_eq!(all(&world), ["ana nlp member", "-", "ana nlp member", "-"]);
    world.accept(renew_ana(&world, &["vision"]));
    assert_eq!(all(&world), ["ana vision member", "-", "-", "-"]);
    assert_eq!(anas_role(&world, "nlp"), None);
    assert_eq!(anas_role(&world, "vision"), Some(Role::Member));
    world.accept(renew_ana(&world, &[]));
    assert_eq!(all(&world), ["-", "-", "-", "-"]);
}

#[test]
fn deactivation_revokes_user_tokens_but_not_service_tokens() {
    let mut world = world();
    world.accept(log_in("a", "1", "ana", &["leads"]));
    world.accept(create("own", "ana", "nlp", Role::Member));
    world.accept(create("invitation", "invitation", "nlp", Role::Invitation));
    world.accept(create("ci", "ci", "nlp", Role::Member));
    let late = renew_ana(&world, &["leads"]);
    world.accept(deactivate_ana(None));
    world.reject(late);
    assert_eq!(anas_role(&world, "nlp"), None);
    world.reject(create("new", "ana", "nlp", Role::Member));

    world.accept(log_in("back", "1", "renamed", &["leads"]));
    assert_eq!(
        ["a", "own", "invitation", "ci", "back"].map(|id| identity(&world, id)),
        ["-", "-", "-", "ci nlp member", "ana nlp tenant-admin"]
    );
}

#[test]
fn stale_refresh_failure_does_not_end_newer_login() {
    let mut world = world();
    world.accept(log_in("a", "1", "ana", &["nlp"]));
    let refresh_us = world.now_us;
    world.now_us += 1;
    world.accept(log_in("b", "1", "ana", &["nlp"]));
    world.reject(deactivate_ana(Some(refresh_us)));
}

#[test]
fn login_under_existing_user_name_requires_admin_to_link_account() {
    let mut world = world();
    world.accept(log_in("a", "1", "ana", &["nlp"]));
    world.accept(create("old", "bob", "vision", Role::Member));
    for name in ["ana", "bob", "Not a name"] {
        let rejection = world.reject(log_in("x", "2", name, &["nlp"]));
        assert!(rejection.hint.unwrap().contains("sso link"), "{name}");
    }
    world.accept(create(
        "invitation",
        "invitation",
        "vision",
        Role::Invitation,
    ));
    world.reject(Command::AcceptInvitation(AcceptInvitation {
        invitation: "invitation".to_owned(),
        hash: "x".to_owned(),
        token: token("x", "ana", "vision", Role::Member),
    }));

    world.reject(link("bob", "1"));
    world.accept(link("bob", "2"));
    world.accept(log_in("b", "2", "robert", &["vision"]));
    assert_eq!(identity(&world, "b"), "bob vision member");
    assert_eq!(identity(&world, "old"), "bob vision member");

    world.accept(create("one", "cy", "nlp", Role::Member));
    world.accept(create("other", "cy", "vision", Role::Member));
    world.reject(link("cy", "3"));
}

#[test]
fn settings_apply_immediately_and_new_identity_provider_requires_relinking_users() {
    let mut world = world();
    world.accept(log_in("a", "1", "ana", &["nlp"]));
    let outdated = set(&world, |_| {});
    world.accept(set(&world, |new| new.groups[0].role = Role::Viewer));
    assert_eq!(identity(&world, "a"), "ana nlp viewer");
    world.reject(outdated);
    world.reject(set(&world, |new| new.groups[0].role = Role::Agent));
    world.reject(set(&world, |new| {
        new.groups[0].tenant = tenant_name("none")
    }));
    world.reject(set(&world, |new| new.groups[0].group = "vision".to_owned()));
    world.reject(set(&world, |new| new.token_life_ms = u64::MAX));

    let other = "https://other.example";
    world.accept(set(&world, |new| new.issuer = other.to_owned()));
    assert_eq!(identity(&world, "a"), "-");
    let mut login = log_in("b", "1", "ana", &["nlp"]);
    world.reject(login.clone());
    if let Command::SignOn(login) = &mut login {
        login.issuer = other.to_owned();
    }
    world.reject(login.clone());
    world.accept(link("ana", "1"));
    world.accept(login);
    assert_eq!(identity(&world, "b"), "ana nlp member");
}

#[test]
fn limits_sessions_per_user() {
    let mut world = world();
    for number in 0..60 {
        world.now_us += 1;
        let id = number.to_string();
        world.accept(log_in(&id, "1", "ana", &["nlp"]));
        let used_us = [(id, world.now_us)].into();
        world.accept(Command::NoteTokenUses(NoteTokenUses { used_us }));
    }
    assert_eq!(world.state.tokens().len(), 50);
    assert_eq!(identity(&world, "10"), "ana nlp member");
    assert_eq!(world.state.last_use_us("9"), None);
    assert_eq!(world.state.last_use_us("59"), Some(world.now_us));
}

/// Builds the command by which the user `ana` creates a delegated token with the member role.
fn delegate(id: &str, name: &str) -> Command {
    let mut token = token(id, name, "nlp", Role::Member);
    token.grantor = Some(Box::new(Grantor {
        user: user("ana"),
        tenant: tenant_name("nlp"),
        role: Role::Member,
        parent: None,
    }));
    Command::CreateToken(CreateToken {
        hash: id.to_owned(),
        token,
    })
}

fn is_valid(world: &World, id: &str) -> bool {
    world
        .state
        .is_valid(&world.state.tokens()[id], world.now_us)
}

fn revoke(id: &str) -> Command {
    Command::RevokeToken(RevokeToken { id: id.to_owned() })
}

#[test]
fn service_token_survives_its_creators_logout_but_not_their_move_to_another_tenant() {
    let mut world = world();
    world.accept(Command::AdoptRules(AdoptRules {
        level: INTEGRITY_LEVEL,
    }));
    world.accept(log_in("session", "s-1", "ana", &["nlp"]));
    world.accept(delegate("service", "shop"));
    world.accept(revoke("session"));
    assert!(is_valid(&world, "service"));
    for group in ["vision", "nlp"] {
        world.accept(renew_ana(&world, &[group]));
        assert!(!is_valid(&world, "service"));
    }
}

#[test]
fn delegated_tokens_and_invitations_are_suspended_when_issuer_access_expires() {
    let mut world = world();
    let renew = |expires_us| {
        Command::RenewToken(RenewToken {
            id: "own".to_owned(),
            expires_us,
        })
    };
    world.accept(create("own", "ana", "nlp", Role::TenantAdmin));
    // Earlier releases did not store who granted an invitation.
    world.accept(create("link", "invitation", "nlp", Role::Invitation));
    world.accept(delegate("script", "ana"));
    world.accept(renew(DAY_US));
    world.now_us = 2 * DAY_US;
    assert!(!is_valid(&world, "script") && !is_valid(&world, "link"));
    assert_eq!(anas_role(&world, "nlp"), None);
    world.accept(renew(3 * DAY_US));
    assert!(is_valid(&world, "script") && is_valid(&world, "link"));
    world.accept(revoke("own"));
    assert!(world.reject(renew(4 * DAY_US)).message.contains("revoked"));
}

/// Upgrades a cluster in which ana, last confirmed 30 days ago, has a token of her own and one for a service.
fn upgraded_world() -> World {
    let mut world = world();
    world.accept(log_in("session", "1", "ana", &["nlp"]));
    world.accept(create("own", "ana", "nlp", Role::Member));
    world.accept(delegate("service", "shop"));
    world.now_us += 30 * DAY_US;
    world.accept(Command::AdoptRules(AdoptRules {
        level: OPERATIONS_LEVEL,
    }));
    world
}

/// Returns whether ana's own token, her service's token and her schedules have access.
fn access(world: &World) -> [bool; 3] {
    [
        is_valid(world, "own"),
        is_valid(world, "service"),
        anas_role(world, "nlp").is_some(),
    ]
}

#[test]
fn unconfirmed_access_is_suspended_a_week_after_the_upgrade_and_can_be_restored() {
    let mut world = upgraded_world();
    world.now_us += 7 * DAY_US - HOUR_US;
    assert_eq!(access(&world), [true; 3]);
    world.now_us += 2 * HOUR_US;
    assert_eq!(access(&world), [false; 3]);
    // Setting a new client secret must not revoke the suspended tokens.
    world.accept(set(&world, |_| {}));
    world.accept(renew_ana(&world, &["nlp"]));
    assert_eq!(access(&world), [true; 3]);

    world.now_us += 8 * DAY_US;
    world.accept(deactivate_ana(None));
    world.accept(log_in("back", "1", "ana", &["nlp"]));
    assert_eq!(access(&world), [false, false, true]);
}

#[test]
fn declined_refresh_suspends_only_tokens_in_the_users_name() {
    let mut world = upgraded_world();
    for declined in [false, true] {
        let error = "failed".to_owned();
        world.accept(Command::RenewAccount(RenewAccount {
            user: user("ana"),
            confirmed_us: world.state.account(&user("ana")).unwrap().confirmed_us,
            profile: None,
            sealed_refresh: None,
            failure: Some(Box::new(RefreshFailure { error, declined })),
        }));
        assert_eq!(access(&world), [!declined, true, true]);
    }
    world.accept(renew_ana(&world, &["nlp"]));
    world.now_us += DAY_US;
    assert_eq!(access(&world), [true; 3]);
}

#[test]
fn login_acts_in_the_tenant_of_each_group_until_the_group_is_lost() {
    let further = |world: &World, id: &str| {
        let token = world.state.token(id).unwrap();
        Vec::from_iter(world.state.further_roles(token, world.now_us))
    };
    let mut world = world();
    world.accept(Command::AdoptRules(AdoptRules {
        level: platform_spec::QUOTAS_LEVEL,
    }));
    world.accept(log_in("login", "s-1", "ana", &["leads", "vision"]));
    world.accept(create("home", "ana", "nlp", Role::TenantAdmin));
    world.accept(create("away", "ana", "vision", Role::Member));
    world.accept(renew_ana(&world, &["leads", "vision"]));

    assert_eq!(
        further(&world, "login"),
        [(tenant_name("vision"), Role::Member)]
    );
    assert_eq!(further(&world, "home"), []);
    assert_eq!(anas_role(&world, "vision"), Some(Role::Member));
    assert_eq!(identity(&world, "away"), "ana vision member");

    world.accept(renew_ana(&world, &["leads"]));
    assert_eq!(further(&world, "login"), []);
    assert_eq!(anas_role(&world, "vision"), None);
    assert_eq!(identity(&world, "away"), "-");
}

#[test]
fn auditor_mapping_waits_for_the_upgrade_and_ends_other_access() {
    let mut world = world();
    world.accept(log_in("login", "s-1", "ana", &["nlp"]));
    world.accept(create("script", "ana", "nlp", Role::Viewer));

    let mapping = set(&world, |settings| settings.groups[0].role = Role::Auditor);
    assert_eq!(mapping.feature_level(), platform_spec::QUOTAS_LEVEL);
    world.accept(mapping);
    assert_eq!(identity(&world, "login"), "ana nlp auditor");
    assert_eq!(identity(&world, "script"), "-");
}
