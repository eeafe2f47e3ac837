//! `platform runs stacks`: prints a run's Python stack traces. They are collected on each node through `platform exec`,
//! so the same permissions and audit logging apply.

use super::exec;
use cli_client::Client;
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::tables::{indented, plain};
use cli_output::{Paint, Printer};
use futures::StreamExt as _;
use serde::{Deserialize, Serialize};

const COLLECTOR: [&str; 3] = ["python3", "-m", "engineersofai_platform.stacks"];
const PARALLEL_NODES: usize = 16;

#[derive(Debug, Serialize, Deserialize)]
struct Process {
    rank: Option<u32>,
    pid: u32,
    command: String,
    stack: String,
}

#[derive(Debug, Serialize)]
struct NodeStacks {
    member: u32,
    node: String,
    processes: Vec<Process>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Prints the stack traces from every node that responds, then fails if any node did not.
pub async fn run(client: &Client, printer: &Printer, run: &str) -> Outcome {
    let attempt = exec::require_running(client, run).await?.attempts.pop();
    let ranks = (0..).zip(attempt.into_iter().flat_map(|attempt| attempt.members));
    let requests = ranks
        .filter(|(_, placement)| placement.state == "running")
        .map(|(member, placement)| async move {
            let output = exec::capture_output(client, run, member, &COLLECTOR).await;
            let parse = |output: Vec<u8>| {
                serde_json::from_slice(&output).map_err(|error| {
                    Failure::error(format!("failed to parse the stack traces: {error}"))
                })
            };
            (member, placement.node, output.and_then(parse))
        });
    let mut responses = futures::stream::iter(requests).buffered(PARALLEL_NODES);
    let mut nodes = Vec::new();
    while let Some((member, node, response)) = responses.next().await {
        let (processes, error) = match response {
            Ok(processes) => (processes, None),
            Err(failure) if failure.exit == exit::REFUSED => return Err(failure),
            Err(failure) => (Vec::new(), Some(failure.body.message.clone())),
        };
        nodes.push(NodeStacks {
            member,
            node,
            processes,
            error,
        });
    }
    printer.result(&nodes, |paint| {
        nodes
            .iter()
            .map(|node| format_stacks(node, paint))
            .collect::<Vec<_>>()
            .join("\n")
    })?;
    Ok(if nodes.iter().any(|node| node.error.is_some()) {
        exit::ERROR
    } else {
        exit::DONE
    })
}

fn format_stacks(stacks: &NodeStacks, paint: Paint) -> String {
    let node = plain(&stacks.node);
    if stacks.processes.is_empty() {
        return format!(
            "{node}: {}\n",
            plain(stacks.error.as_deref().unwrap_or("no Python process"))
        );
    }
    let process = |process: &Process| {
        let name = process
            .rank
            .map_or_else(|| "process".to_owned(), |rank| format!("rank {rank}"));
        let heading = paint.bold(&format!("{name} on {node}, pid {}", process.pid));
        let lines: Vec<String> = process.stack.lines().map(plain).collect();
        format!(
            "{heading}: {}\n{}",
            plain(&process.command),
            indented(&lines.join("\n"))
        )
    };
    stacks
        .processes
        .iter()
        .map(process)
        .collect::<Vec<_>>()
        .join("\n")
}
