//! Policy-independent validation of a workload spec.

use crate::error::{Rejection, ensure};
use platform_spec::{OnDisconnect, PRIORITY_BOUND, WorkloadSpec, is_name};
use std::collections::BTreeMap;

const MAX_NODES: u32 = 10_000;
const MAX_RETRIES: u32 = 100;
/// Maximum size of a workload spec. Each spec goes into a Raft log entry, so this is far below the entry size limit.
pub(super) const MAX_SPEC_BYTES: usize = 256 * 1024;

/// Returns the approximate size of a spec in bytes, counting its variable-length fields.
pub(super) fn spec_bytes(spec: &WorkloadSpec) -> usize {
    spec.command
        .iter()
        .map(|argument| argument.len() + 1)
        .sum::<usize>()
        + [
            &spec.requirements_path,
            &spec.working_folder,
            &spec.image,
            &spec.gpu_model,
        ]
        .into_iter()
        .flatten()
        .map(String::len)
        .sum::<usize>()
        + spec
            .environment
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum::<usize>()
        + spec
            .tags
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum::<usize>()
}

/// Returns the first validation error. Rejections can be stored in the replicated state, so do not reorder checks.
pub(super) fn check(spec: &WorkloadSpec) -> Result<(), Rejection> {
    check_command(spec)?;
    check_environment(&spec.environment)?;
    spec.image.as_deref().map_or(Ok(()), check_image)?;
    check_amounts(spec)?;
    check_times(spec)?;
    ensure(spec.gpu_memory_mib != Some(0), || {
        Rejection::invalid("invalid GPU memory cap: 0")
            .allowed("more than 0, as in --gpu-memory 20G")
    })?;
    check_files(spec)?;
    let model = spec.model.as_deref();
    ensure(model.is_none_or(is_name), || {
        Rejection::invalid(format!(
            "model {:?} is not valid",
            model.unwrap_or_default()
        ))
        .allowed(
            "1 to 63 lower-case letters, digits, '-', '_' or '.', beginning with a letter or digit",
        )
        .hint("choose another name with --model")
    })
}

fn check_command(spec: &WorkloadSpec) -> Result<(), Rejection> {
    let is_named = (1..=MAX_NAME_BYTES).contains(&spec.name.len());
    ensure(is_named && !spec.name.chars().any(char::is_control), || {
        Rejection::invalid(format!("run name {:?} is not valid", spec.name))
            .allowed(format!(
                "1 to {MAX_NAME_BYTES} bytes without control characters"
            ))
            .hint("choose another name with --name")
    })?;
    ensure(
        spec.command
            .first()
            .is_some_and(|program| !program.is_empty()),
        || {
            Rejection::invalid("the command is empty")
                .hint("specify a command, such as: platform run -- python train.py")
        },
    )?;
    if let Some(argument) = spec.command.iter().find(|argument| argument.contains('\0')) {
        return Err(Rejection::invalid(format!(
            "argument {argument:?} holds a NUL byte"
        )));
    }
    let bytes = spec_bytes(spec);
    ensure(bytes <= MAX_SPEC_BYTES, || {
        Rejection::invalid(format!("the specification takes {bytes} bytes"))
            .allowed(format!("at most {MAX_SPEC_BYTES} bytes"))
            .hint("put large values in a file of the working folder")
    })
}

fn check_environment(environment: &BTreeMap<String, String>) -> Result<(), Rejection> {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    for (key, value) in environment {
        let is_named = key
            .bytes()
            .next()
            .is_some_and(|first| !first.is_ascii_digit());
        ensure(
            is_named && key.bytes().all(is_word) && !value.contains('\0'),
            || {
                Rejection::invalid(format!("environment variable {key:?} is not valid")).allowed(
                    "letters, digits and '_', not beginning with a digit; no NUL in the value",
                )
            },
        )?;
        ensure(!key.starts_with("PLATFORM_"), || {
            Rejection::refused(format!(
                "environment variable {key:?} is set by the platform"
            ))
            .allowed("any name that does not begin with PLATFORM_")
        })?;
    }
    Ok(())
}

pub(super) fn check_amounts(spec: &WorkloadSpec) -> Result<(), Rejection> {
    ensure(
        spec.gpus.is_none() || spec.gpu_share_milli.is_none(),
        || {
            Rejection::invalid("cannot request both whole GPUs and a fraction")
                .allowed("one of --gpus N and --gpu-fraction F")
        },
    )?;
    let share = spec.gpu_share_milli.unwrap_or(1);
    ensure((1..1000).contains(&share), || {
        Rejection::invalid(format!("GPU fraction {share} thousandths is out of range"))
            .allowed("0.001 to 0.999")
            .hint("for whole GPUs use --gpus N")
    })?;
    ensure((1..=MAX_NODES).contains(&spec.nodes), || {
        Rejection::invalid(format!("invalid node count: {}", spec.nodes))
            .allowed(format!("1 to {MAX_NODES}"))
    })?;
    ensure(spec.retries <= MAX_RETRIES, || {
        Rejection::invalid(format!("invalid retry count: {}", spec.retries))
            .allowed(format!("0 to {MAX_RETRIES}"))
    })?;
    let priorities = -PRIORITY_BOUND..=PRIORITY_BOUND;
    ensure(priorities.contains(&spec.priority), || {
        Rejection::invalid(format!("priority {} is out of range", spec.priority))
            .allowed(format!("-{PRIORITY_BOUND} to {PRIORITY_BOUND}"))
    })
}

pub(super) fn check_times(spec: &WorkloadSpec) -> Result<(), Rejection> {
    ensure(spec.time_limit_ms != Some(0), || {
        Rejection::invalid("a time limit of 0 would end the run before it starts")
            .allowed("more than 0, as in --time-limit 2h")
    })?;
    ensure(spec.total_time_limit_ms != Some(0), || {
        Rejection::invalid("a total time limit of 0 would end the run before it starts")
            .allowed("more than 0, as in --total-time-limit 12h")
    })?;
    ensure(spec.start_deadline_ms != Some(0), || {
        Rejection::invalid("a start deadline of 0 would end the run before it starts")
            .allowed("more than 0, as in --start-within 2h")
    })?;
    ensure(
        spec.on_disconnect != OnDisconnect::Wait { for_ms: 0 },
        || {
            Rejection::invalid("invalid wait time for a disconnected node: 0 s")
                .allowed("more than 0, as in --on-disconnect wait:2h")
                .hint("to start elsewhere at once: --on-disconnect fence")
        },
    )?;
    let Some(warning) = &spec.warning else {
        return Ok(());
    };
    let limits_ms = spec
        .time_limit_ms
        .into_iter()
        .chain(spec.total_time_limit_ms);
    let limit_ms = limits_ms.min().ok_or_else(|| {
        Rejection::invalid("--warn-before is set, but the run has no time limit")
            .hint("add --time-limit 2h")
    })?;
    ensure((1..limit_ms).contains(&warning.before_ms), || {
        Rejection::invalid(format!(
            "invalid warning time: {} s before a time limit of {} s",
            warning.before_ms / 1000,
            limit_ms / 1000
        ))
        .allowed("more than 0, and less than the time limit")
    })
}

fn check_files(spec: &WorkloadSpec) -> Result<(), Rejection> {
    let is_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    if let Some(hash) = &spec.source_sha256 {
        ensure(hash.len() == 64 && hash.bytes().all(is_hex), || {
            Rejection::invalid(format!(
                "source {hash:?} is not a SHA-256 in lower-case hex"
            ))
        })?;
    }
    for path in [&spec.requirements_path, &spec.working_folder]
        .into_iter()
        .flatten()
    {
        let is_within = !path.is_empty() && !path.starts_with('/');
        let is_within = is_within && !path.split('/').any(|part| part == "..");
        ensure(is_within && !path.chars().any(char::is_control), || {
            Rejection::invalid(format!("path {path:?} leaves the working folder"))
                .allowed("a relative path without '..'")
        })?;
    }
    Ok(())
}

const MAX_NAME_BYTES: usize = 128;
const MAX_URL_BYTES: usize = 1024;

/// Performs basic checks on an image reference. The API validates the full syntax.
pub fn check_image(image: &str) -> Result<(), Rejection> {
    let is_blank = |character: char| character.is_control() || character.is_whitespace();
    if image.is_empty() || image.starts_with('-') || image.chars().any(is_blank) {
        return Err(Rejection::invalid(format!("image {image:?} is not valid"))
            .allowed("an image reference without whitespace, as in registry/name:tag"));
    }
    Ok(())
}

/// Validates a package pattern and its index URL. Credentials are rejected, since all users can read the policy.
pub fn check_package_index(packages: &str, url: &str) -> Result<(), Rejection> {
    let stem = packages.strip_suffix('*').unwrap_or(packages);
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if packages.is_empty()
        || packages.len() > MAX_NAME_BYTES
        || stem.starts_with('-')
        || !stem.bytes().all(is_plain)
        || stem.contains("--")
    {
        return Err(
            Rejection::invalid(format!("invalid Python package pattern {packages:?}")).allowed(
                "a name in lower-case letters, digits and non-consecutive hyphens, or a prefix with *: acme-core, acme-*",
            ),
        );
    }
    let address = ["https://", "http://"]
        .iter()
        .find_map(|scheme| url.strip_prefix(scheme));
    let host = address.and_then(|address| address.split('/').next());
    if host.is_some_and(|host| host.contains('@')) {
        return Err(Rejection::invalid(format!(
            "the index URL for {packages} contains a password, but all users can read the policy"
        ))
        .hint(
            "set the password on the nodes: in pip.conf, or in PIP_EXTRA_INDEX_URL with the same address",
        ));
    }
    let is_blank = |character: char| character.is_control() || character.is_whitespace();
    if host.is_none_or(str::is_empty) || url.len() > MAX_URL_BYTES || url.chars().any(is_blank) {
        return Err(
            Rejection::invalid(format!("invalid package index URL {url:?}"))
                .allowed("an HTTP or HTTPS URL, such as https://packages.example/simple"),
        );
    }
    Ok(())
}
