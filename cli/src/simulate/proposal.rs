//! Parses the proposed quotas and settings of `platform simulate --quotas`.

use cli_client::parse;
use cli_output::failure::{Failure, read_text};
use coordinator_core::commands::QuotaChange;
use coordinator_simulation::history::{PoolChange, ProposedChanges};
use platform_spec::{InvalidName, PoolName, PoolOrder, TenantName};
use serde::Deserialize;
use std::path::Path;

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct Proposal {
    quota: Vec<QuotaEntry>,
    tenant: Vec<Tenant>,
    pool: Vec<Pool>,
    policy: Policy,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QuotaEntry {
    tenant: String,
    pool: String,
    model: Option<String>,
    gpus: toml::Value,
    limit: Option<toml::Value>,
    lend: Option<toml::Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Tenant {
    name: String,
    weight: u32,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pool {
    name: String,
    order: Option<String>,
    age_bound: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct Policy {
    minimum_run: Option<String>,
    reservation_after: Option<String>,
    fair_share_half_life: Option<String>,
}

pub fn read(path: &Path) -> Result<ProposedChanges, Failure> {
    let text = read_text(path)?;
    parse(&text).map_err(|failure| Failure {
        body: platform_proto::http::ErrorBody {
            message: format!("{}: {}", path.display(), failure.body.message),
            ..failure.body
        },
        ..failure
    })
}

fn parse(text: &str) -> Result<ProposedChanges, Failure> {
    let proposal: Proposal = toml::from_str(text).map_err(|error| {
        Failure::usage(error.to_string().trim_end().to_owned())
            .hint("`platform simulate --help` lists the valid keys. To simulate a complete settings file: platform settings apply FILE --dry-run")
    })?;
    let milli = |value: &toml::Value| parse::gpus_milli(&value_text(value));
    let invalid_name = |error: InvalidName| Failure::usage(error.to_string());
    let mut changes = ProposedChanges::default();
    for entry in &proposal.quota {
        changes.quotas.push(QuotaChange {
            tenant: TenantName::new(&entry.tenant).map_err(invalid_name)?,
            pool: PoolName::new(&entry.pool).map_err(invalid_name)?,
            model: entry.model.clone(),
            gpu_milli: Some(milli(&entry.gpus)?),
            limit_milli: entry.limit.as_ref().map(milli).transpose()?,
            lend_milli: entry.lend.as_ref().map(milli).transpose()?,
        });
    }
    for tenant in &proposal.tenant {
        let name = TenantName::new(&tenant.name).map_err(invalid_name)?;
        changes.weights.push((name, tenant.weight));
    }
    for pool in &proposal.pool {
        changes.pools.push(PoolChange {
            pool: PoolName::new(&pool.name).map_err(invalid_name)?,
            order: pool.order.as_deref().map(order).transpose()?,
            age_bound_ms: pool
                .age_bound
                .as_deref()
                .map(parse::duration_ms)
                .transpose()?,
        });
    }
    let Policy {
        minimum_run,
        reservation_after,
        fair_share_half_life,
    } = proposal.policy;
    changes.minimum_run_ms = minimum_run.as_deref().map(parse::duration_ms).transpose()?;
    changes.reservation_after_ms = reservation_after
        .as_deref()
        .map(parse::duration_ms)
        .transpose()?;
    changes.fair_share_half_life_ms = fair_share_half_life
        .as_deref()
        .map(parse::duration_or_zero_ms)
        .transpose()?;
    if changes == ProposedChanges::default() {
        return Err(Failure::usage("the proposal contains no changes")
            .allowed("[[quota]], [[tenant]], [[pool]], [policy]")
            .hint("see an example with: platform simulate --help"));
    }
    Ok(changes)
}

/// Converts a value to text, so that numbers are accepted with or without quotes.
fn value_text(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn order(text: &str) -> Result<PoolOrder, Failure> {
    PoolOrder::parse(text).ok_or_else(|| {
        Failure::usage(format!("unknown queue order {text:?}"))
            .allowed(PoolOrder::ALL.map(|(_, word)| word).join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_quotas_weights_orders_and_policy() {
        let changes = parse(
            r#"
            [[quota]]
            tenant = "nlp"
            pool = "default"
            gpus = 0.5
            limit = "8"
            [[tenant]]
            name = "nlp"
            weight = 3
            [[pool]]
            name = "default"
            order = "least-attained"
            age_bound = "12h"
            [policy]
            minimum_run = "90s"
            "#,
        )
        .expect("the proposal is valid");
        let entry = &changes.quotas[0];
        assert_eq!(
            (entry.gpu_milli, entry.limit_milli, entry.lend_milli),
            (Some(500), Some(8_000), None)
        );
        assert_eq!(changes.weights[0].1, 3);
        assert_eq!(changes.pools[0].order, Some(PoolOrder::LeastAttained));
        assert_eq!(changes.pools[0].age_bound_ms, Some(12 * 3_600_000));
        assert_eq!(changes.minimum_run_ms, Some(90_000));
    }

    #[test]
    fn rejects_unknown_input_and_lists_allowed_values() {
        let errors: Vec<String> = [
            "",
            "[[quotas]]\ntenant = \"nlp\"",
            "[[quota]]\ntenant = \"nlp\"\npool = \"default\"\ngpus = 1\nborrow = 2",
            "[[quota]]\ntenant = \"nlp\"\npool = \"default\"\ngpus = -1",
            "[[pool]]\nname = \"default\"\norder = \"lifo\"",
            "[policy]\nminimum_run = \"soon\"",
        ]
        .iter()
        .map(|text| {
            parse(text)
                .expect_err("the proposal is invalid")
                .to_string()
        })
        .collect();
        insta::assert_snapshot!(errors.join("\n\n"));
    }
}
