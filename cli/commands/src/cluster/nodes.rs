//! `platform nodes`: shows nodes, takes them or their GPUs out of service, and returns them to service.

use clap::{Args, Subcommand};
use cli_client::{Client, escape, parse};
use cli_output::Printer;
use cli_output::failure::{Outcome, exit};
use platform_proto::http::{NodeChange, NodeList, NodeRequest, NodeView};

/// `platform nodes`.
#[derive(Debug, Subcommand)]
pub enum Nodes {
    /// List nodes with their devices and usage
    List,
    /// Show the details of a node
    Show {
        /// Node
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// Stop scheduling on a node; current runs continue
    Cordon(NodeChangeArgs),
    /// Resume scheduling on a node
    Uncordon(NodeChangeArgs),
    /// Cordon a node and stop its remaining runs at a deadline
    #[command(after_help = "\
Examples:
  # show which runs would be stopped
  platform nodes drain node-7 --dry-run

  platform nodes drain node-7 --deadline 2h --reason \"new driver\"")]
    Drain {
        /// Node and common options.
        #[command(flatten)]
        change: NodeChangeArgs,
        /// Time that current runs get to finish
        #[arg(long = "deadline", value_name = "TIME", value_parser = parse::duration_ms, default_value = "1h")]
        deadline_ms: u64,
        /// Skip the confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Take a GPU out of service and reschedule its runs
    #[command(after_help = "\
Examples:
  platform nodes quarantine node-7 3 --reason \"its fan rattles\"

  # show which runs would be rescheduled
  platform nodes quarantine node-7 3 --dry-run")]
    Quarantine {
        /// Node and common options.
        #[command(flatten)]
        change: NodeChangeArgs,
        /// GPU, by its index on the node or its id
        #[arg(value_name = "GPU")]
        gpu: String,
        /// Skip the confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Return a quarantined GPU to service
    Release {
        /// Node and common options.
        #[command(flatten)]
        change: NodeChangeArgs,
        /// GPU, by its index on the node or its id
        #[arg(value_name = "GPU")]
        gpu: String,
    },
    /// Declare a lost node permanently gone and reschedule its runs
    #[command(after_help = "\
Power off the node first, or a run that is still active there would run twice.

Example:
  platform nodes give-up node-7 --reason \"burnt out\"")]
    GiveUp {
        /// Node and common options.
        #[command(flatten)]
        change: NodeChangeArgs,
        /// Skip the confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

/// Arguments shared by the commands that change a node.
#[derive(Debug, Args)]
pub struct NodeChangeArgs {
    /// Node
    #[arg(value_name = "NODE")]
    pub node: String,
    /// Reason, for the audit log and other operators
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Show the effect without applying it
    #[arg(long)]
    pub dry_run: bool,
}

impl NodeChangeArgs {
    fn request(&self) -> NodeRequest {
        NodeRequest {
            reason: self.reason.clone(),
            deadline_ms: None,
            device: None,
            dry_run: self.dry_run,
        }
    }

    fn device_request(&self, gpu: String) -> NodeRequest {
        NodeRequest {
            device: Some(gpu),
            ..self.request()
        }
    }
}

/// Runs a `platform nodes` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Nodes) -> Outcome {
    match command {
        Nodes::List => list(client, printer).await,
        Nodes::Show { node } => show(client, printer, &node).await,
        Nodes::Cordon(args) => change(client, printer, &args.node, "cordon", args.request()).await,
        Nodes::Uncordon(args) => {
            change(client, printer, &args.node, "uncordon", args.request()).await
        }
        Nodes::Drain {
            change,
            deadline_ms,
            yes,
        } => {
            let request = NodeRequest {
                deadline_ms: Some(deadline_ms),
                ..change.request()
            };
            let drain = ("drain", "these runs will be stopped at the deadline");
            confirm_and_change(client, printer, &change.node, drain, request, yes).await
        }
        Nodes::Quarantine { change, gpu, yes } => {
            let request = change.device_request(gpu);
            let quarantine = (
                "quarantine",
                "these runs use this GPU and will be rescheduled",
            );
            confirm_and_change(client, printer, &change.node, quarantine, request, yes).await
        }
        Nodes::Release { change: args, gpu } => {
            let request = args.device_request(gpu);
            change(client, printer, &args.node, "release", request).await
        }
        Nodes::GiveUp { change, yes } => {
            let give_up = (
                "give-up",
                "make sure that the node is powered off, because these runs will restart elsewhere",
            );
            let request = change.request();
            confirm_and_change(client, printer, &change.node, give_up, request, yes).await
        }
    }
}

async fn list(client: &Client, printer: &Printer) -> Outcome {
    let list: NodeList = client.get("/v1/nodes").await?;
    printer.finish(&list, |paint| cli_views::nodes(&list, paint))
}

async fn show(client: &Client, printer: &Printer, node: &str) -> Outcome {
    let view: NodeView = client.get(&format!("/v1/nodes/{}", escape(node))).await?;
    printer.finish(&view, |paint| cli_views::node(&view, paint))
}

async fn change(
    client: &Client,
    printer: &Printer,
    node: &str,
    verb: &str,
    request: NodeRequest,
) -> Outcome {
    let change: NodeChange = client
        .post(&format!("/v1/nodes/{}/{verb}", escape(node)), &request)
        .await?;
    printer.result(&change, |paint| cli_views::node_change(&change, paint))?;
    if request.dry_run {
        printer.note("nothing was changed");
    }
    Ok(exit::DONE)
}

/// Applies a change to a node, asking for confirmation first if it would stop runs or start them elsewhere.
async fn confirm_and_change(
    client: &Client,
    printer: &Printer,
    node: &str,
    (verb, consequence): (&str, &str),
    request: NodeRequest,
    yes: bool,
) -> Outcome {
    if !yes && !request.dry_run {
        let path = format!("/v1/nodes/{}/{verb}", escape(node));
        let preview: NodeChange = client
            .post(
                &path,
                &NodeRequest {
                    dry_run: true,
                    ..request.clone()
                },
            )
            .await?;
        if !preview.affected_runs.is_empty() {
            let runs = preview.affected_runs.join(" ");
            printer.confirm(&format!("{verb} {node}? {consequence}: {runs}"))?;
        }
    }
    change(client, printer, node, verb, request).await
}
