//! Whether a queued run may start, given its back-off, budgets and quotas.

use crate::Violation;
use crate::allocations::Books;
use crate::fit::Ask;
use crate::quota_tree::{Standing, Tree};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::TenantName;

/// Whether a run may hold what it asks, by `used` for guarantees and ceilings and by `granted` for
/// what is kept; and if it may, whether it borrows.
pub fn why_not(
    state: &State,
    run: &Run,
    ask: &Ask<'_>,
    books: &Books<'_>,
    used: UsedOf<'_>,
    granted: UsedOf<'_>,
) -> Result<bool, Violation> {
    let Some(pool) = ask.pool() else {
        return Ok(false);
    };
    let mut borrows = false;
    for model in ask.meters(state) {
        let tree = Tree::new(state.tenants(), pool, model);
        let used = |name: &TenantName| used(model, name);
        let granted = |name: &TenantName| granted(model, name);
        let idle_milli = books.idle_milli(pool, model);
        borrows |= why_not_by(&tree, run, ask.total_milli(), idle_milli, &used, &granted)?;
    }
    Ok(borrows)
}

/// What tenants hold, of one model or of all.
pub type UsedOf<'u> = &'u dyn Fn(Option<&str>, &TenantName) -> u64;

fn why_not_by(
    tree: &Tree<'_>,
    run: &Run,
    asked_milli: u64,
    idle_milli: u64,
    used: &dyn Fn(&TenantName) -> u64,
    granted: &dyn Fn(&TenantName) -> u64,
) -> Result<bool, Violation> {
    match tree.standing(&run.tenant, asked_milli, used) {
        Standing::Guaranteed => Ok(false),
        Standing::OverLimit {
            tenant,
            used_milli,
            limit_milli,
        } => Err(Violation::OverLimit {
            run: run.id,
            tenant,
            used_milli,
            asked_milli,
            limit_milli,
        }),
        Standing::Borrows(borrowed_milli) if !run.spec.preemptible => {
            Err(Violation::BorrowsForGood {
                run: run.id,
                borrowed_milli,
            })
        }
        Standing::Borrows(_) => {
            let kept_milli = tree.kept_from_milli(&run.tenant, granted);
            if kept_milli > 0 && asked_milli + kept_milli > idle_milli {
                return Err(Violation::NotLent {
                    run: run.id,
                    asked_milli,
                    idle_milli,
                    kept_milli,
                });
            }
            Ok(true)
        }
    }
}

/// Whether a run that waits may not start yet, whatever is free: its back-off is not over, or a budget
/// that it draws on is spent.
pub(crate) fn is_held(state: &State, run: &Run) -> bool {
    run.held_until_us
        .is_some_and(|at_us| at_us > state.time_us())
        || state.is_stopped(&run.tenant, &run.spec)
}
