//! Reports what each person uses of a tenant's quota.

use crate::server::Identity;
use coordinator_admission::quotas::tenant_and_ancestors;
use coordinator_core::runs::RunPhase;
use coordinator_core::state::State;
use platform_proto::http::{QuotaView, UserUseView};
use platform_spec::UserName;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Fills in `users` of the pool-wide quotas of the tenants that the caller may see.
pub fn add_users(state: &State, identity: &Identity, quotas: &mut [QuotaView]) {
    let mut by_tenant: BTreeMap<&str, BTreeMap<&str, BTreeMap<&UserName, UserUseView>>> =
        BTreeMap::new();
    for run in state.live().iter().filter_map(|id| state.runs().get(id)) {
        let (pool, used_milli, waiting_milli) = match run.phase {
            RunPhase::Active => (run.last_pool(), run.held_milli(), 0),
            _ if state.queues().contains(run) => (run.spec.pool.as_ref(), 0, run.spec.gpu_milli()),
            _ => continue,
        };
        let Some(pool) =
            pool.filter(|_| run.spec.serving.is_none() && used_milli + waiting_milli > 0)
        else {
            continue;
        };

        // A member of a department does not see who works in its teams.
        let path = tenant_and_ancestors(state.tenants(), &run.tenant);
        for tenant in path.take_while(|tenant| identity.may_see(&tenant.name)) {
            let users = by_tenant
                .entry(tenant.name.as_str())
                .or_default()
                .entry(pool.as_str())
                .or_default();
            let view = users.entry(run.person()).or_insert_with(|| UserUseView {
                user: run.person().to_string(),
                used_milli: 0,
                waiting_milli: 0,
                limit_milli: state.tenants().per_user_limit_milli(&tenant.name, pool),
            });
            view.used_milli += used_milli;
            view.waiting_milli += waiting_milli;
        }
    }

    for quota in quotas.iter_mut().filter(|quota| quota.model.is_none()) {
        let users = by_tenant
            .get_mut(quota.tenant.as_str())
            .and_then(|pools| pools.remove(quota.pool.as_str()));
        quota.users = users.unwrap_or_default().into_values().collect();
        quota.users.sort_by_key(|user| Reverse(user.used_milli));
    }
}
