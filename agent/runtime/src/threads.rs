//! Sizes the thread pools of numerical libraries to the CPUs that a workload has reserved.
//!
//! By default each library starts a thread per core of the node, and runs that share the node then slow each other down.

use agent_core::Assignment;

/// Sets `torchrun --nproc-per-node`, which defaults to 1.
pub(super) const TORCHRUN_NPROC_VARIABLE: &str = "PET_NPROC_PER_NODE";
const OPENMP: &str = "OMP_NUM_THREADS";
/// Thread count variables of BLAS libraries. They default to `OMP_NUM_THREADS`, including a value set by the user.
const BLAS: [&str; 3] = [
    "MKL_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "BLIS_NUM_THREADS",
];
/// Variables that size worker pools. They ignore `OMP_NUM_THREADS`, which users set to 1 to run a worker per CPU.
const WORKER_POOLS: [&str; 3] = [
    "LOKY_MAX_CPU_COUNT",
    "RAYON_NUM_THREADS",
    "POLARS_MAX_THREADS",
];
/// NumExpr reports an error if it is given more threads than this.
const MAX_NUMEXPR_THREADS: u64 = 64;
/// Programs and modules that start several workers on a node.
const LAUNCHERS: [&str; 7] = [
    "torchrun",
    "accelerate",
    "deepspeed",
    "torch.distributed.run",
    "torch.distributed.launch",
    "accelerate.commands.launch",
    "engineersofai_platform.launch",
];

/// Default values of the thread variables. `user` looks up a variable that the user has set.
pub(super) fn defaults<'a>(
    assignment: &Assignment,
    user: impl Fn(&str) -> Option<&'a str>,
) -> Vec<(&'static str, String)> {
    // Take the first number, because OpenMP also accepts a list with one number per nesting level.
    let number = |name: &str| positive(user(name)?.split(',').next()?);
    let workers = workers(assignment, number(TORCHRUN_NPROC_VARIABLE));
    let cpus = (assignment.cpu_milli > 0).then(|| (assignment.cpu_milli / 1000 / workers).max(1));
    let mut variables = Vec::new();
    if let Some(threads) = number(OPENMP).or(cpus) {
        variables.push((OPENMP, threads.to_string()));
        variables.extend(BLAS.map(|name| (name, threads.to_string())));
        let limit = number("NUMEXPR_MAX_THREADS").unwrap_or(MAX_NUMEXPR_THREADS);
        variables.push(("NUMEXPR_NUM_THREADS", threads.min(limit).to_string()));
    }
    if let Some(cpus) = cpus {
        variables.extend(WORKER_POOLS.map(|name| (name, cpus.to_string())));
    }
    variables.retain(|(name, _)| user(name).is_none());
    variables
}

/// Number of worker processes that the command starts on this node; at least 1.
fn workers(assignment: &Assignment, configured: Option<u64>) -> u64 {
    let command = &assignment.workload.command;
    let program = command.first().and_then(|path| path.rsplit('/').next());
    let mut options = command
        .windows(2)
        .skip(1)
        .take_while(|pair| pair[0].starts_with('-'));
    let module = options
        .find(|pair| pair[0] == "-m")
        .map(|pair| pair[1].as_str());
    if !program
        .into_iter()
        .chain(module)
        .any(|name| LAUNCHERS.contains(&name))
    {
        return 1;
    }
    let flag = |name: &str| {
        let mut words = command.iter().flat_map(|word| word.splitn(2, '='));
        words.find(|word| word.replace('_', "-") == name)?;
        positive(words.next()?)
    };
    let nodes = u64::from(assignment.member_count.max(1));
    flag("--nproc-per-node")
        .or_else(|| flag("--num-gpus"))
        // Divide by the node count, because Accelerate's `--num-processes` is the total for all nodes.
        .or_else(|| flag("--num-processes").map(|total| total.div_ceil(nodes)))
        .or(configured)
        .unwrap_or(assignment.devices.len().max(1) as u64)
}

fn positive(text: &str) -> Option<u64> {
    text.trim().parse().ok().filter(|number| *number > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::collections::BTreeMap;

    /// Returns the defaults for a run on two nodes with four GPUs each.
    fn variables(
        command: &str,
        cpu_milli: u64,
        user: &[(&str, &str)],
    ) -> BTreeMap<&'static str, String> {
        let gpu = json!({"id": "", "index": 0, "share_milli": 1000, "memory_mib": 0, "model": "", "simulated": true});
        let assignment = json!({
            "key": {"run": 1, "attempt": 1, "member": 0}, "epoch": 1, "intent": "run", "grace_ms": 0,
            "workload": {"name": "train", "command": command.split(' ').collect::<Vec<_>>()},
            "member_count": 2, "fence": false, "cpu_milli": cpu_milli, "devices": vec![gpu; 4],
        });
        let user: BTreeMap<&str, &str> = user.iter().copied().collect();
        let assignment = serde_json::from_value(assignment).unwrap();
        BTreeMap::from_iter(defaults(&assignment, |name| user.get(name).copied()))
    }

    #[test]
    fn thread_count_divides_cpus_among_workers_of_launchers_like_torchrun() {
        for (command, cpu_milli, threads) in [
            ("python train.py", 8_500, "8"),
            ("python train.py", 500, "1"),
            ("python train.py -m deepspeed --num-gpus 4", 8_000, "8"),
            ("bin/torchrun train.py", 8_000, "2"),
            ("torchrun train.py", 2_000, "1"),
            ("torchrun --nproc_per_node=2 train.py", 8_000, "4"),
            ("torchrun --nproc-per-node gpu train.py", 8_000, "2"),
            ("torchrun --nproc-per-node 0 train.py", 8_000, "2"),
            ("accelerate launch --num_processes 4 train.py", 8_000, "4"),
            ("deepspeed --num_gpus 1 train.py", 8_000, "8"),
            ("python -u -m engineersofai_platform.launch", 8_000, "2"),
        ] {
            assert_eq!(
                variables(command, cpu_milli, &[])[OPENMP],
                threads,
                "{command}"
            );
        }
        assert!(variables("torchrun train.py", 0, &[]).is_empty());
    }

    #[test]
    fn user_thread_counts_override_defaults_and_blas_follows_openmp() {
        let found = variables(
            "python",
            8_000,
            &[(OPENMP, "96,2"), ("MKL_NUM_THREADS", "5")],
        );
        assert!(!found.contains_key(OPENMP) && !found.contains_key("MKL_NUM_THREADS"));
        assert_eq!(found["OPENBLAS_NUM_THREADS"], "96");
        assert_eq!(found["NUMEXPR_NUM_THREADS"], "64");
        assert_eq!(found["LOKY_MAX_CPU_COUNT"], "8");
    }
}
