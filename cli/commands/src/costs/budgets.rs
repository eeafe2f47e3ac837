//! `platform budgets`: manages how much a tenant, a cost tag or a user may spend per period.

use clap::{Args, Subcommand};
use cli_client::{Client, escape, parse, time_zone};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use platform_proto::http::{BudgetList, BudgetRequest, BudgetTag, BudgetView};

const DEFAULT_WARN_AT_PERCENT: u32 = 80;

/// `platform budgets`.
#[derive(Debug, Subcommand)]
pub enum Budgets {
    /// List budgets with their spending and forecast
    List,
    /// Show the details of a budget
    Show {
        /// Budget
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Create or update a budget; omitted settings stay unchanged
    #[command(after_help = "\
Examples:
  platform budgets set nlp-month --tenant nlp --amount 5000 --stop
  platform budgets set ana-month --user ana --amount 500 --stop
  platform budgets set atlas --tag project=atlas --amount 20000 \\
      --period quarter --warn-at 70

  # show which queued runs would be blocked
  platform budgets set nlp-month --amount 6000 --dry-run")]
    Set(Box<Set>),
    /// Remove a budget and lift its limit
    Remove {
        /// Budget
        #[arg(value_name = "NAME")]
        name: String,
        /// Show the budget without removing it
        #[arg(long)]
        dry_run: bool,
    },
}

/// `platform budgets set`.
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub struct Set {
    /// Budget
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Tenant to budget, including its descendants; with --user, that user's tenant
    #[arg(long, value_name = "TENANT", conflicts_with = "tag")]
    pub tenant: Option<String>,
    /// Person to budget, including the tokens that they created for services
    #[arg(long, value_name = "USER", conflicts_with = "tag")]
    pub user: Option<String>,
    /// Cost tag whose runs count against the budget: project=atlas
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::tag)]
    pub tag: Option<(String, String)>,
    /// Amount per period, in the policy's currency
    #[arg(long = "amount", value_name = "MONEY", value_parser = parse::money_micro)]
    pub amount_micro: Option<u64>,
    /// Period in the platform's time zone; `once` starts now and never resets [default: month]
    #[arg(long, value_name = "PERIOD", value_parser = ["week", "month", "quarter", "once"])]
    pub period: Option<String>,
    /// Warning threshold, in percent of the amount [default: 80]
    #[arg(long = "warn-at", value_name = "PERCENT")]
    pub warn_at_percent: Option<u32>,
    /// Block new runs once the budget is spent; current runs and deployments continue
    #[arg(long, overrides_with = "no_stop")]
    pub stop: bool,
    /// Only warn when the budget is spent
    #[arg(long)]
    pub no_stop: bool,
    /// Also stop the GPU replicas of deployments while the budget is spent; implies --stop
    #[arg(
        long,
        overrides_with = "no_stop_production",
        conflicts_with = "no_stop"
    )]
    pub stop_production: bool,
    /// Keep deployments running when the budget is spent
    #[arg(long)]
    pub no_stop_production: bool,
    /// Show the spending and the affected runs and deployments, without applying the change
    #[arg(long)]
    pub dry_run: bool,
}

/// Runs a `platform budgets` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Budgets) -> Outcome {
    match command {
        Budgets::List => list(client, printer).await,
        Budgets::Show { name } => show(client, printer, &name).await,
        Budgets::Set(args) => set(client, printer, *args).await,
        Budgets::Remove { name, dry_run } => remove(client, printer, &name, dry_run).await,
    }
}

async fn list(client: &Client, printer: &Printer) -> Outcome {
    let list: BudgetList = client.get("/v1/budgets").await?;
    let zone = time_zone::platform_zone(client).await?;
    printer.finish(&list, |paint| {
        cli_views::budgets(&list.budgets, &zone, paint)
    })
}

async fn show(client: &Client, printer: &Printer, name: &str) -> Outcome {
    let list: BudgetList = client.get("/v1/budgets").await?;
    let budget = find(&list, name).ok_or_else(|| not_found(&list, name))?;
    let zone = time_zone::platform_zone(client).await?;
    printer.finish(budget, |_| cli_views::budget(budget, &zone))
}

async fn set(client: &Client, printer: &Printer, args: Set) -> Outcome {
    let Set { name, dry_run, .. } = args.clone();
    let no_changes = Set {
        name: name.clone(),
        dry_run,
        ..Set::default()
    };
    if args == no_changes {
        return Err(Failure::usage("no changes were specified").hint("platform budgets set --help"));
    }
    let list: BudgetList = client.get("/v1/budgets").await?;
    let request = build_request(find(&list, &name), args)?;
    let path = format!("/v1/budgets/{}", escape(&name));
    let zone = time_zone::platform_zone(client).await?;
    let budget: BudgetView = client.put(&path, &request).await?;
    printer.result(&budget, |_| cli_views::budget(&budget, &zone))?;
    if dry_run {
        printer.note("nothing was changed");
    }
    Ok(exit::DONE)
}

async fn remove(client: &Client, printer: &Printer, name: &str, dry_run: bool) -> Outcome {
    if dry_run {
        show(client, printer, name).await?;
        printer.note("nothing was changed");
        return Ok(exit::DONE);
    }
    let path = format!("/v1/budgets/{}", escape(name));
    let budget: BudgetView = client.delete(&path).await?;
    printer.finish(&budget, |_| {
        format!(
            "removed {} (amount spent: {})\n",
            name,
            amounts::money(budget.spent_micro, &budget.currency)
        )
    })
}

fn find<'a>(list: &'a BudgetList, name: &str) -> Option<&'a BudgetView> {
    list.budgets.iter().find(|budget| budget.name == name)
}

fn not_found(list: &BudgetList, name: &str) -> Failure {
    let names: Vec<&str> = list
        .budgets
        .iter()
        .map(|budget| budget.name.as_str())
        .collect();
    Failure::not_found(format!("no budget `{name}`")).allowed(if names.is_empty() {
        "no budgets exist".to_owned()
    } else {
        names.join(", ")
    })
}

/// Merges the flags with the existing budget, if any. Omitted settings stay unchanged.
fn build_request(existing: Option<&BudgetView>, args: Set) -> Result<BudgetRequest, Failure> {
    let name = args.name;
    let (tenant, tag) = match (args.tenant, args.tag, existing) {
        (tenant, _, _) if args.user.is_some() => (tenant, None),
        (None, None, Some(existing)) => (existing.tenant.clone(), existing.tag.clone()),
        (None, None, None) => {
            return Err(Failure::usage(format!(
                "new budget `{name}` requires a tenant, a user or a tag"
            ))
            .allowed("--tenant TENANT, --user USER or --tag KEY=VALUE"));
        }
        (tenant, tag, _) => (tenant, tag.map(|(key, value)| BudgetTag { key, value })),
    };
    let amount_micro = args
        .amount_micro
        .or(existing.map(|existing| existing.amount_micro))
        .ok_or_else(|| {
            Failure::usage(format!("new budget `{name}` requires an amount"))
                .hint("add --amount 5000")
        })?;
    let existing_stop = existing.is_some_and(|existing| existing.stop);

    // Older coordinators reject the field, so send it only when it is needed.
    let stops_production_now = existing.is_some_and(|existing| existing.stop_production);
    let stop_production = if args.stop_production {
        Some(true)
    } else {
        (args.no_stop_production && stops_production_now).then_some(false)
    };

    Ok(BudgetRequest {
        tenant,
        user: args.user,
        tag,
        amount_micro,
        period: args
            .period
            .or(existing.map(|existing| existing.period.clone()))
            .unwrap_or_else(|| "month".to_owned()),
        warn_at_percent: args
            .warn_at_percent
            .or(existing.map(|existing| existing.warn_at_percent))
            .unwrap_or(DEFAULT_WARN_AT_PERCENT),
        stop: args.stop || args.stop_production || (existing_stop && !args.no_stop),
        stop_production,
        dry_run: args.dry_run,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn budget_update_preserves_omitted_settings() {
        let existing = fixtures::budget();
        let changes = Set {
            amount_micro: Some(1),
            ..Set::default()
        };
        let request = build_request(Some(&existing), changes).unwrap();
        assert_eq!(
            (
                request.tenant,
                request.amount_micro,
                request.period,
                request.warn_at_percent,
                request.stop
            ),
            (existing.tenant, 1, existing.period, 80, true)
        );
    }

    #[test]
    fn stop_production_implies_stop_and_is_sent_only_when_needed() {
        let sent = |is_set, stop_production, no_stop_production| {
            let existing = BudgetView {
                stop: is_set,
                stop_production: is_set,
                ..fixtures::budget()
            };
            let changes = Set {
                stop_production,
                no_stop_production,
                ..Set::default()
            };
            let request = build_request(Some(&existing), changes).unwrap();
            (request.stop, request.stop_production)
        };
        assert_eq!(sent(false, true, false), (true, Some(true)));
        assert_eq!(sent(true, false, true), (true, Some(false)));
        assert_eq!(sent(true, false, false), (true, None));
        assert_eq!(sent(false, false, true), (false, None));
    }

    #[test]
    fn new_budget_requires_amount_and_either_tenant_or_tag() {
        let error = |changes| build_request(None, changes).unwrap_err().to_string();
        let with_tenant = Set {
            tenant: Some("nlp".to_owned()),
            ..Set::default()
        };
        assert!(error(Set::default()).contains("--tag KEY=VALUE"));
        assert!(error(with_tenant.clone()).contains("--amount"));
        let full = Set {
            amount_micro: Some(5),
            ..with_tenant
        };
        let request = build_request(None, full).unwrap();
        assert_eq!((request.period.as_str(), request.stop), ("month", false));
    }
}
