//! `platform pools`: lists, shows, creates and updates pools (groups of nodes of one kind).

use clap::{Args, Subcommand};
use cli_client::{Client, escape, parse};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use platform_portable::devices::{SimulatedDevices, SimulatedDevicesError};
use platform_proto::http::{
    HostKind, NodeGpus, PoolList, PoolRequest, PoolView, ProvisioningRequest,
};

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
    /// Create a pool of your own machines, or of jobs on Kubernetes or Slurm
    #[command(after_help = "\
Examples:
  # machines join it with `platform agent --pool a100`
  platform pools create a100

  # `platform provisioner --pool hpc` submits a job for each run
  platform pools create hpc --on slurm --shape 8xA100-80G --max-nodes 20")]
    Create {
        /// Pool
        #[arg(value_name = "POOL")]
        pool: String,
        /// Update the pool if it already exists
        #[arg(long)]
        update: bool,
        /// Pool settings.
        #[command(flatten)]
        settings: Settings,
    },
    /// Update a pool; omitted settings stay unchanged
    #[command(
        group = clap::ArgGroup::new("settings").args(["description", "order", "age_bound_ms", "max_time_limit", "on", "shape", "max_nodes", "node_cpu_milli", "node_memory_mib", "idle_timeout_ms"]).required(true).multiple(true),
        override_usage = "platform pools set <OPTIONS> <POOL>",
        after_help = "\
Examples:
  platform pools set a100 --description \"eight nodes in hall 2\"
  platform pools set a100 --order shortest-predicted --age-bound 12h
  platform pools set a100 --order fifo
  platform pools set a100 --max-time-limit 2d
  platform pools set hpc --max-nodes 40 --idle-timeout 5m"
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
    /// Longest --time-limit of a run, and the limit of runs that set none: 2d, or off
    #[arg(long, value_name = "TIME", value_parser = parse::optional_duration)]
    pub max_time_limit: Option<parse::OptionalDuration>,
    /// Run the pool's nodes as jobs on this host: kubernetes, slurm or scripts
    #[arg(long, value_name = "HOST", value_parser = parse_host, help_heading = HOST_HEADING)]
    pub on: Option<HostKind>,
    /// GPUs of the host's largest node, such as 8xA100-80G, or `cpu` for none
    #[arg(long, value_name = "SHAPE", value_parser = parse_shape, help_heading = HOST_HEADING)]
    pub shape: Option<NodeGpus>,
    /// Maximum nodes in all jobs together; a run has its nodes to itself, however small it is
    #[arg(long, value_name = "N", help_heading = HOST_HEADING)]
    pub max_nodes: Option<u32>,
    /// CPUs that a job can get on one node; a run without --cpus gets its GPUs' share, or else 1 per GPU
    #[arg(long = "node-cpus", value_name = "N", value_parser = parse::cpus_milli, help_heading = HOST_HEADING)]
    pub node_cpu_milli: Option<u64>,
    /// Memory that a job can get on one node; a run without --memory gets its GPUs' share, or else 3GiB per GPU
    #[arg(long = "node-memory", value_name = "SIZE", value_parser = parse::size_mib, help_heading = HOST_HEADING)]
    pub node_memory_mib: Option<u64>,
    /// How long an idle job waits for a matching run; its tenant pays for that time [default: 1m]
    #[arg(long = "idle-timeout", value_name = "TIME", value_parser = parse::duration_or_zero_ms, help_heading = HOST_HEADING)]
    pub idle_timeout_ms: Option<u64>,
}

const HOST_HEADING: &str = "Host cluster";

fn parse_host(text: &str) -> Result<HostKind, Failure> {
    let found = HostKind::ALL.into_iter().find(|host| host.as_str() == text);
    found.ok_or_else(|| {
        Failure::usage(format!("unknown host `{text}`"))
            .allowed(HostKind::ALL.map(HostKind::as_str).join(", "))
    })
}

/// Uses the parser of `platform agent --devices`, so that both give a GPU model the same name.
fn parse_shape(text: &str) -> Result<NodeGpus, Failure> {
    if text.eq_ignore_ascii_case("cpu") {
        return Ok(NodeGpus::default());
    }
    match text.parse() {
        Ok(SimulatedDevices {
            count,
            model,
            memory_mib,
            island: None,
        }) => Ok(NodeGpus {
            count,
            model,
            memory_mib,
        }),
        Err(SimulatedDevicesError::UnknownModel { model, .. }) => Err(Failure::usage(format!(
            "the memory of GPU model `{model}` is not known"
        ))
        .hint(format!("append it, as in {text}-24G"))),
        _ => Err(Failure::usage(format!("invalid shape `{text}`"))
            .allowed("COUNTxMODEL, such as 8xA100-80G or 4xT4, or `cpu` for nodes without GPUs")),
    }
}

/// Runs a `platform pools` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Pools) -> Outcome {
    match command {
        Pools::List => list(client, printer).await,
        Pools::Show { pool } => show(client, printer, &pool).await,
        Pools::Create {
            pool,
            update,
            settings,
        } => put(client, printer, &pool, settings, (!update).then_some(false)).await,
        Pools::Set { pool, settings } => put(client, printer, &pool, settings, Some(true)).await,
    }
}

async fn list(client: &Client, printer: &Printer) -> Outcome {
    let list: PoolList = client.get("/v1/pools").await?;
    printer.finish(&list, |paint| cli_views::pools(&list.pools, paint))
}

async fn show(client: &Client, printer: &Printer, pool: &str) -> Outcome {
    let list: PoolList = client.get("/v1/pools").await?;
    let found = find(&list, pool)?;
    print(printer, found)
}

/// Prints a pool, and how to start its provisioner if it lacks one.
fn print(printer: &Printer, pool: &PoolView) -> Outcome {
    printer.result(pool, |paint| cli_views::pool(pool, paint))?;
    if let Some(view) = pool.provisioning.as_ref().filter(|view| !view.connected) {
        let flags = if view.settings.host == HostKind::Scripts {
            " --scripts DIR"
        } else {
            ""
        };
        printer.note(&format!(
            "\nnext, start a provisioner on a machine that can create jobs on the host:\n  \
             platform provisioner --pool {}{flags}\n\
             to run it without an administrator's login, set PLATFORM_TOKEN to the output of:\n  \
             platform tokens create --user provisioner --role provisioner --ttl 365d",
            pool.name
        ));
    }
    Ok(exit::DONE)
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

/// Creates or updates a pool. See [`PoolRequest::must_exist`].
async fn put(
    client: &Client,
    printer: &Printer,
    pool: &str,
    settings: Settings,
    must_exist: Option<bool>,
) -> Outcome {
    let provisioning = ProvisioningRequest {
        host: settings.on,
        gpus: settings.shape,
        cpu_milli: settings.node_cpu_milli,
        memory_mib: settings.node_memory_mib,
        max_nodes: settings.max_nodes,
        idle_timeout_ms: settings.idle_timeout_ms,
    };
    let request = PoolRequest {
        description: settings.description,
        order: settings.order,
        age_bound_ms: settings.age_bound_ms,
        max_time_limit_ms: settings.max_time_limit.map(|max| max.ms().unwrap_or(0)),
        must_exist,
        provisioning: (provisioning != ProvisioningRequest::default()).then_some(provisioning),
    };
    let view: PoolView = client
        .put(&format!("/v1/pools/{}", escape(pool)), &request)
        .await?;
    print(printer, &view)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_shapes_and_rejects_others() {
        for (text, expected) in [
            ("8xA100-40G", (8, "A100-40G", 40_960)),
            ("4xt4", (4, "T4-16G", 16_384)),
            ("cpu", (0, "", 0)),
        ] {
            let gpus = parse_shape(text).expect(text);
            assert_eq!((gpus.count, gpus.model.as_str(), gpus.memory_mib), expected);
        }
        for text in ["", "8", "A100", "0xA100", "8xA100/4", "8xMI300X"] {
            assert!(parse_shape(text).is_err(), "{text}");
        }
    }
}
