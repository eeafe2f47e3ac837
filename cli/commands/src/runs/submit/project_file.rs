//! `platform.toml`: per-project defaults for `platform run`. Keys are the long flags with underscores. An unknown key
//! is an error, with a spelling suggestion.

use super::args::RunArgs;
use super::data_args;
use super::storage_args::relative_path;
use cli_client::parse::{self, priorities};
use cli_output::failure::{Failure, read_text};
use cli_project::launcher;
use std::collections::BTreeMap;
use std::path::Path;

pub const FILE: &str = "platform.toml";

const KEYS: [&str; 35] = [
    "name",
    "gpus",
    "gpu_fraction",
    "gpu_memory",
    "gpu_model",
    "nodes",
    "cpus",
    "memory",
    "pool",
    "model",
    "priority",
    "preemptible",
    "spread",
    "on_disconnect",
    "time_limit",
    "total_time_limit",
    "retries",
    "start_within",
    "warn_before",
    "image",
    "shm_size",
    "requirements",
    "launcher",
    "checkpoint_dir",
    "checkpoint_every",
    "keep_checkpoints",
    "allow_restart",
    "stall_timeout",
    "keep",
    "no_keep",
    "secrets",
    "volumes",
    "data",
    "tags",
    "env",
];

/// The keys that also apply to a service. The others size and schedule the project's training.
const SERVICE_KEYS: [&str; 9] = [
    "pool",
    "image",
    "shm_size",
    "requirements",
    "secrets",
    "volumes",
    "data",
    "tags",
    "env",
];

/// Fills unset flags from the folder's `platform.toml`, if it exists.
pub fn apply_defaults(args: RunArgs, folder: &Path) -> Result<RunArgs, Failure> {
    let path = folder.join(FILE);
    match path.exists() {
        true => parse(&read_text(&path)?, args),
        false => Ok(args),
    }
}

/// Applies the file's defaults to `args`. Flags take precedence; lists and tables are merged.
fn parse(text: &str, mut args: RunArgs) -> Result<RunArgs, Failure> {
    let table: toml::Table = toml::from_str(text).map_err(|error| {
        Failure::usage(format!(
            "{FILE} is not valid TOML: {}",
            error.to_string().trim_end()
        ))
    })?;
    // Passing `--gpus` or `--gpu-fraction` overrides both of the file's GPU settings.
    let has_gpus = args.gpus.is_some() || args.gpu_share_milli.is_some();
    for (key, value) in &table {
        let entry = TomlEntry { key, value };
        match key.as_str() {
            key if args.is_service && KEYS.contains(&key) && !SERVICE_KEYS.contains(&key) => {}
            "name" => set_default(&mut args.name, entry.text()?),
            "gpus" => {
                let gpus = entry.integer(0, i64::from(u32::MAX))? as u32;
                args.gpus = args.gpus.or((!has_gpus).then_some(gpus));
            }
            "gpu_fraction" => {
                let share = entry.parse_with(parse::gpu_fraction_milli)?;
                args.gpu_share_milli = args.gpu_share_milli.or((!has_gpus).then_some(share));
            }
            "gpu_memory" => {
                set_default(&mut args.gpu_memory_mib, entry.parse_with(parse::size_mib)?)
            }
            "gpu_model" => set_default(&mut args.gpu_model, entry.text()?),
            "nodes" => set_default(
                &mut args.nodes,
                entry.integer(1, i64::from(u32::MAX))? as u32,
            ),
            "cpus" => set_default(&mut args.cpu_milli, entry.parse_with(parse::cpus_milli)?),
            "memory" => set_default(&mut args.memory_mib, entry.parse_with(parse::size_mib)?),
            "pool" => set_default(&mut args.pool, entry.parse_with(parse::pools)?),
            "model" => set_default(&mut args.model, entry.text()?),
            "priority" => set_default(&mut args.priority, entry.parse_with(priorities::priority)?),
            "preemptible" => args.preemptible = Some(entry.boolean()?),
            "spread" => args.spread |= entry.boolean()?,
            "on_disconnect" => {
                set_default(
                    &mut args.on_disconnect,
                    entry.parse_with(parse::on_disconnect)?,
                );
            }
            "time_limit" => set_default(
                &mut args.time_limit_ms,
                entry.parse_with(parse::duration_ms)?,
            ),
            "total_time_limit" => set_default(
                &mut args.total_time_limit_ms,
                entry.parse_with(parse::duration_ms)?,
            ),
            "retries" => set_default(&mut args.retries, entry.integer(0, 100)? as u32),
            "start_within" => {
                set_default(
                    &mut args.start_within_ms,
                    entry.parse_with(parse::duration_ms)?,
                );
            }
            "warn_before" => set_default(&mut args.warn_before, entry.parse_with(parse::warning)?),
            "image" => set_default(&mut args.image, entry.text()?),
            "shm_size" => set_default(&mut args.shm_size_mib, entry.parse_with(parse::size_mib)?),
            "requirements" => set_default(&mut args.requirements, entry.text()?),
            "launcher" => set_default(&mut args.launcher, entry.parse_with(launcher::name)?),
            "checkpoint_dir" => set_default(
                &mut args.saving.checkpoint_dir,
                entry.parse_with(relative_path)?,
            ),
            "checkpoint_every" => set_default(
                &mut args.saving.checkpoint_every_ms,
                entry.parse_with(parse::duration_ms)?,
            ),
            "keep_checkpoints" => set_default(
                &mut args.saving.keep_checkpoints,
                entry.integer(1, 100)? as u32,
            ),
            "allow_restart" => args.saving.allow_restart |= entry.boolean()?,
            "stall_timeout" => set_default(
                &mut args.saving.stall_timeout_ms,
                entry.parse_with(parse::duration_ms)?,
            ),
            "keep" => {
                for path in entry.list("outputs")? {
                    args.saving
                        .keep
                        .push(relative_path(&path).map_err(|failure| entry.with_context(failure))?);
                }
            }
            "no_keep" => args.saving.no_keep |= entry.boolean()?,
            // Put the file's values first, so that values from the command line take precedence.
            "secrets" => drop(args.secrets.splice(0..0, entry.list("HF_TOKEN")?)),
            "tags" => drop(args.tags.splice(0..0, entry.string_table()?)),
            "volumes" => {
                let volumes = entry.list("scratch")?;
                for volume in &volumes {
                    data_args::volume(volume).map_err(|failure| entry.with_context(failure))?;
                }
                args.inputs.volumes.splice(0..0, volumes);
            }
            "data" => {
                let data = entry.string_table()?;
                for (name, source) in &data {
                    data_args::check_source(name, source)
                        .map_err(|failure| entry.with_context(failure))?;
                }
                args.inputs.data.splice(0..0, data);
            }
            "env" => {
                let environment = entry.string_table()?;
                for name in environment.keys() {
                    parse::environment_name(name).map_err(|failure| entry.with_context(failure))?;
                }
                args.environment.splice(0..0, environment);
            }
            unknown => {
                let failure = Failure::usage(format!("unknown key `{unknown}` in {FILE}"))
                    .allowed(KEYS.join(", "));
                return Err(match parse::nearest(unknown, KEYS) {
                    Some(suggestion) => failure.hint(format!("did you mean `{suggestion}`?")),
                    None => failure.hint("see `platform run --help`"),
                });
            }
        }
    }
    if table.contains_key("gpus") && table.contains_key("gpu_fraction") {
        return Err(
            Failure::usage(format!("{FILE} has both `gpus` and `gpu_fraction`"))
                .hint("remove one of them"),
        );
    }
    Ok(args)
}

fn set_default<T>(flag: &mut Option<T>, value: T) {
    flag.get_or_insert(value);
}

struct TomlEntry<'a> {
    key: &'a str,
    value: &'a toml::Value,
}

impl TomlEntry<'_> {
    fn with_context(&self, failure: Failure) -> Failure {
        let mut failure = failure;
        failure.body.message = format!("`{}` in {FILE}: {}", self.key, failure.body.message);
        failure
    }

    fn invalid(&self, allowed: &str) -> Failure {
        Failure::usage(format!(
            "invalid value for `{}` in {FILE}: {}",
            self.key, self.value
        ))
        .allowed(allowed)
    }

    fn text(&self) -> Result<String, Failure> {
        match self.value.as_str() {
            Some(text) if !text.is_empty() => Ok(text.to_owned()),
            _ => Err(self.invalid("a non-empty string")),
        }
    }

    fn integer(&self, min: i64, max: i64) -> Result<i64, Failure> {
        match self.value.as_integer() {
            Some(number) if (min..=max).contains(&number) => Ok(number),
            _ => Err(self.invalid(&format!("an integer from {min} to {max}"))),
        }
    }

    fn boolean(&self) -> Result<bool, Failure> {
        self.value
            .as_bool()
            .ok_or_else(|| self.invalid("true or false"))
    }

    /// Parses a string or number with the parser of the corresponding flag.
    fn parse_with<T>(&self, parse: impl Fn(&str) -> Result<T, Failure>) -> Result<T, Failure> {
        let text = match self.value {
            toml::Value::String(text) => text.clone(),
            toml::Value::Integer(number) => number.to_string(),
            toml::Value::Float(number) => number.to_string(),
            _ => return Err(self.invalid("a string or number in the same format as the flag")),
        };
        parse(&text).map_err(|failure| self.with_context(failure))
    }

    fn list(&self, example: &str) -> Result<Vec<String>, Failure> {
        let texts = self.value.as_array().and_then(|texts| {
            let texts = texts.iter().map(|text| text.as_str().map(str::to_owned));
            texts.collect::<Option<Vec<String>>>()
        });
        texts.ok_or_else(|| self.invalid(&format!("a list of strings, such as [{example:?}]")))
    }

    fn string_table(&self) -> Result<BTreeMap<String, String>, Failure> {
        let table = self
            .value
            .as_table()
            .ok_or_else(|| self.invalid("a table of strings"))?;
        table
            .iter()
            .map(|(name, value)| match value {
                toml::Value::String(text) => Ok((name.clone(), text.clone())),
                toml::Value::Integer(_) | toml::Value::Float(_) | toml::Value::Boolean(_) => {
                    Ok((name.clone(), value.to_string()))
                }
                _ => Err(Failure::usage(format!(
                    "invalid value for `{name}` in [{}] of {FILE}: {value}",
                    self.key
                ))
                .allowed("a string")),
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn parse(text: &str) -> Result<RunArgs, Failure> {
        super::parse(text, RunArgs::default())
    }

    #[test]
    fn project_file_settings_are_parsed_like_their_command_line_flags() {
        let project = parse(
            "name = 'bert'\ngpu_fraction = 0.5\ngpu_memory = '20G'\ngpu_model = 'A100'\nnodes = 2\ncpus = 4\nmemory = '16G'\npool = 'big'\n\
             model = 'm'\npriority = -5\npreemptible = false\nspread = true\ntime_limit = '2h'\nretries = 1\nimage = 'i'\nrequirements = 'r.txt'\nsecrets = ['HF_TOKEN']\n[tags]\nteam = 'nlp'\n[env]\nSEED = 1\n",
        )
        .unwrap();
        assert_eq!(
            (
                project.gpu_share_milli,
                project.gpu_memory_mib,
                project.cpu_milli
            ),
            (Some(500), Some(20480), Some(4000))
        );
        assert_eq!(
            (
                project.priority,
                project.preemptible,
                project.spread,
                project.time_limit_ms
            ),
            (
                Some(priorities::Priority::Number(-5)),
                Some(false),
                true,
                Some(7_200_000)
            )
        );
        let tags = BTreeMap::from_iter(project.tags);
        assert_eq!(tags["team"], "nlp");
        assert_eq!(project.secrets, ["HF_TOKEN"]);
        let environment = BTreeMap::from_iter(project.environment);
        assert_eq!(environment["SEED"], "1");
    }

    #[test]
    fn invalid_project_file_error_suggests_fix() {
        let invalid = [
            "gpu = 1",
            "timelimit = '2h'",
            "gpus = -1",
            "gpu_memory = 20",
            "gpus = 1\ngpu_fraction = 0.5",
            "tags = 'team'",
            "secrets = 'HF_TOKEN'",
            "[env]\nPLATFORM_X = '1'",
            "name = ''",
        ];
        let errors: String = invalid
            .iter()
            .map(|text| format!("{}\n\n", parse(text).expect_err(text)))
            .collect();
        insta::assert_snapshot!(errors);
        assert_eq!(
            parse("gpus =").unwrap_err().exit,
            cli_output::failure::exit::USAGE
        );
    }
}
