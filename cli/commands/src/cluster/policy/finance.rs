//! The flags of `platform policy set` for discounts, cost centres and shared cost.

use super::entries::edit;
use clap::Args;
use cli_client::parse;
use cli_output::failure::Failure;
use platform_proto::http::{FinancePolicy, SharedCost};

/// Requested changes to the finance policy.
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub struct FinanceChanges {
    /// Percent discount on the list price; the largest match applies: tenant:research=20, priority:low=50
    #[arg(long = "discount", value_name = "RUNS=PERCENT", value_parser = discount)]
    discounts: Vec<(String, u32)>,
    /// Remove a discount: tenant:research
    #[arg(long = "no-discount", value_name = "RUNS")]
    no_discounts: Vec<String>,
    /// Cost centre that pays for runs; tag rules override tenant rules: tenant:nlp=4711, tag:project=atlas=4712
    #[arg(long = "cost-centre", alias = "cost-center", value_name = "RUNS=CENTRE", value_parser = cost_centre)]
    cost_centres: Vec<(String, String)>,
    /// Remove the rule for a cost centre: tenant:nlp
    #[arg(long = "no-cost-centre", alias = "no-cost-center", value_name = "RUNS")]
    no_cost_centres: Vec<String>,
    /// Who pays for idle GPUs and --platform-cost: keep (the platform), usage (cost centres, by what their runs
    /// cost), even (cost centres, in equal parts)
    #[arg(long, value_name = "RULE", value_parser = shared_cost)]
    shared_cost: Option<SharedCost>,
    /// Monthly cost of the platform itself: 1500
    #[arg(long, value_name = "MONEY", value_parser = parse::money_micro)]
    platform_cost: Option<u64>,
}

impl FinanceChanges {
    /// Applies the flags to `policy`. If no flag is given, `None` stays `None`, since older servers reject the field.
    pub fn apply(self, policy: &mut Option<FinancePolicy>) -> Result<(), Failure> {
        if self == Self::default() {
            return Ok(());
        }
        let policy = policy.get_or_insert_default();
        edit(
            &mut policy.discounts,
            "discount for",
            self.discounts,
            self.no_discounts,
        )?;
        edit(
            &mut policy.cost_centres,
            "cost centre for",
            self.cost_centres,
            self.no_cost_centres,
        )?;
        policy.shared_cost = self.shared_cost.unwrap_or(policy.shared_cost);
        policy.platform_cost_micro = self.platform_cost.unwrap_or(policy.platform_cost_micro);
        Ok(())
    }
}

fn discount(text: &str) -> Result<(String, u32), Failure> {
    let parsed = text.split_once('=').and_then(|(runs, percent)| {
        let percent = percent.trim_end_matches('%').trim().parse().ok()?;
        Some((runs.trim().to_owned(), percent))
    });
    parsed.ok_or_else(|| {
        Failure::usage(format!("`{text}` is not a discount"))
            .allowed("tenant:NAME=PERCENT or priority:CLASS=PERCENT, in whole percent")
    })
}

fn cost_centre(text: &str) -> Result<(String, String), Failure> {
    let Some((runs, centre)) = text.rsplit_once('=') else {
        return Err(Failure::usage(format!("missing cost centre in `{text}`"))
            .allowed("tenant:NAME=CENTRE, tag:KEY=VALUE=CENTRE"));
    };
    Ok((runs.trim().to_owned(), centre.trim().to_owned()))
}

fn shared_cost(text: &str) -> Result<SharedCost, Failure> {
    match text {
        "keep" => Ok(SharedCost::Keep),
        "usage" => Ok(SharedCost::Usage),
        "even" => Ok(SharedCost::Even),
        _ => Err(Failure::usage(format!(
            "`{text}` is not a valid rule for allocating shared costs"
        ))
        .allowed("keep, usage, even")),
    }
}
