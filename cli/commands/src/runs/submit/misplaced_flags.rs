//! Flags of `platform run` that were typed behind the script. They are the script's, which whoever typed them there may
//! not know.

use super::args::RunArgs;
use super::command::Resolved;
use clap::Args;
use cli_output::failure::Failure;
use cli_views::spec::command_line;
use std::collections::BTreeMap;

/// Flags that few scripts have.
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

/// Such flags.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Misplaced {
    script: String,
    /// By name, as they were typed: of `--tag` also `team=nlp`.
    flags: BTreeMap<String, Vec<String>>,
}

impl Misplaced {
    /// Looks for them in a command that was typed without a `--`.
    pub fn among(command: &[String], resolved: &Resolved) -> Misplaced {
        let run = RunArgs::augment_args(clap::Command::new("run"));
        let mut flags: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (at, word) in command.iter().enumerate() {
            let flag = word.split_once('=').map_or(word.as_str(), |(flag, _)| flag);
            let name = flag.strip_prefix("--").unwrap_or_default();
            let mut known = run.get_arguments();
            let Some(known) = known.find(|known| known.get_long() == Some(name) || known.get_aliases().is_some_and(|all| all.contains(&name))) else {
                continue;
            };
            // Its value is the next word, unless it stands in this one.
            let is_apart = flag == word && known.get_action().takes_values();
            let typed = command[at..].iter().take(1 + usize::from(is_apart));
            let all = flags.entry(flag.to_owned()).or_default();
            all.extend(typed.cloned());
        }
        let script = match &resolved.script {
            Some(script) => script.to_string_lossy().into_owned(),
            None => resolved.command.first().cloned().unwrap_or_default(),
        };
        Misplaced { script, flags }
    }

    /// What is wrong with one that is there, and how it is meant for the platform.
    fn told(&self, flag: &str) -> Option<(String, String)> {
        let typed = command_line(self.flags.get(flag)?);
        let script = &self.script;
        Some((
            format!("{flag} after {script} is an argument of the script"),
            format!("write: platform run {typed} {script}"),
        ))
    }

    /// Refuses what would start a run for somebody who only asked.
    pub fn check(&self) -> Result<(), Failure> {
        match self.told("--dry-run") {
            None => Ok(()),
            Some((wrong, right)) => Err(Failure::usage(wrong).hint(format!(
                "{right}; for the script's own, put -- before the script"
            ))),
        }
    }

    /// A refusal that asks for a flag which was typed, but behind the script, says so.
    pub fn explain(&self, mut refused: Failure) -> Failure {
        let hint = refused.body.hint.as_deref().unwrap_or_default();
        // What else is wrong with a flag has its own hint.
        let asked = hint.strip_prefix("add ").unwrap_or_default();
        let told = asked.split_whitespace().find_map(|word| self.told(word));
        if let Some((wrong, right)) = told {
            refused.body.hint = Some(format!("{wrong}; {right}"));
        }
        refused
    }

    /// What a person should know of a run that starts all the same. A seed, for instance, is every script's own.
    pub fn warning(&self) -> Option<String> {
        let flags = self.flags.keys().map(String::as_str);
        let flags: Vec<&str> = flags
            .filter(|flag| RARE_IN_SCRIPTS.contains(flag))
            .collect();
        (!flags.is_empty()).then(|| {
            format!(
                "{} after {} are for the script: flags of the platform stand before it",
                flags.join(", "),
                self.script
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn among(typed: &str) -> Misplaced {
        let words: Vec<String> = typed.split(' ').map(str::to_owned).collect();
        let resolved = Resolved {
            command: words.clone(),
            script: Some("train.py".into()),
        };
        Misplaced::among(&words, &resolved)
    }

    #[test]
    fn a_refusal_for_what_was_typed_behind_the_script_says_where_it_belongs() {
        let refused = |asks: &str| Failure::error("required cost tag missing: team").hint(asks);
        let explained = |typed: &str| {
            let failure = among(typed).explain(refused("add --tag team=VALUE"));
            failure.body.hint.unwrap_or_default()
        };
        assert_eq!(
            explained("train.py --lr 0.1 --tag team=growth"),
            "--tag after train.py is an argument of the script; \
             write: platform run --tag team=growth train.py"
        );
        let both = explained("python train.py --tag=team=growth --tag project=x --gpus 2");
        let right = "platform run --tag=team=growth --tag project=x train.py";
        assert!(both.ends_with(right), "{both}");
        assert_eq!(explained("train.py --gpus 2"), "add --tag team=VALUE");
    }

    #[test]
    fn a_dry_run_that_was_asked_of_the_script_starts_nothing() {
        insta::assert_snapshot!(among("train.py --dry-run").check().unwrap_err(), @r"
        --dry-run after train.py is an argument of the script
          hint: write: platform run --dry-run train.py; for the script's own, put -- before the script
        ");
        assert_eq!(among("train.py --dry").check(), Ok(()));
    }

    #[test]
    fn flags_that_few_scripts_have_are_told_and_others_are_not() {
        let warning = among("train.py --pool a100 --seed 1 --gpus 2").warning();
        let expected = "--gpus, --pool after train.py are for the script: flags of the platform stand before it";
        assert_eq!(warning.as_deref(), Some(expected));
        let own = "train.py --lr 3 --seed 1 --model bert gpus -- -C x";
        assert_eq!(among(own).warning(), None);
    }
}
