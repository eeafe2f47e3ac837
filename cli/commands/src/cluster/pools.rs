//! `platform pools`: lists, shows, creates and updates pools (groups of nodes of one kind).

use clap::{Args, Subcommand};
use cli_client::{Client, escape, parse};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome};
use platform_proto::http::{PoolList, PoolRequest, PoolView};

/// `platform pools`.
#[derive(Debug, Subcommand)]
pub enum Pools {
    /// List pools with their devices and usage
    List,
    /// Show the details of a pool
    Show {
        /// Pool
        #[arg(value_name = "POOL")]
        pool: String,
    },
    /// Create a pool; nodes join it with `platform agent --pool`
    Create {
        /// Pool
        #[arg(value_name = "POOL")]
        pool: String,
        /// Pool settings.
        #[command(flatten)]
        settings: Settings,
    },
    /// Update a pool; omitted settings stay unchanged
    #[command(
        group = clap::ArgGroup::new("settings").args(["description", "order", "age_bound_ms"]).required(true).multiple(true),
        override_usage = "\
platform pools set [OPTIONS]
       <--description <TEXT>|--order <ORDER>|--age-bound <TIME>> <POOL>",
        after_help = "\
Examples:
  platform pools set a100 --description \"eight nodes in hall 2\"
  platform pools set a100 --order shortest-predicted --age-bound 12h
  platform pools set a100 --order fifo"
    )]
    Set {
        /// Pool
        #[arg(value_name = "POOL")]
        pool: String,
        /// Pool settings.
        #[command(flatten)]
        settings: Settings,
    },
}

/// Configurable settings of a pool.
#[derive(Debug, Args)]
pub struct Settings {
    /// Description of the pool
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
    /// Queue order among a tenant's runs of equal priority [default: fifo]
    #[arg(long, value_name = "ORDER", value_parser = ["fifo", "shortest-predicted", "least-attained"])]
    pub order: Option<String>,
    /// Waiting time after which a run moves to the front, regardless of --order [default: 1d]
    #[arg(long = "age-bound", value_name = "TIME", value_parser = parse::duration_ms)]
    pub age_bound_ms: Option<u64>,
}

/// Runs a `platform pools` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Pools) -> Outcome {
    match command {
        Pools::List => list(client, printer).await,
        Pools::Show { pool } => show(client, printer, &pool).await,
        Pools::Create { pool, settings } => put(client, printer, &pool, settings, false).await,
        Pools::Set { pool, settings } => put(client, printer, &pool, settings, true).await,
    }
}

async fn list(client: &Client, printer: &Printer) -> Outcome {
    let list: PoolList = client.get("/v1/pools").await?;
    printer.finish(&list, |paint| cli_views::pools(&list.pools, paint))
}

async fn show(client: &Client, printer: &Printer, pool: &str) -> Outcome {
    let list: PoolList = client.get("/v1/pools").await?;
    let found = find(&list, pool)?;
    printer.finish(found, |paint| {
        cli_views::pools(std::slice::from_ref(found), paint)
    })
}

/// Finds a pool by name. The error lists the existing pools.
pub fn find<'a>(list: &'a PoolList, pool: &str) -> Result<&'a PoolView, Failure> {
    let found = list.pools.iter().find(|found| found.name == pool);
    found.ok_or_else(|| {
        let names: Vec<&str> = list.pools.iter().map(|pool| pool.name.as_str()).collect();
        Failure::not_found(format!("no pool `{pool}`"))
            .allowed(names.join(", "))
            .hint("platform pools list")
    })
}

/// Updates an existing pool if `must_exist` is set, and creates a new pool otherwise.
async fn put(
    client: &Client,
    printer: &Printer,
    pool: &str,
    settings: Settings,
    must_exist: bool,
) -> Outcome {
    let request = PoolRequest {
        description: settings.description,
        order: settings.order,
        age_bound_ms: settings.age_bound_ms,
        must_exist: Some(must_exist),
    };
    let view: PoolView = client
        .put(&format!("/v1/pools/{}", escape(pool)), &request)
        .await?;
    printer.finish(&view, |paint| {
        cli_views::pools(std::slice::from_ref(&view), paint)
    })
}
