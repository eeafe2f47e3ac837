//! Tables of quotas, usage limits and use per user.

use cli_output::Paint;
use cli_output::amounts::{memory, milli};
use cli_output::tables::{plain, ranked_table, table};
use platform_proto::http::*;

pub(crate) fn quota_amount(quota: &QuotaView) -> String {
    quota.gpu_milli.map_or_else(|| "none".to_owned(), milli)
}

/// Renders `platform quotas list` and `set`.
pub fn quotas(quotas: &[QuotaView], paint: Paint) -> String {
    if quotas.is_empty() {
        return "no quotas: every tenant may use every GPU; set one with `platform quotas set TENANT --gpus N`\n".to_owned();
    }
    let nonzero = |amount: u64| {
        if amount == 0 {
            String::new()
        } else {
            milli(amount)
        }
    };
    // Show the GPU model column only if some quota applies to a single GPU model.
    let is_by_model = quotas.iter().any(|quota| quota.model.is_some());
    let model = |quota: &QuotaView| {
        let model = quota.model.as_deref();
        is_by_model.then(|| model.map_or_else(|| "all".to_owned(), plain))
    };
    let rows = quotas
        .iter()
        .map(|quota| {
            let has_quota = quota.gpu_milli.is_some();
            let ceiling = |amount: Option<u64>, default: &str| match (has_quota, amount) {
                (false, _) => String::new(),
                (true, Some(amount)) => milli(amount),
                (true, None) => default.to_owned(),
            };
            let mut row = vec![plain(&quota.tenant), plain(&quota.pool)];
            row.extend(model(quota));
            row.extend([
                quota_amount(quota),
                ceiling(quota.limit_milli, "none"),
                ceiling(quota.lend_milli, "all"),
                milli(quota.used_milli),
                nonzero(quota.recent_milli),
                nonzero(quota.borrowed_milli),
                nonzero(quota.lent_milli),
                nonzero(quota.waiting_milli),
            ]);
            row
        })
        .collect();
    let mut columns = vec![("tenant", 0), ("pool", 1)];
    columns.extend(is_by_model.then_some(("model", 1)));
    columns.extend([
        ("quota", 2),
        ("limit", 5),
        ("lend limit", 9),
        ("used", 3),
        ("recent use", 7),
        ("borrowed", 6),
        ("lent", 8),
        ("waiting", 4),
    ]);
    ranked_table(&columns, rows, paint) + &usage_limits(quotas, paint)
}

/// Renders `platform quotas show`.
pub fn quotas_with_users(list: &[QuotaView], paint: Paint) -> String {
    let rows = list.iter().flat_map(|quota| {
        quota.users.iter().map(|user| {
            vec![
                plain(&user.user),
                plain(&quota.tenant),
                plain(&quota.pool),
                milli(user.used_milli),
                user.limit_milli.map_or_else(|| "none".to_owned(), milli),
                milli(user.waiting_milli),
            ]
        })
    });

    let heading = ["user", "tenant", "pool", "used", "limit", "waiting"];
    quotas(list, paint) + &following_table(&heading, rows.collect(), paint)
}

fn usage_limits(quotas: &[QuotaView], paint: Paint) -> String {
    let used_of = |used: Option<u64>, limit: Option<u64>, format: fn(u64) -> String| {
        limit.map(|limit| format!("{} of {}", format(used.unwrap_or(0)), format(limit)))
    };

    let mut rows = Vec::new();
    for quota in quotas {
        let settings = [
            quota.per_user_gpu_milli.map(milli),
            quota.user_fair_share.then(|| "on".to_owned()),
            used_of(quota.used_cpu_milli, quota.cpu_limit_milli, milli),
            used_of(quota.used_memory_mib, quota.memory_limit_mib, memory),
        ];
        if settings.iter().any(Option::is_some) {
            let mut row = vec![plain(&quota.tenant), plain(&quota.pool)];
            row.extend(settings.map(Option::unwrap_or_default));
            rows.push(row);
        }
    }

    let heading = [
        "tenant",
        "pool",
        "gpus per user",
        "user fair share",
        "cpus",
        "memory",
    ];
    following_table(&heading, rows, paint)
}

/// Renders a table after a blank line, or nothing if it has no rows.
fn following_table(heading: &[&str], rows: Vec<Vec<String>>, paint: Paint) -> String {
    if rows.is_empty() {
        return String::new();
    }
    format!("\n{}", table(heading, rows, paint))
}

/// Warns of the runs that exceed a new usage limit by themselves.
pub fn oversized_runs(quota: &QuotaView) -> String {
    format!(
        "too large to start or restart in pool {} under these limits: {}",
        plain(&quota.pool),
        plain(&quota.oversized_runs.join(", "))
    )
}

/// Lists the runs that a quota change would preempt, for a dry run.
pub fn preempts(preempts: &[PreemptedView]) -> String {
    let lines: Vec<String> = preempts
        .iter()
        .map(|preempted| {
            let name = if preempted.name.is_empty() {
                String::new()
            } else {
                format!(" ({})", plain(&preempted.name))
            };
            format!(
                "{}{name} of tenant {} would be preempted by {} of tenant {}",
                plain(&preempted.run),
                plain(&preempted.tenant),
                plain(&preempted.claimant),
                plain(&preempted.claimant_tenant)
            )
        })
        .collect();
    lines.join("\n")
}
