//! Detects the pipeline in a script and builds the command that runs it.

use clap::Args;
use cli_client::parse;
use cli_output::failure::{Failure, read_text};
use std::path::Path;

const HEADING: &str = "Pipeline";
/// Command that executes a pipeline function through the SDK.
const RUNNER: [&str; 3] = ["python", "-m", "engineersofai_platform.pipelines"];

/// Pipeline flags and the result of pipeline detection.
#[derive(Debug, Clone, Default, Args)]
pub struct PipelineArgs {
    /// Argument for the pipeline function, as JSON or text; repeatable
    #[arg(long = "param", value_name = "NAME=VALUE", value_parser = parse::key_value, help_heading = HEADING)]
    pub arguments: Vec<(String, String)>,
    /// Run every step, ignoring cached results
    #[arg(long, help_heading = HEADING)]
    pub fresh: bool,
    /// Whether to reject a script that has no pipeline.
    #[arg(skip)]
    pub is_required: bool,
    /// Name of the pipeline function, or `None` for a plain script.
    #[arg(skip)]
    pub function: Option<String>,
    /// Whether the user selected the pipeline as `FILE.py:NAME`. If so, the script's own pipeline calls are skipped.
    #[arg(skip)]
    pub is_named: bool,
}

impl PipelineArgs {
    /// If `command` starts with `FILE.py:NAME`, stores NAME as the pipeline function and leaves only `FILE.py`.
    pub fn take_name(&mut self, command: &mut [String]) {
        let Some(first) = command.first_mut() else {
            return;
        };
        if let Some((file, name)) = first
            .rsplit_once(':')
            .filter(|(file, _)| file.ends_with(".py"))
        {
            (self.function, self.is_named) = (Some(name.to_owned()), true);
            *first = file.to_owned();
        }
    }

    /// Finds and stores the script's `@platform.pipeline` function, unless the user named one. Fails on several.
    pub fn find(&mut self, folder: &Path, command: &[String]) -> Result<(), Failure> {
        if self.is_named {
            return Ok(());
        }
        let script = python_script(command);
        let text = script.and_then(|script| read_text(&folder.join(script)).ok());
        let target = script
            .or(command.first().map(String::as_str))
            .unwrap_or_default();
        match pipeline_functions(text.as_deref().unwrap_or_default()).as_slice() {
            [] if self.is_required || self.fresh || !self.arguments.is_empty() => {
                Err(Failure::usage(format!("{target} has no function with @platform.pipeline"))
                    .hint("select an imported pipeline with FILE.py:NAME; run other scripts with: platform run"))
            }
            [] => Ok(()),
            [name] => {
                self.function = Some((*name).to_owned());
                Ok(())
            }
            names => Err(Failure::usage(format!("{target} has {} pipelines", names.len()))
                .allowed(names.join(", "))
                .hint(format!("select one: {target}:{}", names[0]))),
        }
    }

    /// Wraps the command in the pipeline runner, or returns it unchanged for a plain script.
    pub fn command(&self, script_command: &[String]) -> Vec<String> {
        let Some(name) = &self.function else {
            return script_command.to_vec();
        };
        let mut command = RUNNER.map(str::to_owned).to_vec();
        command.extend(self.is_named.then(|| format!("--name={name}")));
        command.extend(self.fresh.then(|| "--fresh".to_owned()));
        command.extend(
            self.arguments
                .iter()
                .map(|(name, value)| format!("--param={name}={value}")),
        );
        command.extend(script_command.iter().skip(1).cloned());
        command
    }
}

/// Extracts the script from `python SCRIPT.py ARGUMENTS`.
fn python_script(command: &[String]) -> Option<&str> {
    match command {
        [python, script, ..] if python.starts_with("python") && script.ends_with(".py") => {
            Some(script)
        }
        _ => None,
    }
}

/// Returns the top-level functions that have the SDK's `pipeline` decorator.
fn pipeline_functions(text: &str) -> Vec<&str> {
    let is_identifier_char = |ch: char| ch.is_alphanumeric() || ch == '_';
    let mut names = Vec::new();
    let mut is_decorated = false;
    for line in text.lines() {
        if let Some(decorator) = line.strip_prefix('@') {
            let path = decorator
                .split(|ch| !is_identifier_char(ch) && ch != '.')
                .next()
                .unwrap_or_default();
            // Check that the decorator comes from the SDK, because other libraries also define `@pipeline`.
            is_decorated |= match path.rsplit_once('.') {
                Some((module, name)) => name == "pipeline" && is_imported(text, module),
                None => path == "pipeline" && is_imported(text, path),
            };
        } else if let Some(rest) = line.strip_prefix("def ")
            && std::mem::take(&mut is_decorated)
        {
            names.extend(rest.trim_start().split(|ch| !is_identifier_char(ch)).next());
        }
    }
    names
}

/// Returns whether the script imports `name` from the SDK.
fn is_imported(text: &str, name: &str) -> bool {
    text.match_indices("engineersofai_platform").any(|(at, _)| {
        let rest = &text[at..];
        let line = rest.lines().next().unwrap_or_default();
        let statement = match line.contains('(') {
            true => rest.split(')').next().unwrap_or_default(),
            false => line,
        };
        let mut words = statement.split(|ch: char| !ch.is_alphanumeric() && !"_*".contains(ch));
        words.any(|word| word == name || word == "*")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_only_the_sdk_pipeline_decorator() {
        let sdk_import = "import engineersofai_platform as platform\r\n";
        for (imports, functions, expected) in [
            (sdk_import, "@platform.pipeline\r\ndef a():\r\n", vec!["a"]),
            (
                sdk_import,
                "@platform.pipeline(\n    tags={},\n)\n@other\ndef a(x):\ndef b():\n",
                vec!["a"],
            ),
            (
                sdk_import,
                "@platform.step\ndef a():\n@platform.pipeline()\ndef é_1():\n@platform.pipeline\ndef c():\n",
                vec!["é_1", "c"],
            ),
            (
                sdk_import,
                "# @platform.pipeline\ndef a():\n@dsl.pipeline\ndef b():\n@pipeline\ndef c():\n",
                vec![],
            ),
            (
                "from engineersofai_platform import (\n    pipeline,\n    step,\n)\n",
                "@pipeline\ndef a():\n",
                vec!["a"],
            ),
            (
                "import engineersofai_platform\n",
                "@engineersofai_platform.pipeline\ndef a():\n",
                vec!["a"],
            ),
            (
                "from zenml import pipeline\n",
                "@pipeline\ndef a():\n",
                vec![],
            ),
        ] {
            let text = format!("{imports}{functions}");
            assert_eq!(pipeline_functions(&text), expected, "{text}");
        }
    }
}
