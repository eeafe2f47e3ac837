//! `platform quotas`: shows and sets how many GPUs each tenant is guaranteed, may borrow and lends.

use super::{pools, tenants};
use clap::Subcommand;
use cli_client::{Client, parse};
use cli_output::Printer;
use cli_output::failure::{Outcome, exit};
use platform_proto::http::{PoolList, QuotaList, QuotaRequest, QuotaView, TenantList};

/// `platform quotas`.
#[derive(Debug, Subcommand)]
pub enum Quotas {
    /// List quotas with their usage and queued demand
    List {
        /// Filter by pool
        #[arg(long, value_name = "POOL")]
        pool: Option<String>,
    },
    /// Show the guaranteed, used, borrowed and lent GPUs of tenants
    Show {
        /// Tenant
        #[arg(value_name = "TENANT")]
        tenant: Option<String>,
        /// Filter by pool
        #[arg(long, value_name = "POOL")]
        pool: Option<String>,
    },
    /// Set a tenant's guaranteed GPUs and its borrowing and lending limits
    #[command(after_help = "\
Examples:
  # 8 guaranteed, more while others leave it idle
  platform quotas set nlp --gpus 8

  platform quotas set nlp --pool a100 --gpus 64 --limit 96 --lend 32

  # a quota for one GPU model, within those 64
  platform quotas set nlp --model A100-80G --gpus 32

  # show which runs would be preempted
  platform quotas set nlp --gpus 2.5 --dry-run

  platform quotas set nlp --remove")]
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
        #[arg(long = "gpus", value_name = "N", value_parser = parse::gpus_milli, required_unless_present = "remove", conflicts_with = "remove")]
        gpu_milli: Option<u64>,
        /// Maximum GPUs, including borrowed ones [default: no limit]
        #[arg(long = "limit", value_name = "N", value_parser = parse::gpus_milli, conflicts_with = "remove")]
        limit_milli: Option<u64>,
        /// Maximum idle GPUs that other tenants may borrow [default: all of them]
        #[arg(long = "lend", value_name = "N", value_parser = parse::gpus_milli, conflicts_with = "remove")]
        lend_milli: Option<u64>,
        /// Remove the quota, including its guarantee and limits
        #[arg(long)]
        remove: bool,
        /// Show the effect without applying it
        #[arg(long)]
        dry_run: bool,
    },
}

/// Runs a `platform quotas` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Quotas) -> Outcome {
    match command {
        Quotas::List { pool } => show(client, printer, None, pool.as_deref()).await,
        Quotas::Show { tenant, pool } => {
            show(client, printer, tenant.as_deref(), pool.as_deref()).await
        }
        Quotas::Set {
            tenant,
            pool,
            model,
            gpu_milli,
            limit_milli,
            lend_milli,
            // `--remove` needs no handling: the server removes a quota when the request has no GPU amounts.
            remove: _,
            dry_run,
        } => {
            let request = QuotaRequest {
                tenant,
                pool,
                model,
                gpu_milli,
                limit_milli,
                lend_milli,
                dry_run,
            };
            set(client, printer, request).await
        }
    }
}

async fn show(
    client: &Client,
    printer: &Printer,
    tenant: Option<&str>,
    pool: Option<&str>,
) -> Outcome {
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
    printer.finish(&list, |paint| cli_views::quotas(&list.quotas, paint))
}

async fn set(client: &Client, printer: &Printer, request: QuotaRequest) -> Outcome {
    let quota: QuotaView = client.put("/v1/quotas", &request).await?;
    printer.result(&quota, |paint| {
        cli_views::quotas(std::slice::from_ref(&quota), paint)
    })?;
    if request.dry_run {
        if !quota.preempts.is_empty() {
            printer.note(&cli_views::preempts(&quota.preempts));
        }
        printer.note("nothing was changed");
    }
    Ok(exit::DONE)
}
