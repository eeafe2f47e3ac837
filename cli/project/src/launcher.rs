//! Distributed training launchers: builds the `--launcher` command and counts the processes that a command starts.

use cli_output::failure::Failure;
use platform_proto::http::RunSpec;

const NAMES: [&str; 3] = ["torchrun", "accelerate", "deepspeed"];
/// The SDK module that configures a launcher such as torchrun from the run's environment variables.
const MODULE: &str = "engineersofai_platform.launch";

pub fn name(text: &str) -> Result<String, Failure> {
    match NAMES.contains(&text) {
        true => Ok(text.to_owned()),
        false => {
            Err(Failure::usage(format!("unknown launcher {text:?}")).allowed(NAMES.join(", ")))
        }
    }
}

fn words(command: &[String]) -> Vec<&str> {
    command.iter().map(String::as_str).collect()
}

fn program(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Rewrites a Python script or module command to start through a distributed training launcher, such as torchrun.
pub fn wrap(launcher: &str, command: &[String]) -> Result<Vec<String>, Failure> {
    let words = words(command);
    let (python, rest) = match &words[..] {
        [python, "-m", MODULE, _, rest @ ..] | [python, "-u", rest @ ..] | [python, rest @ ..] => {
            (*python, rest)
        }
        [] => ("", &[][..]),
    };
    let is_training = match rest {
        ["-m", module, ..] => {
            !module.starts_with("engineersofai_platform.")
                && !module.starts_with("torch.distributed.")
        }
        [script, ..] => !script.starts_with('-'),
        [] => false,
    };
    if !program(python).starts_with("python") || !is_training {
        return Err(Failure::usage(format!(
            "--launcher {launcher} cannot start `{}`",
            words.join(" ")
        ))
        .allowed("a Python script, or -- python -m MODULE")
        .hint("omit --launcher if the command already calls a launcher"));
    }
    Ok([python, "-m", MODULE, launcher]
        .iter()
        .chain(rest)
        .map(|word| (*word).to_owned())
        .collect())
}

/// Detects a training launcher such as torchrun in a run's command and, if known, its processes per node.
pub fn detect(spec: &RunSpec) -> Option<(&str, Option<u32>)> {
    let words = words(&spec.command);
    let per_gpu = match spec.environment.get("PET_NPROC_PER_NODE") {
        Some(given) => given.parse().ok(),
        None => Some(spec.gpus.unwrap_or(1).max(1)),
    };
    let arguments = match &words[..] {
        [_, "-m", MODULE, launcher, ..] => return Some((launcher, per_gpu)),
        [
            _,
            "-m",
            "torch.distributed.run" | "torch.distributed.launch",
            rest @ ..,
        ] => rest,
        [first, rest @ ..] if program(first) == "torchrun" => rest,
        [first, ..] if NAMES.contains(&program(first)) => return Some((program(first), None)),
        _ => return None,
    };
    let launcher_args = arguments.iter().take_while(|word| !word.ends_with(".py"));
    let mut given = launcher_args
        .flat_map(|word| word.split('='))
        .skip_while(|word| !word.starts_with("--nproc"));
    Some((
        "torchrun",
        match given.nth(1) {
            None | Some("gpu") => per_gpu,
            Some(count) => count.parse().ok(),
        },
    ))
}

/// Describes how many processes the run will start. Empty for a single-GPU run without a launcher like torchrun.
pub fn processes(spec: &RunSpec) -> String {
    let (per_node, suffix) = match detect(spec) {
        Some((launcher, Some(count))) => (count, format!(", started by {launcher}")),
        Some((launcher, None)) => return format!("as many as {launcher} is configured to start"),
        None if spec.nodes > 1 || spec.gpus > Some(1) => (1, String::new()),
        None => return String::new(),
    };
    match spec.nodes {
        1 => format!("{per_node}{suffix}"),
        nodes => format!(
            "{} ({per_node} on each of {nodes} nodes){suffix}",
            u64::from(per_node) * u64::from(nodes)
        ),
    }
}
