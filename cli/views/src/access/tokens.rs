//! Renders the current user and the list of API tokens.

use crate::runs::spec::simulated_label;
use cli_output::Paint;
use cli_output::amounts::{ago, milli, money, money_figure, utc_timestamp};
use cli_output::tables::{pairs, plain, ranked_table};
use platform_proto::http::*;

/// Renders `platform whoami`.
pub fn whoami(whoami: &Whoami, url: &str) -> String {
    pairs(&[
        ("user", plain(&whoami.user)),
        ("tenant", plain(&whoami.tenant)),
        ("role", whoami.role.clone()),
        ("tenants", super::sso::tenant_roles(&whoami.memberships)),
        ("token", whoami.token.clone()),
        (
            "platform",
            format!("{url}, version {}", plain(&whoami.server_version)),
        ),
        ("devices", simulated_label(whoami.simulated).to_owned()),
        ("currency", whoami.currency.clone()),
        (
            "data",
            if whoami.sample_data {
                "sample data from `platform demo`"
            } else {
                ""
            }
            .to_owned(),
        ),
    ])
}

/// Renders `platform tokens list`.
pub fn tokens(list: &TokenList, now_us: u64, paint: Paint) -> String {
    let rows = list
        .tokens
        .iter()
        .map(|token| {
            let state = match token.expires_us {
                _ if token.revoked => "revoked",
                _ if token.suspended => "suspended",
                Some(end) if end <= now_us => "expired",
                _ => "valid",
            };
            vec![
                token.id.clone(),
                plain(&token.user),
                plain(&token.tenant),
                token.role.clone(),
                state.to_owned(),
                ago(token.created_us, now_us),
                token
                    .expires_us
                    .map_or_else(|| "never".to_owned(), utc_timestamp),
                plain(token.owner.as_deref().unwrap_or(&token.user)),
                token
                    .last_used_us
                    .map(|used_us| ago(used_us, now_us))
                    .unwrap_or_default(),
                token.budget.as_ref().map(spending).unwrap_or_default(),
                token.max_gpu_milli.map(milli).unwrap_or_default(),
            ]
        })
        .collect();

    let has_limits = list
        .tokens
        .iter()
        .any(|token| token.budget.is_some() || token.max_gpu_milli.is_some());
    let limit_rank = if has_limits { 3 } else { 9 };
    ranked_table(
        &[
            ("token", 0),
            ("user", 1),
            ("tenant", 5),
            ("role", 3),
            ("state", 2),
            ("created", 7),
            ("expires", 4),
            ("owner", 8),
            ("last use", 6),
            ("spent", limit_rank),
            ("max gpus", limit_rank),
        ],
        rows,
        paint,
    )
}

fn spending(budget: &TokenBudget) -> String {
    format!(
        "{} of {}",
        money_figure(budget.spent_micro),
        money(budget.amount_micro, &budget.currency)
    )
}
