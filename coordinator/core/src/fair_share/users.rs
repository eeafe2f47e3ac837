//! Keeps the people of a tenant in scheduling order as their runs start and end.

use crate::queues::{UserShare, UserShares, UserStanding};
use crate::state::State;
use platform_spec::{PoolName, RunId, TenantName, UserName, WorkloadSpec};

impl State {
    /// Returns the person's standing in each of the run's pools, or nothing if the person matters in none.
    pub(crate) fn user_standings(
        &self,
        spec: &WorkloadSpec,
        tenant: &TenantName,
        person: &UserName,
    ) -> Vec<Option<UserStanding>> {
        if spec.serving.is_some() || !spec.pools().any(|pool| self.tenants.has_usage_limits(pool)) {
            return Vec::new();
        }
        spec.pools()
            .map(|pool| self.user_standing(tenant, pool, person))
            .collect()
    }

    fn user_standing(
        &self,
        tenant: &TenantName,
        pool: &PoolName,
        person: &UserName,
    ) -> Option<UserStanding> {
        let limit_milli = self.tenants.per_user_limit_milli(tenant, pool);
        let has_fair_share = self.tenants.has_user_fair_share(tenant, pool);
        if limit_milli.is_none() && !has_fair_share {
            return None;
        }

        let gpu_milli = self
            .limited_use(tenant, pool)
            .map_or(0, |used| used.usage(Some(person)).user_gpu_milli);
        let starts = self
            .user_starts
            .get(pool)
            .and_then(|tenants| tenants.get(tenant)?.get(person));
        let starts = starts.copied().unwrap_or_default();
        Some(UserStanding {
            shares: has_fair_share.then_some(UserShares {
                with_gpus: UserShare {
                    gpu_milli,
                    last_start: starts.with_gpus,
                },
                without_gpus: UserShare {
                    gpu_milli: 0,
                    last_start: starts.without_gpus,
                },
            }),
            headroom_milli: limit_milli.map_or(u64::MAX, |limit| limit.saturating_sub(gpu_milli)),
        })
    }

    /// Re-sorts the queued runs of a person after their run `id` has taken or released resources.
    pub(crate) fn update_user_standing(&mut self, id: RunId) {
        let Some((run, pool)) = self
            .runs
            .get(&id)
            .and_then(|run| Some((run, run.last_pool()?)))
        else {
            return;
        };
        for tenant in self.tenants.limited_path(&run.tenant, pool) {
            if let Some(standing) = self.user_standing(tenant, pool, run.person()) {
                self.derived
                    .queues
                    .set_standing(pool, tenant, run.person(), standing);
            }
        }
    }

    /// Records an active run's start in the tenants that share fairly among their users.
    pub(crate) fn record_user_start(&mut self, id: RunId) {
        let Some(run) = self.runs.get(&id).filter(|run| run.spec.serving.is_none()) else {
            return;
        };
        let (Some(attempt), Some(pool)) = (run.last_attempt(), run.last_pool()) else {
            return;
        };

        for tenant in self.tenants.limited_path(&run.tenant, pool) {
            if self.tenants.has_user_fair_share(tenant, pool) {
                let tenants = self.user_starts.entry(pool.clone()).or_default();
                let users = tenants.entry(tenant.clone()).or_default();
                let starts = users.entry(run.person().clone()).or_default();
                let last = if run.spec.gpu_milli() > 0 {
                    &mut starts.with_gpus
                } else {
                    &mut starts.without_gpus
                };
                *last = attempt.epoch.0.max(*last);
            }
        }
    }

    /// Rebuilds the queues of a tenant and its descendants after its usage limits have changed.
    pub(crate) fn reorder_users(&mut self, tenant: &TenantName, pool: &PoolName) {
        self.user_starts.retain(|pool, tenants| {
            tenants.retain(|tenant, _| self.tenants.has_user_fair_share(tenant, pool));
            !tenants.is_empty()
        });

        let mut subtree = self.tenants.descendants(tenant);
        subtree.insert(tenant.clone());
        let (mut active, mut queued) = (Vec::new(), Vec::new());
        for run in self.live.iter().filter_map(|id| self.runs.get(id)) {
            if !subtree.contains(&run.tenant) {
                continue;
            }
            if self.derived.queues.contains(run) {
                // A queue is split by person as a whole, so all runs leave before the first returns.
                self.derived.queues.remove(run);
                queued.push(run.id);
            } else if self.derived.active.contains(&run.id) && run.last_pool() == Some(pool) {
                active.push(run.id);
            }
        }

        // Fair share may have been off when these runs started.
        for id in active {
            self.record_user_start(id);
            self.update_user_standing(id);
        }
        for id in queued {
            self.update_queue_position(id);
        }
    }
}
