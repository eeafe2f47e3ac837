//! `platform reservations`: sets nodes or GPUs aside for maintenance or for a tenant's deadline.

use super::pools;
use clap::{ArgGroup, Args, Subcommand};
use cli_client::time_zone::platform_zone;
use cli_client::{Client, escape, parse};
use cli_output::Printer;
use cli_output::amounts::now_us;
use cli_output::failure::{Failure, Outcome};
use platform_proto::http::{
    NodeList, PoolList, ReservationList, ReservationRequest, ReservationView,
};
use platform_spec::Zone;

const PATH: &str = "/v1/reservations";
const NOW: &str = "now";

/// `platform reservations`.
#[derive(Debug, Subcommand)]
pub enum Reservations {
    /// List current and future reservations
    List,
    /// Show a reservation's GPUs and the runs on them
    Show {
        /// Reservation name
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Reserve nodes for maintenance, or GPUs for a tenant
    ///
    /// Until the start, they are used by runs that end in time or may be preempted. Dates are in the platform's time
    /// zone, and durations count from now.
    #[command(after_help = "\
Examples:
  # see which runs are in the way of two hours of maintenance
  platform reservations create bios --nodes a,b --from 1h --until 3h --dry-run

  platform reservations create paper --tenant nlp --gpus 8 --from 2d --until 5d")]
    #[command(
        override_usage = "platform reservations create [OPTIONS] NAME --from TIME --until TIME"
    )]
    Create(Box<CreateArgs>),
    /// Cancel a reservation or end it early; its runs continue
    Delete {
        /// Reservation name
        #[arg(value_name = "NAME")]
        name: String,
        /// Show the reservation without deleting it
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("resources").required(true).multiple(true).args(["nodes", "gpus", "pool"])))]
pub struct CreateArgs {
    /// Reservation name
    #[arg(value_name = "NAME")]
    name: String,
    /// Start: now, a duration from now such as 2h, or 2027-03-01T08:00
    #[arg(long, value_name = "TIME")]
    from: String,
    /// End: a duration from now such as 6h, or 2027-03-01T12:00
    #[arg(long, value_name = "TIME")]
    until: String,
    /// Nodes to reserve entirely, separated by commas
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    nodes: Vec<String>,
    /// Tenant that may use the reservation; without it, nobody may
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    /// Number of GPUs to reserve for the tenant, on as few nodes as possible
    #[arg(long, value_name = "N", requires = "tenant", conflicts_with = "nodes")]
    gpus: Option<u32>,
    /// Pool of those GPUs; for maintenance, reserves all its current nodes
    #[arg(long, value_name = "POOL", conflicts_with = "nodes")]
    pool: Option<String>,
    /// Model of those GPUs, such as A100
    #[arg(
        long,
        value_name = "MODEL",
        requires = "gpus",
        conflicts_with = "nodes"
    )]
    gpu_model: Option<String>,
    /// Note that every user can read
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// At the start, also stop and requeue runs with --no-preempt
    #[arg(long)]
    evict: bool,
    /// Show the GPUs and the runs in the way without reserving anything
    #[arg(long)]
    dry_run: bool,
}

impl CreateArgs {
    /// Replaces a `--pool` without `--gpus` with the pool's nodes.
    async fn expand_pool(&mut self, client: &Client) -> Result<(), Failure> {
        let (Some(pool), None) = (self.pool.clone(), self.gpus) else {
            return Ok(());
        };
        if self.tenant.is_some() {
            return Err(Failure::usage("--tenant needs --gpus or --nodes"));
        }

        let list: NodeList = client.get("/v1/nodes").await?;
        let members = list.nodes.into_iter().filter(|node| node.pool == pool);
        self.nodes = members.map(|node| node.name).collect();
        if self.nodes.is_empty() {
            let known: PoolList = client.get("/v1/pools").await?;
            pools::find(&known, &pool)?;
            return Err(Failure::usage(format!("pool {pool} has no nodes")));
        }
        self.pool = None;
        Ok(())
    }

    fn into_request(self, now_us: u64, zone: &Zone) -> Result<ReservationRequest, Failure> {
        // The server's clock decides when "now" is.
        let from_us = if self.from == NOW {
            None
        } else {
            Some(future_time_us(&self.from, now_us, zone)?)
        };

        Ok(ReservationRequest {
            name: self.name,
            from_us,
            until_us: future_time_us(&self.until, now_us, zone)?,
            tenant: self.tenant,
            nodes: self.nodes,
            gpus: self.gpus,
            pool: self.pool,
            gpu_model: self.gpu_model,
            reason: self.reason,
            evict: self.evict,
            dry_run: self.dry_run,
        })
    }
}

/// Parses a date, `now`, or a duration from now: `2h`, `+2h` or `now+2h`.
fn future_time_us(text: &str, now_us: u64, zone: &Zone) -> Result<u64, Failure> {
    if text == NOW {
        return Ok(now_us);
    }
    let duration = text
        .strip_prefix("now+")
        .or_else(|| text.strip_prefix('+'))
        .unwrap_or(text);
    if let Ok(ms) = parse::duration_or_zero_ms(duration) {
        return Ok(now_us.saturating_add(ms.saturating_mul(1000)));
    }

    parse::date_us(text, zone)
        .map_err(|failure| failure.hint("or give `now`, or a duration from now such as 90m or 2d"))
}

/// Runs a `platform reservations` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Reservations) -> Outcome {
    let zone = platform_zone(client).await?;
    let path = |name: &str| format!("{PATH}/{}", escape(name));
    let print = |view: &ReservationView, footer: &str| {
        printer.finish(view, |paint| {
            cli_views::reservation(view, &zone, paint) + footer
        })
    };

    match command {
        Reservations::List => {
            let list: ReservationList = client.get(PATH).await?;
            printer.finish(&list, |paint| cli_views::reservations(&list, &zone, paint))
        }
        Reservations::Show { name } => {
            let view: ReservationView = client.get(&path(&name)).await?;
            print(&view, "")
        }
        Reservations::Create(mut args) => {
            args.expand_pool(client).await?;
            let view: ReservationView = client
                .post(PATH, &args.into_request(now_us(), &zone)?)
                .await?;
            print(
                &view,
                if view.dry_run {
                    "dry run: nothing was reserved\n"
                } else {
                    ""
                },
            )
        }
        Reservations::Delete {
            name,
            dry_run: true,
        } => {
            let mut view: ReservationView = client.get(&path(&name)).await?;
            view.dry_run = true;
            print(&view, "dry run: this reservation would be deleted\n")
        }
        Reservations::Delete {
            name,
            dry_run: false,
        } => {
            let remaining: ReservationList = client.delete(&path(&name)).await?;
            printer.finish(&remaining, |_| format!("deleted reservation {name}\n"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_spec::HOUR_US;

    #[test]
    fn durations_count_forward_and_dates_use_the_platform_zone() {
        let zone = Zone {
            name: "Europe/Berlin".to_owned(),
            offsets: [(0, 3600)].into_iter().collect(),
        };
        for (text, hours) in [
            ("now", Some(5)),
            ("2h", Some(7)),
            ("+2h", Some(7)),
            ("now+1d", Some(29)),
            ("1970-01-02T08:00", Some(31)),
            ("1970-01-02T08:00Z", Some(32)),
            ("-2h", None),
            ("soon", None),
        ] {
            assert_eq!(
                future_time_us(text, 5 * HOUR_US, &zone).ok(),
                hours.map(|hours| hours * HOUR_US),
                "{text}"
            );
        }
    }
}
