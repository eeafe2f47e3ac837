//! Validation and usage accounting for hierarchical tenant quotas.

use coordinator_admission::RejectionKind;
use coordinator_core::commands;
use coordinator_core::commands::{Command, ParentChange, QuotaChange};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;

fn under(tenant: &str, parent: &str) -> Command {
    Command::SetTenant(commands::SetTenant {
        tenant: tenant_name(tenant),
        parent: ParentChange::Under(tenant_name(parent)),
        weight: None,
    })
}

fn set_weight(tenant: &str, weight: u32) -> Command {
    Command::SetTenant(commands::SetTenant {
        tenant: tenant_name(tenant),
        parent: ParentChange::Keep,
        weight: Some(weight),
    })
}

/// Creates a 16-GPU world with tenants `research/nlp`, `research/vision` and `guests`.
fn company() -> World {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G"), ("node-2", "8xA100-80G")]);
    for tenant in ["research", "nlp", "vision", "guests"] {
        world.tenant(tenant);
    }
    world.accept(under("nlp", "research"));
    world.accept(under("vision", "research"));
    world
}

#[test]
fn rejects_cycle_in_tenant_hierarchy() {
    let mut world = company();
    let rejection = world.reject(under("research", "nlp"));
    assert_eq!(rejection.kind, RejectionKind::Refused);
    assert_eq!(
        rejection.message,
        "moving tenant research under nlp would create a cycle: research under nlp under research"
    );
    world.reject(under("nlp", "nlp"));
    assert_eq!(
        world.reject(under("nlp", "nobody")).kind,
        RejectionKind::NotFound
    );
    assert_eq!(
        world.reject(under("nobody", "nlp")).kind,
        RejectionKind::NotFound
    );
}

#[test]
fn limits_tenant_hierarchy_depth() {
    let mut world = World::new();
    for level in 0..7 {
        world.tenant(&format!("level-{level}"));
    }
    for level in (1..6).rev() {
        world.accept(under(
            &format!("level-{level}"),
            &format!("level-{}", level - 1),
        ));
    }
    let rejection = world.reject(under("level-0", "level-6"));
    assert_eq!(
        rejection.message,
        "tenant level-0 under level-6 would make the hierarchy 7 levels deep"
    );
}

#[test]
fn rejects_out_of_range_weight() {
    let mut world = company();
    for weight in [0, 1_001, u32::MAX] {
        assert_eq!(
            world.reject(set_weight("nlp", weight)).kind,
            RejectionKind::Invalid
        );
    }
    world.accept(set_weight("nlp", 3));
    assert_eq!(world.state.tenants()[&tenant_name("nlp")].weight, 3);
}

#[test]
fn quota_must_fit_pool_and_parent_quota() {
    let mut world = company();
    world.quota("research", 10, None, None);
    let table = [
        (
            quota("guests", 7, None, None),
            "a quota of 7 GPUs for guests is more than pool default can guarantee: it has 16, and 10 are guaranteed to others",
            "0 to 6 GPUs",
        ),
        (
            quota("nlp", 11, None, None),
            "a quota of 11 GPUs for nlp does not fit into the 10 GPUs of research in pool default, of which 0 are guaranteed to others",
            "0 to 10 GPUs",
        ),
    ];
    for (change, message, allowed) in table {
        let rejection = world.reject(Command::SetQuota(change));
        assert_eq!(rejection.message, message);
        assert_eq!(rejection.allowed.as_deref(), Some(allowed));
    }
    world.quota("nlp", 6, None, None);
    world.quota("vision", 4, None, None);
    world.reject(Command::SetQuota(quota("vision", 5, None, None)));
    let rejection = world.reject(Command::SetQuota(quota("research", 9, None, None)));
    assert_eq!(
        rejection.message,
        "a quota of 9 GPUs for research is less than the 10 guaranteed to its sub-tenants in pool default"
    );
    // A moved tenant's quota must fit into its new parent's quota.
    world.quota("guests", 1, None, None);
    let rejection = world.reject(under("guests", "research"));
    assert!(
        rejection.message.contains("does not fit into the 10"),
        "{rejection:?}"
    );
}

#[test]
fn moving_tenant_validates_quotas_of_its_subtree() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
    for tenant in ["department", "team", "group", "company"] {
        world.tenant(tenant);
    }
    world.accept(under("team", "department"));
    world.accept(under("group", "team"));
    world.accept(under("department", "company"));
    world.quota("company", 8, None, None);
    world.quota("group", 6, None, None);
    let top = |tenant: &str| {
        Command::SetTenant(commands::SetTenant {
            tenant: tenant_name(tenant),
            parent: ParentChange::Top,
            weight: None,
        })
    };
    for tenant in ["group", "team", "department"] {
        let rejection = world.reject(top(tenant));
        assert_eq!(
            rejection.message,
            format!(
                "a quota of 6 GPUs for {tenant} is more than pool default can guarantee: it has 8, and 8 are guaranteed to others"
            )
        );
    }
    world.quota("company", 6, None, None);
    world.tenant("elsewhere");
    world.quota("elsewhere", 2, None, None);
    world.tenant("below");
    world.accept(under("below", "elsewhere"));
    // The moved quota must fit within the quota of the nearest ancestor that has a quota.
    let rejection = world.reject(under("team", "below"));
    assert!(
        rejection
            .message
            .contains("does not fit into the 2 GPUs of elsewhere"),
        "{rejection:?}"
    );
}

#[test]
fn allows_quota_in_pool_without_nodes() {
    let mut world = World::new();
    world.quota("nlp", 64, Some(96), Some(32));
}

#[test]
fn rejects_inconsistent_quota_settings() {
    let mut world = company();
    let base = quota("nlp", 4, None, None);
    let table: &[(QuotaChange, &str)] = &[
        (
            QuotaChange {
                limit_milli: Some(3_500),
                ..base.clone()
            },
            "a limit of 3.5 GPUs is below the quota of 4",
        ),
        (
            QuotaChange {
                lend_milli: Some(4_001),
                ..base.clone()
            },
            "a lending cap of 4.001 GPUs is more than the quota of 4",
        ),
        (
            QuotaChange {
                limit_milli: Some(u64::MAX),
                ..base.clone()
            },
            "a limit of 18446744073709551.615 GPUs is out of range",
        ),
        (
            QuotaChange {
                gpu_milli: None,
                limit_milli: Some(1_000),
                ..base.clone()
            },
            "cannot set a limit or a lending cap without a quota",
        ),
    ];
    for (change, message) in table {
        let rejection = world.reject(Command::SetQuota(change.clone()));
        assert_eq!(rejection.message, *message);
        assert_eq!(rejection.kind, RejectionKind::Invalid);
    }
}

#[test]
fn gpu_usage_counts_toward_ancestor_tenants_and_follows_tenant_to_new_parent() {
    let mut world = company();
    let run = world.submit_for("nlp", gpus(2));
    world.place_on(run, &[("node-1", &[0, 1])]);
    let pool = pool_name("default");
    let used = |world: &World| {
        ["nlp", "research", "guests"].map(|name| world.state.used_milli(&tenant_name(name), &pool))
    };
    assert_eq!(used(&world), [2_000, 2_000, 0]);
    world.accept(under("nlp", "guests"));
    assert_eq!(used(&world), [2_000, 0, 2_000]);
    world.accept(Command::SetTenant(commands::SetTenant {
        tenant: tenant_name("nlp"),
        parent: ParentChange::Top,
        weight: None,
    }));
    assert_eq!(used(&world), [2_000, 0, 0]);
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert_eq!(used(&world), [0, 0, 0]);
}

#[test]
fn lowering_quota_below_usage_does_not_preempt() {
    let mut world = company();
    let run = world.submit_for("nlp", gpus(4));
    world.plan_and_place();
    world.quota("nlp", 1, Some(2), None);
    world.now_us += 3_600_000_000;
    assert!(world.plan_and_preempt().is_empty());
    assert!(world.attempt(run).stopping.is_none());
}
