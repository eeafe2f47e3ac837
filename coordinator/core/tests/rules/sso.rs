//! Sign-on: who gets which name, tenant and role, and what ends with a person's access.

use coordinator_core::access::{Grantor, Token};
use coordinator_core::commands::{
    AcceptInvitation, AdoptRules, Command, CreateToken, EndAccess, LinkAccount, NoteTokenUses,
    RenewAccount, RenewToken, RevokeToken, SetSignOn, SignOn,
};
use coordinator_core::notifications::{ChannelOwner, Topic};
use coordinator_core::sso::Profile;
use coordinator_fixtures::*;
use platform_spec::{GroupRule, INTEGRITY_LEVEL, Role, SignOnSettings, UserName};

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
    Command::SetSignOn(SetSignOn {
        policy_version: world.state.policy().version,
        settings: Some(Box::new(settings)),
        sealed_secret: Some(b"sealed".to_vec()),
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

/// The token gets `id` as its id and its hash.
fn sign_on(id: &str, subject: &str, name: &str, groups: &[&str]) -> Command {
    Command::SignOn(SignOn {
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
    })
}

fn end_ana(confirmed_us: Option<u64>) -> Command {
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

/// Whom a token speaks for now: `ana nlp member`, or `-`.
fn rights(world: &World, id: &str) -> String {
    let token = world.state.tokens().get(id);
    let token = token.filter(|token| token.holds(world.now_us));
    token.map_or("-".to_owned(), |token| {
        format!("{} {} {}", token.user, token.tenant, token.role.as_str())
    })
}

fn anas_role(world: &World, tenant: &str) -> Option<Role> {
    let tenant = tenant_name(tenant);
    world.state.role_of(&user("ana"), &tenant, world.now_us)
}

#[test]
fn a_channel_follows_its_owner_to_another_tenant_and_outlives_their_token() {
    let mut world = world();
    world.accept(sign_on("t1", "s-1", "ana", &["nlp"]));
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
fn the_highest_role_counts_and_the_first_rule_among_equals() {
    let mut world = world();
    world.accept(sign_on("a", "1", "ana", &["vision", "nlp"]));
    world.accept(sign_on("b", "2", "bob", &["vision", "leads"]));
    assert_eq!(rights(&world, "a"), "ana nlp member");
    assert_eq!(rights(&world, "b"), "bob nlp tenant-admin");
    let refusal = world.refuse(sign_on("c", "3", "cy", &["sales"]));
    assert!(refusal.message.contains(r#"["sales"]"#), "{refusal:?}");
}

#[test]
fn tokens_expire_without_the_provider_and_schedules_keep_their_owners_role() {
    let mut world = world();
    world.accept(sign_on("a", "1", "ana", &["nlp"]));
    world.now_us += HOUR_US;
    assert_eq!(rights(&world, "a"), "-");
    assert_eq!(anas_role(&world, "nlp"), Some(Role::Member));
    world.accept(renew_ana(&world, &["nlp"]));
    assert_eq!(rights(&world, "a"), "ana nlp member");

    world.now_us += 30 * DAY_US;
    world.accept(renew_ana(&world, &["nlp"]));
    assert_eq!(rights(&world, "a"), "-", "a session ends after 30 days");
    assert_eq!(anas_role(&world, "nlp"), Some(Role::Member));
    world.now_us += 90 * DAY_US;
    assert_eq!(anas_role(&world, "nlp"), None);
}

#[test]
fn a_change_of_groups_moves_tokens_and_revokes_what_allows_more() {
    let mut world = world();
    world.accept(sign_on("a", "1", "ana", &["leads"]));
    world.accept(create("admin", "ana", "nlp", Role::TenantAdmin));
    world.accept(create("member", "ana", "nlp", Role::Member));
    world.accept(create("invitation", "invitation", "nlp", Role::Invitation));
    world.refuse(create("more", "ana", "nlp", Role::PlatformAdmin));
    world.refuse(create("elsewhere", "ana", "vision", Role::Member));
    let all = |world: &World| ["a", "admin", "member", "invitation"].map(|id| rights(world, id));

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
fn who_leaves_loses_all_their_tokens_for_good_and_machines_keep_theirs() {
    let mut world = world();
    world.accept(sign_on("a", "1", "ana", &["leads"]));
    world.accept(create("own", "ana", "nlp", Role::Member));
    world.accept(create("invitation", "invitation", "nlp", Role::Invitation));
    world.accept(create("ci", "ci", "nlp", Role::Member));
    let late = renew_ana(&world, &["leads"]);
    world.accept(end_ana(None));
    world.refuse(late);
    assert_eq!(anas_role(&world, "nlp"), None);
    world.refuse(create("new", "ana", "nlp", Role::Member));

    world.accept(sign_on("back", "1", "renamed", &["leads"]));
    assert_eq!(
        ["a", "own", "invitation", "ci", "back"].map(|id| rights(&world, id)),
        ["-", "-", "-", "ci nlp member", "ana nlp tenant-admin"]
    );
}

#[test]
fn an_answer_about_an_older_refresh_token_does_not_end_a_newer_login() {
    let mut world = world();
    world.accept(sign_on("a", "1", "ana", &["nlp"]));
    let asked_us = world.now_us;
    world.now_us += 1;
    world.accept(sign_on("b", "1", "ana", &["nlp"]));
    world.refuse(end_ana(Some(asked_us)));
}

#[test]
fn nobody_gets_a_name_that_is_in_use_unless_an_administrator_links_it() {
    let mut world = world();
    world.accept(sign_on("a", "1", "ana", &["nlp"]));
    world.accept(create("old", "bob", "vision", Role::Member));
    for name in ["ana", "bob", "Not a name"] {
        let refusal = world.refuse(sign_on("x", "2", name, &["nlp"]));
        assert!(refusal.hint.unwrap().contains("sign-on link"), "{name}");
    }
    world.accept(create(
        "invitation",
        "invitation",
        "vision",
        Role::Invitation,
    ));
    world.refuse(Command::AcceptInvitation(AcceptInvitation {
        invitation: "invitation".to_owned(),
        hash: "x".to_owned(),
        token: token("x", "ana", "vision", Role::Member),
    }));

    world.refuse(link("bob", "1"));
    world.accept(link("bob", "2"));
    world.accept(sign_on("b", "2", "robert", &["vision"]));
    assert_eq!(rights(&world, "b"), "bob vision member");
    assert_eq!(rights(&world, "old"), "bob vision member");

    world.accept(create("one", "cy", "nlp", Role::Member));
    world.accept(create("other", "cy", "vision", Role::Member));
    world.refuse(link("cy", "3"));
}

#[test]
fn new_settings_apply_at_once_and_another_providers_subjects_are_other_people() {
    let mut world = world();
    world.accept(sign_on("a", "1", "ana", &["nlp"]));
    let outdated = set(&world, |_| {});
    world.accept(set(&world, |new| new.groups[0].role = Role::Viewer));
    assert_eq!(rights(&world, "a"), "ana nlp viewer");
    world.refuse(outdated);
    world.refuse(set(&world, |new| new.groups[0].role = Role::Agent));
    world.refuse(set(&world, |new| {
        new.groups[0].tenant = tenant_name("none")
    }));
    world.refuse(set(&world, |new| new.groups[0].group = "vision".to_owned()));
    world.refuse(set(&world, |new| new.token_life_ms = u64::MAX));

    let other = "https://other.example";
    world.accept(set(&world, |new| new.issuer = other.to_owned()));
    assert_eq!(rights(&world, "a"), "-");
    let mut login = sign_on("b", "1", "ana", &["nlp"]);
    world.refuse(login.clone());
    if let Command::SignOn(login) = &mut login {
        login.issuer = other.to_owned();
    }
    world.refuse(login.clone());
    world.accept(link("ana", "1"));
    world.accept(login);
    assert_eq!(rights(&world, "b"), "ana nlp member");
}

#[test]
fn logins_do_not_grow_the_state_without_bound() {
    let mut world = world();
    for number in 0..60 {
        world.now_us += 1;
        let id = number.to_string();
        world.accept(sign_on(&id, "1", "ana", &["nlp"]));
        let used_us = [(id, world.now_us)].into();
        world.accept(Command::NoteTokenUses(NoteTokenUses { used_us }));
    }
    assert_eq!(world.state.tokens().len(), 50);
    assert_eq!(rights(&world, "10"), "ana nlp member");
    assert_eq!(world.state.last_use_us("9"), None);
    assert_eq!(world.state.last_use_us("59"), Some(world.now_us));
}

/// A member's token that ana has delegated.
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
fn a_delegated_token_survives_a_logout_and_ends_with_a_change_of_tenant() {
    let mut world = world();
    world.accept(Command::AdoptRules(AdoptRules {
        level: INTEGRITY_LEVEL,
    }));
    world.accept(sign_on("session", "s-1", "ana", &["nlp"]));
    world.accept(delegate("service", "shop"));
    world.accept(revoke("session"));
    assert!(is_valid(&world, "service"));
    for group in ["vision", "nlp"] {
        world.accept(renew_ana(&world, &[group]));
        assert!(!is_valid(&world, "service"));
    }
}

#[test]
fn delegated_tokens_and_invitations_are_suspended_while_their_grantor_has_expired() {
    let mut world = world();
    let renew = |expires_us| {
        Command::RenewToken(RenewToken {
            id: "own".to_owned(),
            expires_us,
        })
    };
    world.accept(create("own", "ana", "nlp", Role::TenantAdmin));
    // As earlier releases stored it: without a grantor.
    world.accept(create("link", "invitation", "nlp", Role::Invitation));
    world.accept(delegate("script", "ana"));
    world.accept(renew(DAY_US));
    world.now_us = 2 * DAY_US;
    assert!(!is_valid(&world, "script") && !is_valid(&world, "link"));
    assert_eq!(anas_role(&world, "nlp"), None);
    world.accept(renew(3 * DAY_US));
    assert!(is_valid(&world, "script") && is_valid(&world, "link"));
    world.accept(revoke("own"));
    assert!(world.refuse(renew(4 * DAY_US)).message.contains("revoked"));
}
