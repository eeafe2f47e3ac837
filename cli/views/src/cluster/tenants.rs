//! Renders tenants, their container security exceptions and their secrets.

use super::quotas::{quota_amount, quotas};
use cli_output::Paint;
use cli_output::amounts::{ago, utc_timestamp};
use cli_output::tables::{pairs, plain, ranked_table, table};
use platform_proto::http::*;

/// Renders `platform tenants list`.
pub fn tenants(list: &TenantList, now_us: u64, paint: Paint) -> String {
    let rows = list
        .tenants
        .iter()
        .map(|tenant| {
            let quotas: Vec<String> = tenant
                .quotas
                .iter()
                .map(|quota| match &quota.model {
                    None => format!("{}={}", plain(&quota.pool), quota_amount(quota)),
                    Some(model) => format!(
                        "{}/{}={}",
                        plain(&quota.pool),
                        plain(model),
                        quota_amount(quota)
                    ),
                })
                .collect();
            vec![
                plain(&tenant.name),
                tenant.live_runs.to_string(),
                tenant.parent.as_deref().map(plain).unwrap_or_default(),
                tenant.weight.to_string(),
                quotas.join(" "),
                ago(tenant.created_us, now_us),
                plain(&tenant.owns.join(" ")),
            ]
        })
        .collect();
    ranked_table(
        &[
            ("tenant", 0),
            ("live runs", 1),
            ("parent", 3),
            ("weight", 4),
            ("quotas", 2),
            ("created", 5),
            ("owns", 4),
        ],
        rows,
        paint,
    )
}

/// Renders `platform tenants show`.
pub fn tenant(tenant: &TenantView, paint: Paint) -> String {
    let head = pairs(&[
        ("tenant", plain(&tenant.name)),
        ("created", utc_timestamp(tenant.created_us)),
        ("live runs", tenant.live_runs.to_string()),
        (
            "parent",
            tenant.parent.as_deref().map(plain).unwrap_or_default(),
        ),
        ("weight", tenant.weight.to_string()),
        ("owns", plain(&tenant.owns.join(" "))),
    ]);
    let mut parts = vec![head];
    if !tenant.foreign_tag_uses.is_empty() {
        parts.push(format!(
            "other tenants still use these tags: {}\nexisting runs and replicas keep them; new runs, scheduled starts and additional replicas are rejected\n",
            plain(&tenant.foreign_tag_uses.join(", "))
        ));
    }
    if !tenant.quotas.is_empty() {
        parts.push(quotas(&tenant.quotas, paint));
    }
    if !tenant.exceptions.is_empty() {
        parts.push(exceptions(&tenant.exceptions, paint));
    }
    parts.join("\n")
}

fn exceptions(exceptions: &[ExceptionView], paint: Paint) -> String {
    let rows = exceptions.iter().map(|one| {
        vec![
            one.exception.clone(),
            plain(&one.reason),
            plain(&one.by),
            utc_timestamp(one.since_us),
        ]
    });
    let head = ["exception", "reason", "by", "since"];
    table(&head, rows.collect(), paint)
}

/// Renders `platform secrets list`.
pub fn secrets(list: &SecretList, now_us: u64, paint: Paint) -> String {
    if list.secrets.is_empty() {
        return "no secrets; add one with `platform secrets set NAME`\n".to_owned();
    }
    let rows = list.secrets.iter().map(|secret| {
        vec![
            plain(&secret.name),
            plain(&secret.tenant),
            ago(secret.set_us, now_us),
            plain(&secret.set_by),
        ]
    });
    table(&["secret", "tenant", "set", "by"], rows.collect(), paint)
}
