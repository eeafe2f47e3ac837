//! Which tenants may call a deployment.

use super::rollout::*;
use coordinator_admission::releases::{DeployRequest, Goal};
use coordinator_core::commands::{self, Command};
use coordinator_fixtures::*;
use platform_spec::{DeploymentAccess, TenantName};

fn with_access(version: u64, access: &str) -> DeployRequest {
    DeployRequest {
        access: Some(DeploymentAccess::parse(access).unwrap()),
        ..request(version)
    }
}

fn set_access(access: &str) -> Command {
    Command::SetAccess(commands::SetAccess {
        model: model("churn"),
        access: DeploymentAccess::parse(access).unwrap(),
        reason: None,
    })
}

fn allowed(world: &World, version: u64) -> String {
    let deployment = &world.state.deployments()[&model("churn")];
    let tenants = world
        .state
        .allowed_tenants(deployment, release(world, version));
    tenants
        .map_or(DeploymentAccess::All, DeploymentAccess::Tenants)
        .to_string()
}

#[test]
fn restriction_survives_a_redeployment_and_a_rollback() {
    let mut world = world();
    roll_out(&mut world, 1);
    assert_eq!(allowed(&world, 1), "all");

    world.accept(set_access("tenant"));
    roll_out(&mut world, 2);
    world.accept(canary_verdict(2, 10, true));
    world.accept(canary_verdict(2, 50, true));
    assert_eq!(allowed(&world, 2), "default");

    world.accept(Command::RollBack(commands::RollBack {
        model: model("churn"),
        reason: String::new(),
    }));
    assert_eq!(allowed(&world, 1), "default");
}

#[test]
fn staged_access_reaches_production_only_with_the_promotion() {
    let mut world = world();
    roll_out(&mut world, 1);
    world.accept(deploy(DeployRequest {
        goal: Goal::Staging,
        ..with_access(2, "tenant")
    }));
    assert_eq!([allowed(&world, 1), allowed(&world, 2)], ["all", "default"]);

    world.accept(deploy(request(2)));
    assert_eq!(
        [allowed(&world, 1), allowed(&world, 2)],
        ["default", "default"]
    );
}

#[test]
fn unapproved_release_does_not_open_a_deployment() {
    let mut world = world();
    world.accept(deploy(with_access(1, "tenant")));
    world.accept(deploy(DeployRequest {
        bypass_pipeline: true,
        ..with_access(2, "all")
    }));
    assert_eq!(allowed(&world, 1), "default");
}

#[test]
fn policy_applies_until_a_deployment_has_its_own_access() {
    let mut world = world();
    world.set_policy(|policy| policy.serving.access = DeploymentAccess::parse("tenant").ok());
    roll_out(&mut world, 1);
    assert_eq!(allowed(&world, 1), "default");

    world.accept(set_access("all"));
    world.accept(deploy(request(2)));
    assert_eq!(allowed(&world, 2), "all");
}

#[test]
fn access_needs_known_tenants_and_follows_the_tree() {
    let name = |name| TenantName::new(name).unwrap();
    let mut world = world();
    assert!(
        world
            .reject(deploy(with_access(1, "nlp")))
            .message
            .contains("does not exist")
    );
    world.tenant("nlp");
    world.accept(deploy(with_access(1, "nlp")));
    world.reject(set_access("nlp,vision"));

    let index = world.state.routes_index();
    world.accept(Command::CreateTenant(commands::CreateTenant {
        tenant: name("speech"),
        parent: Some(name("nlp")),
        weight: None,
    }));
    assert!(world.state.routes_index() > index);
    assert_eq!(allowed(&world, 1), "default,nlp,speech");
    assert!(!world.state.is_hidden_from("churn", &name("speech")));
    assert!(world.state.is_hidden_from("churn", &name("vision")));
}
