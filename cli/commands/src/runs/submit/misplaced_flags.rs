//! Detects `platform run` flags typed after the script name. Such flags go to the script, not to the platform.

use super::args::RunArgs;
use super::command::ResolvedCommand;
use clap::Args;
use cli_output::failure::Failure;
use cli_views::spec::command_line;
use std::collections::BTreeMap;

/// Platform flags that a script is unlikely to define itself.
const RARE_IN_SCRIPTS: [&str; 11] = [
    "--detach",
    "--fresh",
    "--gpu-fraction",
    "--gpu-model",
    "--gpus",
    "--image",
    "--nodes",
    "--pool",
    "--tag",
    "--tenant",
    "--time-limit",
];

/// Platform flags found among the script's arguments.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MisplacedFlags {
    script: String,
    /// Arguments as typed, including values, keyed by flag name.
    flags: BTreeMap<String, Vec<String>>,
}

impl MisplacedFlags {
    /// Finds `platform run` flags among the script's arguments, in a command typed without the `--` separator.
    pub fn detect(command: &[String], resolved: &ResolvedCommand) -> MisplacedFlags {
        let run = RunArgs::augment_args(clap::Command::new("run"));
        let mut flags: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (index, word) in command.iter().enumerate() {
            let flag = word.split_once('=').map_or(word.as_str(), |(flag, _)| flag);
            let name = flag.strip_prefix("--").unwrap_or_default();
            let mut known = run.get_arguments();
            let Some(known) = known.find(|known| {
                known.get_long() == Some(name)
                    || known.get_aliases().is_some_and(|all| all.contains(&name))
            }) else {
                continue;
            };
            // The value is the next argument, unless it is attached with `=`.
            let has_separate_value = flag == word && known.get_action().takes_values();
            let typed = command[index..]
                .iter()
                .take(1 + usize::from(has_separate_value));
            let all = flags.entry(flag.to_owned()).or_default();
            all.extend(typed.cloned());
        }
        let script = match &resolved.script {
            Some(script) => script.to_string_lossy().into_owned(),
            None => resolved.command.first().cloned().unwrap_or_default(),
        };
        MisplacedFlags { script, flags }
    }

    /// If `flag` was typed after the script name, returns a description of the problem and the corrected command.
    fn diagnose(&self, flag: &str) -> Option<(String, String)> {
        let typed = command_line(self.flags.get(flag)?);
        let script = &self.script;
        Some((
            format!("{flag} comes after {script}, so it is passed to the script"),
            format!("use: platform run {typed} {script}"),
        ))
    }

    /// Rejects `--dry-run` after the script name, where the platform would ignore it and start a real run.
    pub fn check(&self) -> Result<(), Failure> {
        match self.diagnose("--dry-run") {
            None => Ok(()),
            Some((problem, fix)) => Err(Failure::usage(problem).hint(format!(
                "{fix}; to pass the flag to the script, put -- before the script"
            ))),
        }
    }

    /// If `error` asks for a flag that the user put after the script name, rewrites the hint to point out the mistake.
    pub fn explain(&self, mut error: Failure) -> Failure {
        let hint = error.body.hint.as_deref().unwrap_or_default();
        // Look for a missing flag only in hints of the form "add --flag".
        let suggested = hint.strip_prefix("add ").unwrap_or_default();
        let diagnosis = suggested
            .split_whitespace()
            .find_map(|word| self.diagnose(word));
        if let Some((problem, fix)) = diagnosis {
            error.body.hint = Some(format!("{problem}; {fix}"));
        }
        error
    }

    /// Warns about flags that were probably meant for the platform. Common script flags such as `--seed` are ignored.
    pub fn warning(&self) -> Option<String> {
        let flags = self.flags.keys().map(String::as_str);
        let flags: Vec<&str> = flags
            .filter(|flag| RARE_IN_SCRIPTS.contains(flag))
            .collect();
        (!flags.is_empty()).then(|| {
            format!(
                "{} after {} will be passed to the script: put platform flags before the script name",
                flags.join(", "),
                self.script
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detect(typed: &str) -> MisplacedFlags {
        let words: Vec<String> = typed.split(' ').map(str::to_owned).collect();
        let resolved = ResolvedCommand {
            command: words.clone(),
            script: Some("train.py".into()),
        };
        MisplacedFlags::detect(&words, &resolved)
    }

    #[test]
    fn error_hint_points_out_misplaced_flag() {
        let error = |hint: &str| Failure::error("required cost tag missing: team").hint(hint);
        let explained = |typed: &str| {
            let failure = detect(typed).explain(error("add --tag team=VALUE"));
            failure.body.hint.unwrap_or_default()
        };
        assert_eq!(
            explained("train.py --lr 0.1 --tag team=growth"),
            "--tag comes after train.py, so it is passed to the script; \
             use: platform run --tag team=growth train.py"
        );
        let both = explained("python train.py --tag=team=growth --tag project=x --gpus 2");
        let fix = "platform run --tag=team=growth --tag project=x train.py";
        assert!(both.ends_with(fix), "{both}");
        assert_eq!(explained("train.py --gpus 2"), "add --tag team=VALUE");
    }

    #[test]
    fn rejects_dry_run_flag_after_script() {
        insta::assert_snapshot!(detect("train.py --dry-run").check().unwrap_err(), @r"
        --dry-run comes after train.py, so it is passed to the script
          hint: use: platform run --dry-run train.py; to pass the flag to the script, put -- before the script
        ");
        assert_eq!(detect("train.py --dry").check(), Ok(()));
    }

    #[test]
    fn warns_only_about_flags_that_scripts_rarely_define() {
        let warning = detect("train.py --pool a100 --seed 1 --gpus 2").warning();
        let expected = "--gpus, --pool after train.py will be passed to the script: put platform flags before the script name";
        assert_eq!(warning.as_deref(), Some(expected));
        let own = "train.py --lr 3 --seed 1 --model bert gpus -- -C x";
        assert_eq!(detect(own).warning(), None);
    }
}
