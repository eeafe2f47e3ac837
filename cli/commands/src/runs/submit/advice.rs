//! Heuristic warnings, based on a script's source, about runs that would waste GPUs or lose work.

use cli_project::launcher;
use platform_proto::http::RunSpec;
use platform_spec::services::WORKSPACE_COMMAND;
use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::Path;

const MAX_MODULES: usize = 100;
const MAX_MODULE_BYTES: u64 = 1 << 20;
/// Python modules for distributed training, each with the program that starts its processes, such as `torchrun`.
const FRAMEWORKS: [(&str, &str); 8] = [
    ("deepspeed", "deepspeed"),
    ("accelerate", "accelerate"),
    ("lightning", "torchrun"),
    ("pytorch_lightning", "torchrun"),
    ("transformers", "torchrun"),
    ("trl", "torchrun"),
    ("torch.distributed", "torchrun"),
    ("torch.nn.parallel", "torchrun"),
];

/// Source text of a script and of the local modules that it imports.
#[derive(Debug, Default)]
pub struct ScriptSource {
    text: String,
    imports: BTreeSet<String>,
}

impl ScriptSource {
    pub fn load(folder: &Path, command: &[String]) -> Self {
        let mut code = Self::default();
        code.add(&command.join(" "));
        let is_script = |word: &&String| {
            [".py", ".sh", ".ipynb"]
                .iter()
                .any(|extension| word.ends_with(extension))
        };
        let mut files: Vec<_> = command
            .iter()
            .filter(is_script)
            .map(|word| folder.join(word))
            .collect();
        let module_file = |root: &Path, module: &str| {
            root.join(module.trim_start_matches('.').replace('.', "/") + ".py")
        };
        files.extend(
            command
                .windows(2)
                .filter(|pair| pair[0] == "-m")
                .map(|pair| module_file(folder, &pair[1])),
        );
        let mut seen = BTreeSet::new();
        while let Some(file) = files.pop().filter(|_| seen.len() < MAX_MODULES) {
            let mut bytes = Vec::new();
            if file.is_file()
                && seen.insert(file.clone())
                && std::fs::File::open(&file)
                    .and_then(|file| file.take(MAX_MODULE_BYTES).read_to_end(&mut bytes))
                    .is_ok()
            {
                for module in code.add(&String::from_utf8_lossy(&bytes)) {
                    files.extend(
                        file.parent()
                            .into_iter()
                            .chain([folder])
                            .map(|root| module_file(root, &module)),
                    );
                }
            }
        }
        code
    }

    /// Adds a file's text without its comment lines, and returns what it imports.
    fn add(&mut self, text: &str) -> Vec<String> {
        let mut imports = Vec::new();
        let lines = text
            .trim_start_matches('\u{feff}')
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'));
        for statement in lines.flat_map(|line| line.split(';')) {
            self.text += statement;
            self.text.push('\n');
            let words: Vec<&str> = statement
                .split([' ', '\t', ',', '(', ')'])
                .filter(|word| !word.is_empty())
                .collect();
            match &words[..] {
                ["import", modules @ ..] => {
                    imports.extend(modules.iter().map(|module| (*module).to_owned()))
                }
                ["from", module, "import", names @ ..] => {
                    imports.push((*module).to_owned());
                    imports.extend(names.iter().map(|name| format!("{module}.{name}")));
                }
                _ => {}
            }
        }
        self.imports.extend(imports.clone());
        imports
    }

    fn imports(&self, module: &str) -> bool {
        let matches_module = |name: &String| {
            name.strip_prefix(module)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        self.imports.iter().any(matches_module)
            || module.contains('.') && self.text.contains(module)
    }

    fn mentions(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.text.contains(word))
    }
}

/// Returns a warning if a multi-GPU run would leave GPUs unused, or would train a separate model on each node.
pub fn unused_gpus(spec: &RunSpec, code: &ScriptSource) -> Option<String> {
    let (gpus, nodes) = (spec.gpus.unwrap_or(1), spec.nodes);
    match launcher::detect(spec) {
        Some((launcher, Some(count))) if count < gpus => {
            return Some(format!(
                "{launcher} starts {count} of {gpus} possible workers per node, but all {gpus} GPUs are charged; omit --nproc-per-node to start one worker per GPU"
            ));
        }
        Some((launcher @ ("accelerate" | "deepspeed"), None)) if nodes > 1 => {
            return Some(format!(
                "{launcher} is not configured for the other nodes, so each may train a separate model; use: --launcher {launcher} SCRIPT"
            ));
        }
        Some(_) => return None,
        None => {}
    }
    // Do not warn about shell scripts, which may call a launcher, or about scripts that start their own workers.
    let is_python = spec
        .command
        .first()
        .is_some_and(|program| program.contains("python"));
    if gpus < 2 || !is_python || spec.command == WORKSPACE_COMMAND {
        return None;
    }
    let framework = FRAMEWORKS
        .into_iter()
        .find(|(module, _)| code.imports(module));
    let launcher = framework.map_or("torchrun", |(_, launcher)| launcher);
    let imports = framework
        .map(|(module, _)| format!("the script imports {module}, but "))
        .unwrap_or_default();
    let outcome = match framework {
        _ if nodes > 1 => "one process runs on each node, with no LOCAL_RANK, so each node may train a separate model".to_owned(),
        Some(_) if code.mentions(&["spawn(", "notebook_launcher("]) => return None,
        Some(("lightning" | "pytorch_lightning", _)) => format!("only one process starts, so whether all {gpus} GPUs are used depends on Lightning's Trainer(devices=...)"),
        Some(("transformers" | "trl", _)) => format!("one process gets all {gpus} GPUs, and the Hugging Face Trainer falls back to the slower DataParallel"),
        Some(_) => format!("one process starts, which may use only one of the {gpus} GPUs"),
        None => return None,
    };
    Some(format!(
        "{imports}without a launcher {outcome}; for one process per GPU, add --launcher {launcher}"
    ))
}

/// Returns a warning if torchrun is left to its default, which is one worker elsewhere and one per GPU on the platform.
pub fn bare_torchrun(spec: &RunSpec, code: &ScriptSource) -> Option<String> {
    let gpus = spec.gpus.unwrap_or(1);
    let is_shell = spec
        .command
        .first()
        .is_some_and(|program| program.ends_with("sh"));
    let is_called = matches!(launcher::detect(spec), Some(("torchrun", _)))
        || is_shell && code.mentions(&["torchrun "]);
    let is_chosen = spec.environment.contains_key("PET_NPROC_PER_NODE")
        || code.mentions(&[
            "--nproc",
            "PET_NPROC_PER_NODE=",
            "engineersofai_platform.launch",
        ]);

    (gpus > 1 && spec.nodes == 1 && is_called && !is_chosen).then(|| {
        format!("torchrun starts {gpus} workers here, one per GPU; if the script needs all GPUs in one process, give torchrun --nproc-per-node 1")
    })
}

/// Returns a warning if the run can be preempted and appears to save no checkpoints, so that it would start over.
pub fn unsaved_work(spec: &RunSpec, code: &ScriptSource) -> Option<String> {
    let launch = &spec.launch;
    let saves = launch.checkpoint_dir.is_some()
        || launch.pipeline.is_some()
        || spec.command == WORKSPACE_COMMAND
        || code.mentions(&["log_checkpoint"])
        || code.mentions(&["autolog("])
            && code.imports("engineersofai_platform")
            && code.mentions(&["Trainer"]);
    (spec.preemptible != Some(false) && !saves && !launch.allow_restart).then(|| {
        "this run can be preempted, and does not appear to save checkpoints, so it would start over if \
         preempted; call run.log_checkpoint(PATH), or add --checkpoint-dir DIR or --no-preempt".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(command: &str, gpus: u32, nodes: u32, module: &str) -> (RunSpec, ScriptSource) {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(
            folder.path().join("train.py"),
            "\u{feff}from engine import fit\r\n",
        )
        .unwrap();
        std::fs::write(folder.path().join("engine.py"), module).unwrap();
        let command: Vec<String> = command.split(' ').map(str::to_owned).collect();
        let spec =
            serde_json::json!({"name": "x", "command": command, "gpus": gpus, "nodes": nodes});
        (
            serde_json::from_value(spec).unwrap(),
            ScriptSource::load(folder.path(), &command),
        )
    }

    #[test]
    fn counts_training_processes_and_suggests_launcher_for_multi_gpu_script() {
        let wrapped = launcher::wrap("accelerate", &["python".to_owned(), "train.py".to_owned()])
            .unwrap()
            .join(" ");
        for (command, gpus, nodes, module, processes, advice) in [
            ("python train.py", 1, 1, "import accelerate", "", ""),
            ("python train.py", 4, 1, "# import accelerate", "1", ""),
            (
                "python train.py",
                4,
                1,
                "import os, accelerate",
                "1",
                "--launcher accelerate",
            ),
            (
                "python train.py",
                4,
                1,
                "from torch import distributed",
                "1",
                "--launcher torchrun",
            ),
            (
                "python train.py",
                2,
                2,
                "",
                "2 (1 on each of 2 nodes)",
                "separate model",
            ),
            (
                "torchrun train.py --nproc 1",
                4,
                1,
                "",
                "4, started by torchrun",
                "",
            ),
            (
                "torchrun --nproc_per_node=1 train.py",
                4,
                1,
                "",
                "1, started by torchrun",
                "all 4 GPUs are charged",
            ),
            (
                &wrapped,
                2,
                2,
                "import accelerate",
                "4 (2 on each of 2 nodes), started by accelerate",
                "",
            ),
        ] {
            let (spec, code) = run(command, gpus, nodes, module);
            assert_eq!(launcher::processes(&spec), processes);
            let warning = unused_gpus(&spec, &code).unwrap_or_default();
            assert!(
                warning.contains(advice) && warning.is_empty() == advice.is_empty(),
                "{command}: {warning}"
            );
        }
    }

    #[test]
    fn plain_file_write_does_not_count_as_checkpoint() {
        for (module, is_warned) in [
            ("torch.save(model, 'a.pt')", true),
            ("run.log_checkpoint('a.pt')", false),
        ] {
            let (spec, code) = run("python train.py", 1, 1, module);
            assert_eq!(unsaved_work(&spec, &code).is_some(), is_warned);
        }
    }

    #[test]
    fn warns_when_torchrun_gets_its_number_of_workers_from_the_platform() {
        for (command, gpus, is_warned) in [
            ("torchrun train.py", 4, true),
            ("python -m torch.distributed.run train.py", 4, true),
            ("sh -c torchrun train.py", 4, true),
            ("torchrun train.py", 1, false),
            ("torchrun --nproc-per-node gpu train.py", 4, false),
            (
                "python -m engineersofai_platform.launch torchrun train.py",
                4,
                false,
            ),
        ] {
            let (spec, code) = run(command, gpus, 1, "");
            assert_eq!(
                bare_torchrun(&spec, &code).is_some(),
                is_warned,
                "{command}"
            );
        }
    }
}
