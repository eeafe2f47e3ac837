//! `platform simulate placement`: reads a trace of pods, times their placement on nodes and writes the results.

use super::assumptions::with_assumptions;
use clap::Args;
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit, on_path};
use coordinator_simulation::placement::{
    PlacementStats, Replay, TraceError, read_nodes, read_pods,
};
use serde::Serialize;
use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const EXAMPLES: &str = "\
Without --order, each line `<index>,<pod name>` on standard input is answered at once with a line \
`<node>,<gpu>:<thousandths>|...`; a lone comma means that the pod does not fit. With --order and --out, all \
arrivals are read from a file. Runs the coordinator's policy locally. Its only advance knowledge is the \
nodes and the list of pods.

Examples:
  platform simulate placement --nodes nodes.csv --pods pods.csv \\
      --order order.txt --out decisions.csv
  echo 0,openb-pod-0017 | platform simulate placement --nodes nodes.csv \\
      --pods pods.csv";

const ASSUMPTIONS: [&str; 2] = [
    "Pods are placed in order of arrival, and never leave. A pod that does not fit is not queued.",
    "The policy knows the mix of pods in advance, but not their order. No quotas apply.",
];

/// Arguments of `platform simulate placement`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Placement {
    /// Nodes, as CSV with the columns sn, cpu_milli, memory_mib, gpu, model
    #[arg(long, value_name = "FILE")]
    pub nodes: PathBuf,
    /// Pods, as CSV with name, cpu_milli, memory_mib, num_gpu, gpu_milli and optionally gpu_spec
    #[arg(long, value_name = "FILE")]
    pub pods: PathBuf,
    /// File of pod names in arrival order, one per line [default: standard input, one at a time]
    #[arg(long, value_name = "FILE", requires = "out")]
    pub order: Option<PathBuf>,
    /// Output CSV file for the placements of --order
    #[arg(long, value_name = "FILE", requires = "order")]
    pub out: Option<PathBuf>,
}

/// Simulates assigning a trace's pods to nodes, in the order given by a file or by standard input.
pub fn run(printer: &Printer, args: &Placement) -> Outcome {
    match (&args.order, &args.out) {
        (Some(order), Some(out)) => replay(printer, &args.nodes, &args.pods, order, out),
        _ => run_interactive(&args.nodes, &args.pods),
    }
}

/// Reads pod names from standard input, and prints each pod's placement before reading the next name.
fn run_interactive(nodes: &Path, pods: &Path) -> Outcome {
    let (mut replay, _) = prepare(nodes, pods)?;
    // Print only placements to standard output, because the calling program parses every line as a placement.
    replay
        .serve(std::io::stdin().lock(), std::io::stdout().lock())
        .map_err(|fault| failure(&fault, Path::new("standard input")))?;
    Ok(exit::DONE)
}

/// Places the pods listed in the file `order` and writes the placements to `out`.
fn replay(printer: &Printer, nodes: &Path, pods: &Path, order: &Path, out: &Path) -> Outcome {
    let (mut replay, setup_time) = prepare(nodes, pods)?;
    let arrivals = BufReader::new(open(order)?);
    let decisions = File::create(out).map_err(on_path("write", out))?;
    let started = Instant::now();
    replay
        .replay(arrivals, BufWriter::new(decisions))
        .map_err(|fault| failure(&fault, order))?;
    let summary = PlacementSummary::new(replay.stats(), setup_time, started.elapsed());
    printer.finish(&summary, |_| {
        with_assumptions(&summary.text(), &summary.assumptions)
    })
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct PlacementSummary {
    arrivals: u64,
    refused: u64,
    gpus: f64,
    arrived_pct: f64,
    allocated_pct: f64,
    /// One-time setup: reading the trace and computing the placement algorithm's prices for its workload mix.
    prepared_ms: f64,
    decision_us: f64,
    order: &'static str,
    assumptions: [&'static str; 2],
}

impl PlacementSummary {
    fn new(tally: PlacementStats, setup_time: Duration, decision_time: Duration) -> Self {
        Self {
            order: "arrival",
            assumptions: ASSUMPTIONS,
            arrivals: tally.arrivals,
            refused: tally.rejected,
            gpus: tally.capacity_milli as f64 / 1_000.0,
            arrived_pct: round_to_hundredths(tally.arrived_percent()),
            allocated_pct: round_to_hundredths(tally.allocated_percent()),
            prepared_ms: round_to_hundredths(setup_time.as_secs_f64() * 1e3),
            decision_us: round_to_hundredths(
                decision_time.as_secs_f64() * 1e6 / tally.arrivals.max(1) as f64,
            ),
        }
    }

    fn text(&self) -> String {
        format!(
            "{} pods requested {} % of {} GPUs, and {} % are allocated; {} pods did not fit.\nSetup took {} \
             ms, and each placement decision {} µs.",
            self.arrivals,
            self.arrived_pct,
            self.gpus,
            self.allocated_pct,
            self.refused,
            self.prepared_ms,
            self.decision_us
        )
    }
}

fn round_to_hundredths(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

fn prepare(nodes: &Path, pods: &Path) -> Result<(Replay, Duration), Failure> {
    let started = Instant::now();
    let known = read_nodes(BufReader::new(open(nodes)?)).map_err(|fault| failure(&fault, nodes))?;
    let listed =
        read_pods(BufReader::new(open(pods)?), &known).map_err(|fault| failure(&fault, pods))?;
    Ok((Replay::new(known, listed), started.elapsed()))
}

fn open(path: &Path) -> Result<File, Failure> {
    File::open(path).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => {
            Failure::not_found(format!("file not found: {}", path.display()))
        }
        _ => on_path("read", path)(error),
    })
}

fn failure(fault: &TraceError, path: &Path) -> Failure {
    let failure = Failure::usage(format!("{}: {fault}", path.display()));
    match fault.hint() {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const NODES: &str = "sn,cpu_milli,memory_mib,gpu,model\nn1,8000,1024,1,T4\n";
    const PODS: &str = "name,cpu_milli,memory_mib,num_gpu,gpu_milli\np1,1000,1,1,600\n";

    fn files(nodes: &str, pods: &str, order: &str) -> tempfile::TempDir {
        let folder = tempfile::tempdir().expect("create a temporary folder");
        for (name, content) in [("nodes", nodes), ("pods", pods), ("order", order)] {
            fs::write(folder.path().join(name), content).expect("write the input file");
        }
        folder
    }

    fn run_replay(folder: &tempfile::TempDir) -> Outcome {
        let printer = Printer::new(true, true, cli_output::Colour::Never);
        let path = |name: &str| folder.path().join(name);
        replay(
            &printer,
            &path("nodes"),
            &path("pods"),
            &path("order"),
            &path("out"),
        )
    }

    #[test]
    fn writes_all_placements_to_file() {
        let folder = files(NODES, PODS, "p1\np1\n");
        assert_eq!(run_replay(&folder), Ok(exit::DONE));
        let written = fs::read_to_string(folder.path().join("out")).expect("read the output file");
        assert_eq!(written, "arrival_index,node,gpus\n0,n1,0:600\n1,,\n");
    }

    #[test]
    fn invalid_input_error_names_the_file_and_gives_a_hint() {
        let folder = files("sn,cpu_milli\n", PODS, "");
        let error = run_replay(&folder).expect_err("a column is missing");
        assert!(error.body.message.contains("nodes has no column"));
        assert_eq!(
            error.body.hint.as_deref(),
            Some("its columns are sn, cpu_milli")
        );
        let folder = files(NODES, PODS, "p2\n");
        let error = run_replay(&folder).expect_err("an unknown pod");
        assert!(
            error
                .body
                .message
                .ends_with("pod \"p2\" not found in the pod list")
        );
        fs::remove_file(folder.path().join("order")).expect("remove the order file");
        let error = run_replay(&folder).expect_err("a missing file");
        assert_eq!(error.exit, exit::NOT_FOUND);
    }

    #[test]
    fn formats_summary() {
        let tally = PlacementStats {
            arrivals: 4,
            rejected: 1,
            capacity_milli: 8_000,
            arrived_milli: 8_800,
            allocated_milli: 7_810,
        };
        let millis = Duration::from_millis;
        let summary = PlacementSummary::new(tally, millis(120), Duration::from_micros(50));
        assert_eq!(
            summary.text(),
            "4 pods requested 110 % of 8 GPUs, and 97.63 % are allocated; 1 pods did not fit.\n\
             Setup took 120 ms, and each placement decision 12.5 µs."
        );
    }
}
