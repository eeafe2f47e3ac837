//! Budgets of users and tokens, and owned cost tags.

use crate::deployments::rollout::{deploy, release, request, start_replicas, validate};
use coordinator_admission::releases::Goal;
use coordinator_core::access::Token;
use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope, charge_micro};
use coordinator_core::commands::{self, Command};
use coordinator_core::runs::{EndKind, RunOutcome};
use coordinator_fixtures::stored::{decode_state, encode_state};
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, explain};
use platform_spec::{HOUR_US, QUOTAS_LEVEL, Role, RunId, Spender, WorkloadSpec};

const GPU_HOUR_MICRO: u64 = 2_500_000;
const TOKEN: &str = "token-1";
const SUCCESS: EndKind = EndKind::Exited { code: 0 };

/// Has the tenants ads, default, and nlp below default.
fn world() -> World {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.accept(Command::AdoptRules(commands::AdoptRules {
        level: QUOTAS_LEVEL,
    }));
    world.tenant("ads");
    world.accept(Command::CreateTenant(commands::CreateTenant {
        tenant: tenant_name("nlp"),
        parent: Some(tenant_name("default")),
        weight: None,
    }));
    world
}

fn spent_by(person: &str, tokens: &[&str], spec: WorkloadSpec) -> WorkloadSpec {
    let spender = Spender {
        person: person.parse().unwrap(),
        limited_tokens: tokens.iter().map(ToString::to_string).collect(),
    };
    WorkloadSpec {
        spender: Some(spender),
        ..spec
    }
}

fn set_budget(budget: Budget) -> Command {
    Command::SetBudget(commands::SetBudget {
        budget: Box::new(budget),
    })
}

fn user_budget(user: &str, gpu_hours: u64) -> Command {
    set_budget(Budget {
        name: "personal".to_owned(),
        scope: BudgetScope::User {
            tenant: tenant_name("default"),
            user: user.parse().unwrap(),
        },
        amount_micro: gpu_hours * GPU_HOUR_MICRO,
        period: BudgetPeriod::Month,
        warn_at_percent: 80,
        stop: true,
        stop_production: false,
        created_us: 0,
    })
}

fn limited_token(role: Role, gpu_hours: u64) -> Command {
    let token = Token {
        id: TOKEN.to_owned(),
        user: "ci".parse().unwrap(),
        tenant: tenant_name("default"),
        role,
        created_us: 0,
        expires_us: None,
        revoked: false,
        created_by: None,
        grantor: None,
    };
    Command::CreateLimitedToken(commands::CreateLimitedToken {
        create: Box::new(commands::CreateToken {
            hash: "a".repeat(64),
            token,
        }),
        budget_micro: Some(gpu_hours * GPU_HOUR_MICRO),
        max_gpu_milli: Some(4_000),
    })
}

fn spent_micro(world: &World, name: &str) -> u64 {
    charge_micro(world.state.budget(name).unwrap().meter.spent(world.now_us))
}

fn archive(world: &mut World, run: RunId) {
    world.accept(Command::ArchiveRuns(commands::ArchiveRuns {
        runs: [run].into(),
        erased: [].into(),
    }));
    assert!(world.state.is_archived(run));
}

#[test]
fn user_budget_counts_archived_runs_but_not_namesakes_or_colleagues() {
    let mut world = world();
    let runs = [("default", "eve"), ("default", "bo"), ("nlp", "eve")]
        .map(|(tenant, person)| world.submit_for(tenant, spent_by(person, &[], gpus(1))));
    world.plan_and_place();
    world.now_us += HOUR_US;
    for run in runs {
        world.end(run, 0, SUCCESS);
        archive(&mut world, run);
    }

    world.accept(user_budget("eve", 1));
    assert_eq!(spent_micro(&world, "personal"), GPU_HOUR_MICRO);
    world.reject(submit(spent_by("eve", &[], gpus(1))));
    world.submit(spent_by("bo", &[], gpus(1)));
    world.submit_for("nlp", spent_by("eve", &[], gpus(1)));
}

#[test]
fn user_budget_follows_runs_that_have_no_spender() {
    let mut world = world();
    let active = world.submit(gpus(1));
    world.plan_and_place();
    let queued = world.submit(gpus(1));
    world.now_us += HOUR_US;

    world.accept(user_budget(world.run(active).user.as_str(), 100));
    let later = world.submit(gpus(1));
    world.plan_and_place();
    world.now_us += HOUR_US;
    for run in [active, queued, later] {
        world.end(run, 0, SUCCESS);
    }

    world.now_us += HOUR_US;
    assert_eq!(spent_micro(&world, "personal"), 4 * GPU_HOUR_MICRO);
}

#[test]
fn spent_token_budget_stops_its_runs_after_revocation_and_restart() {
    let mut world = world();
    world.accept(limited_token(Role::Member, 1));
    let active = world.submit(spent_by("eve", &[TOKEN], gpus(1)));
    let unlimited = world.submit(spent_by("eve", &[], gpus(3)));
    world.plan_and_place();
    let queued = world.submit(spent_by("eve", &[TOKEN], gpus(1)));
    world.accept(Command::RevokeToken(commands::RevokeToken {
        id: TOKEN.to_owned(),
    }));
    world.state = decode_state(&encode_state(&world.state));
    assert_eq!(
        world.state.live_copy().token_gpu_limit_milli(TOKEN),
        Some(4_000)
    );

    // Another entry notices first that the budget is spent.
    world.now_us += HOUR_US;
    world.tenant("vision");
    assert!(world.state.has_due_cost_event(world.now_us));
    world.accept(Command::Tick);
    assert!(!world.state.has_due_cost_event(world.now_us));

    world.end(active, 0, EndKind::Stopped);
    assert_eq!(world.outcome(active), Some(RunOutcome::Cancelled));
    assert_eq!(world.run(unlimited).cancelled, None);
    assert_eq!(world.plan_and_place(), []);
    assert_eq!(
        explain(&world.state, world.run(queued)).tier,
        WaitKind::OverBudget
    );

    archive(&mut world, active);
    let budget = world.state.budget(TOKEN).unwrap().budget.clone();
    world.reject(set_budget(Budget {
        period: BudgetPeriod::Week,
        ..budget.clone()
    }));
    world.accept(set_budget(Budget {
        amount_micro: 2 * GPU_HOUR_MICRO,
        ..budget
    }));
    assert_eq!(spent_micro(&world, TOKEN), GPU_HOUR_MICRO);
    assert_eq!(world.plan_and_place(), [queued]);
}

#[test]
fn spent_token_budget_stops_staging_but_not_production() {
    for goal in [Goal::Staging, Goal::Production] {
        let mut world = world();
        world.accept(limited_token(Role::Member, 1));
        let mut request = request(1);
        request.goal = goal;
        request.overrides.gpus = Some(1);
        request.spender = spent_by("eve", &[TOKEN], spec()).spender;
        world.accept(deploy(request));
        validate(&mut world, 1, 0);
        start_replicas(&mut world);
        let replica = *release(&world, 1).runs.first().unwrap();

        world.now_us += HOUR_US;
        world.accept(Command::Tick);
        assert!(world.state.budget(TOKEN).unwrap().blocks_runs());
        assert_eq!(
            world.run(replica).cancelled.is_some(),
            goal == Goal::Staging
        );
        assert!(!world.state.has_due_cost_event(world.now_us));
    }
}

#[test]
fn invalid_limits_create_no_token() {
    let mut world = world();
    world.reject(limited_token(Role::Member, 0));
    world.reject(limited_token(Role::TenantAdmin, 1));
    assert!(world.state.tokens().is_empty());
    assert_eq!(world.state.budgets().count(), 0);
}

fn own(tenant: &str, teams: &[&str]) -> Command {
    let tags = teams
        .iter()
        .map(|team| ("team".to_owned(), (*team).to_owned()))
        .collect();
    Command::SetOwnedTags(commands::SetOwnedTags {
        tenant: tenant_name(tenant),
        tags,
    })
}

fn tagged(team: &str) -> WorkloadSpec {
    WorkloadSpec {
        tags: [("team".to_owned(), team.to_owned())].into(),
        ..gpus(1)
    }
}

#[test]
fn owned_tag_is_reserved_for_a_subtree_until_it_is_released() {
    let mut world = world();
    let earlier = world.submit_for("ads", tagged("search"));
    world.accept(own("default", &["search"]));
    world.state = decode_state(&encode_state(&world.state));

    world.submit_for("nlp", tagged("search"));
    assert!(
        world
            .state
            .admit(&tenant_name("ads"), None, tagged("search"))
            .is_err()
    );
    world.reject(own("ads", &["search"]));

    let owner = tenant_name("default");
    assert_eq!(
        world
            .state
            .foreign_tag_uses(&owner, &world.state.owned_tags(&owner)),
        [earlier.to_string()]
    );
    assert!(world.plan_and_place().contains(&earlier));

    world.accept(own("default", &[]));
    world.submit_for("ads", tagged("search"));
}

#[test]
fn owned_tag_applies_to_arrays_and_releases() {
    let mut world = world();
    world.accept(own("nlp", &["nlp"]));
    for command in [submit_array("0-1", tagged("nlp")), deploy(request(1))] {
        assert!(
            world
                .reject(command)
                .message
                .ends_with("belongs to tenant nlp")
        );
    }
}

#[test]
fn unowned_tag_warns_only_if_it_names_an_unrelated_tenant() {
    let world = world();
    for (tenant, team, count) in [
        ("ads", "nlp", 1),
        ("ads", "ads", 0),
        ("default", "nlp", 0),
        ("ads", "default", 0),
        ("ads", "search", 0),
    ] {
        let admitted = world
            .state
            .admit(&tenant_name(tenant), None, tagged(team))
            .unwrap();
        assert_eq!(admitted.warnings.len(), count, "{tenant} with team={team}");
    }
}
