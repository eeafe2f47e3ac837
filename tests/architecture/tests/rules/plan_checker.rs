//! The plan checker (`tests/checker`) must share no logic with the planner, because it would miss bugs in that logic.

use platform_architecture::assert_none;
use platform_architecture::workspace::modules_in;
use std::collections::BTreeSet;

const CHECKER: &str = "tests/checker/src/";
const PLANNER: &[&str] = &[
    "spec/src/",
    "coordinator/admission/src/",
    "coordinator/core/src/",
    "coordinator/scheduler/src/",
];

/// The only product items that the checker may import: data types, the plan, and the plan's size limits.
const ALLOWED_IMPORTS: &str = "\
    AdvanceReservation Attempt DeviceDescription DeviceId MAX_BLOCKED_QUEUES MAX_PLACEMENTS Node NodeName Placement Plan Policy \
    PoolName PoolOrder Preemption QUOTAS_LEVEL Quota RankPhase RankPlacement Reservation Run RunId RunPhase State Tenant \
    TenantName WorkloadSpec";

/// Methods and fields that hold planner or admission logic, which the checker must not use. An entry is written as
/// `receiver.name` if the checker has its own function of the same name.
const FORBIDDEN_NAMES: &str = "\
    is_protected_by_reservation is_reserved_for node_as_seen_by reservation_against reservations_closed_to \
    allows_backfill can_reclaim_now can_reclaim_with demand_in exceeded_token_limit exceeded_usage_limit limited_use \
    fits_empty fits_now fits_without gpu_memory_cap_mib \
    held_milli held_since_us level_of matches_gpu_model max_backfill_ms may_move_for memory_on models_with_quotas \
    preemption_reason preemption_reason_with queues shares_time spare_for state.exempt_until_us state.idle_milli \
    state.idle_on state.used_milli state.used_on tenant_and_ancestors time_sharing_bound";

#[test]
fn checker_imports_exactly_the_allowed_items() {
    let modules = modules_in(CHECKER).into_iter();
    let imported: BTreeSet<&str> = modules
        .flat_map(|module| module.syntax.all_paths())
        .filter(|path| path[0].starts_with("coordinator") || path[0].starts_with("platform_"))
        .map(|path| path[path.len() - 1].as_str())
        .collect();
    let allowed: BTreeSet<&str> = ALLOWED_IMPORTS.split(' ').collect();
    let (unlisted, unused) = (&imported - &allowed, &allowed - &imported);
    assert!(
        imported == allowed,
        "imported but not allowed: {unlisted:?}; allowed but not imported: {unused:?}"
    );
}

#[test]
fn checker_uses_no_decision_logic_of_the_planner() {
    let mut violations = Vec::new();
    for module in modules_in(CHECKER) {
        let used = FORBIDDEN_NAMES
            .split(' ')
            .filter(|name| module.syntax.words.contains(*name));
        violations.extend(used.map(|name| format!("{}: {name}", module.file)));
    }
    assert_none("the checker must compute this itself", &violations);
}

#[test]
fn planner_names_that_the_checker_must_not_use_still_exist() {
    let modules = Vec::from_iter(PLANNER.iter().copied().flat_map(modules_in));
    let missing: Vec<String> = FORBIDDEN_NAMES
        .split(' ')
        .map(|name| name.trim_start_matches("state.").to_owned())
        .filter(|name| {
            !modules
                .iter()
                .any(|module| module.syntax.words.contains(name))
        })
        .collect();
    assert_none("renamed or removed; update FORBIDDEN_NAMES", &missing);
}
