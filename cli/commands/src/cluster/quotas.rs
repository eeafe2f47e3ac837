//! `platform quotas`: shows and sets how many GPUs each tenant is guaranteed, may borrow and lends, and its
//! limits on users, CPUs and memory.

use super::{pools, tenants};
use clap::{Args, Subcommand};
use cli_client::{Client, parse};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use platform_proto::http::{
    PoolList, QuotaList, QuotaRequest, QuotaView, TenantList, UsageLimitName, UsageLimitsChange,
};

/// `platform quotas`.
#[derive(Debug, Subcommand)]
pub enum Quotas {
    /// List quotas with their usage and queued demand
    List {
        /// Filter by pool
        #[arg(long, value_name = "POOL")]
        pool: Option<String>,
    },
    /// Show the quotas and limits of tenants, and what each user uses
    Show {
        /// Tenant
        #[arg(value_name = "TENANT")]
        tenant: Option<String>,
        /// Filter by pool
        #[arg(long, value_name = "POOL")]
        pool: Option<String>,
    },
    /// Set a tenant's guaranteed GPUs and its limits
    #[command(after_help = "\
Examples:
  # 8 guaranteed, more while others leave it idle
  platform quotas set nlp --gpus 8

  platform quotas set nlp --pool a100 --gpus 64 --limit 96 --lend 32

  # a quota for one GPU model, within those 64
  platform quotas set nlp --model A100-80G --gpus 32

  # show which runs would be preempted
  platform quotas set nlp --gpus 2.5 --dry-run

  # at most 4 GPUs per person; who has the fewest goes next
  platform quotas set nlp --per-user 4 --user-fair-share on

  platform quotas set nlp --cpus 256 --memory 2T --per-user none

  platform quotas set nlp --remove

--gpus replaces --limit and --lend. Usage limits stay until you change them.
A tenant-admin can divide their tenant's quota among the tenants below it.")]
    Set {
        /// Tenant
        #[arg(value_name = "TENANT")]
        tenant: String,
        /// Pool
        #[arg(long, value_name = "POOL", default_value = "default")]
        pool: String,
        /// Set an additional quota for one GPU model, by its full name [default: all models]
        #[arg(long, value_name = "MODEL")]
        model: Option<String>,
        /// Guaranteed GPUs, which may be fractional: 8, 2.5
        #[arg(long = "gpus", value_name = "N", value_parser = parse::gpus_milli, required_unless_present_any = ["remove", "per_user", "user_fair_share", "cpus", "memory"], conflicts_with = "remove")]
        gpu_milli: Option<u64>,
        /// Maximum GPUs, including borrowed ones [default: no limit]
        #[arg(long = "limit", value_name = "N", value_parser = parse::gpus_milli, requires = "gpu_milli", conflicts_with = "remove")]
        limit_milli: Option<u64>,
        /// Maximum idle GPUs that other tenants may borrow [default: all of them]
        #[arg(long = "lend", value_name = "N", value_parser = parse::gpus_milli, requires = "gpu_milli", conflicts_with = "remove")]
        lend_milli: Option<u64>,
        /// Remove the GPU quota, with its --limit and --lend
        #[arg(long)]
        remove: bool,
        /// Show the effect without applying it
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        limits: LimitArgs,
    },
}

#[derive(Debug, Default, PartialEq, Args)]
pub struct LimitArgs {
    /// Maximum GPUs of one person and their tokens, or `none`
    #[arg(long, value_name = "N", value_parser = |text: &str| Limit::parse(text, parse::gpus_milli), conflicts_with = "model", help_heading = LIMITS_HEADING)]
    per_user: Option<Limit>,
    /// Within a priority, let the person with the fewest GPUs go next
    #[arg(long, value_name = "SETTING", value_enum, conflicts_with = "model", help_heading = LIMITS_HEADING)]
    user_fair_share: Option<Switch>,
    /// Maximum CPUs that the tenant's runs reserve together, or `none`
    #[arg(long, value_name = "N", value_parser = |text: &str| Limit::parse(text, cpus_or_zero_milli), conflicts_with = "model", help_heading = LIMITS_HEADING)]
    cpus: Option<Limit>,
    /// Maximum memory that the tenant's runs reserve together, or `none`
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| Limit::parse(text, parse::size_or_zero_mib), conflicts_with = "model", help_heading = LIMITS_HEADING)]
    memory: Option<Limit>,
}

const LIMITS_HEADING: &str = "Usage limits";

#[derive(Debug, Clone, Copy, PartialEq, clap::ValueEnum)]
enum Switch {
    On,
    Off,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Limit {
    AtMost(u64),
    Unlimited,
}

impl Limit {
    fn parse(text: &str, amount: fn(&str) -> Result<u64, Failure>) -> Result<Self, Failure> {
        if matches!(text, "none" | "off") {
            return Ok(Self::Unlimited);
        }
        amount(text)
            .map(Self::AtMost)
            .map_err(|failure| failure.hint("to remove the limit, use `none`"))
    }
}

fn cpus_or_zero_milli(text: &str) -> Result<u64, Failure> {
    if text == "0" {
        Ok(0)
    } else {
        parse::cpus_milli(text)
    }
}

impl LimitArgs {
    /// Returns the change for the tenant and pool of `quota`, or `None` if no flag was given.
    fn change(&self, quota: &QuotaRequest) -> Option<UsageLimitsChange> {
        if *self == Self::default() {
            return None;
        }

        let mut remove = Vec::new();
        let mut amount = |name, limit: Option<Limit>| match limit? {
            Limit::AtMost(amount) => Some(amount),
            Limit::Unlimited => {
                remove.push(name);
                None
            }
        };
        Some(UsageLimitsChange {
            tenant: quota.tenant.clone(),
            pool: quota.pool.clone(),
            per_user_gpu_milli: amount(UsageLimitName::PerUser, self.per_user),
            cpu_limit_milli: amount(UsageLimitName::Cpus, self.cpus),
            memory_limit_mib: amount(UsageLimitName::Memory, self.memory),
            user_fair_share: self.user_fair_share.map(|switch| switch == Switch::On),
            remove,
            dry_run: quota.dry_run,
        })
    }
}

/// Runs a `platform quotas` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Quotas) -> Outcome {
    match command {
        Quotas::List { pool } => {
            let list = fetch(client, None, pool.as_deref()).await?;
            printer.finish(&list, |paint| cli_views::quotas(&list.quotas, paint))
        }
        Quotas::Show { tenant, pool } => {
            let list = fetch(client, tenant.as_deref(), pool.as_deref()).await?;
            printer.finish(&list, |paint| {
                cli_views::quotas_with_users(&list.quotas, paint)
            })
        }
        Quotas::Set {
            tenant,
            pool,
            model,
            gpu_milli,
            limit_milli,
            lend_milli,
            remove,
            limits,
            dry_run,
        } => {
            // The server removes a quota when the request has no GPU amounts.
            let request = QuotaRequest {
                tenant,
                pool,
                model,
                gpu_milli,
                limit_milli,
                lend_milli,
                dry_run,
            };
            let dropped = dropped_flags(client, &request).await;
            let quota = match limits.change(&request) {
                None => client.put("/v1/quotas", &request).await?,
                Some(change) if gpu_milli.is_none() && !remove => {
                    client.put("/v1/quotas/limits", &change).await?
                }
                Some(change) => set_both(client, &request, &change).await?,
            };
            for flag in dropped {
                printer.note(&format!(
                    "warning: --gpus removes the earlier {flag}; repeat that flag to keep it"
                ));
            }
            print_change(printer, &quota, dry_run)
        }
    }
}

/// Returns the current `--limit` and `--lend` that the request omits. Errors are left to the change itself.
async fn dropped_flags(client: &Client, request: &QuotaRequest) -> Vec<String> {
    if request.gpu_milli.is_none() {
        return Vec::new();
    }
    let Ok(list) = client.get::<QuotaList>("/v1/quotas").await else {
        return Vec::new();
    };

    list.quotas
        .iter()
        .filter(|quota| {
            quota.tenant == request.tenant
                && quota.pool == request.pool
                && quota.model == request.model
        })
        .flat_map(|quota| {
            [
                ("--limit", quota.limit_milli, request.limit_milli),
                ("--lend", quota.lend_milli, request.lend_milli),
            ]
        })
        .filter_map(|(flag, before, after)| match (before, after) {
            (Some(milli), None) => Some(format!("{flag} {}", amounts::milli(milli))),
            _ => None,
        })
        .collect()
}

async fn fetch(
    client: &Client,
    tenant: Option<&str>,
    pool: Option<&str>,
) -> Result<QuotaList, Failure> {
    let mut list: QuotaList = client.get("/v1/quotas").await?;
    list.quotas.retain(|quota| {
        tenant.is_none_or(|tenant| quota.tenant == tenant)
            && pool.is_none_or(|pool| quota.pool == pool)
    });
    if list.quotas.is_empty() {
        // Check that the tenant and pool exist, so that an unknown name gives an error instead of an empty list.
        if let Some(tenant) = tenant {
            let known: TenantList = client.get("/v1/tenants").await?;
            tenants::find(&known, tenant)?;
        }
        if let Some(pool) = pool {
            let known: PoolList = client.get("/v1/pools").await?;
            pools::find(&known, pool)?;
        }
    }
    Ok(list)
}

/// Sets a quota and usage limits. The limits are checked first, so that a rejection of either changes nothing.
async fn set_both(
    client: &Client,
    request: &QuotaRequest,
    change: &UsageLimitsChange,
) -> Result<QuotaView, Failure> {
    let check = UsageLimitsChange {
        dry_run: true,
        ..change.clone()
    };
    let limited: QuotaView = client.put("/v1/quotas/limits", &check).await?;
    let quota: QuotaView = client.put("/v1/quotas", request).await?;
    if !request.dry_run {
        return client.put("/v1/quotas/limits", change).await;
    }

    Ok(QuotaView {
        gpu_milli: quota.gpu_milli,
        limit_milli: quota.limit_milli,
        lend_milli: quota.lend_milli,
        preempts: quota.preempts,
        ..limited
    })
}

fn print_change(printer: &Printer, quota: &QuotaView, dry_run: bool) -> Outcome {
    printer.result(quota, |paint| {
        cli_views::quotas(std::slice::from_ref(quota), paint)
    })?;

    if !quota.preempts.is_empty() {
        printer.note(&cli_views::preempts(&quota.preempts));
    }
    if !quota.oversized_runs.is_empty() {
        printer.note(&cli_views::oversized_runs(quota));
    }
    if dry_run {
        printer.note("nothing was changed");
    }
    Ok(exit::DONE)
}
