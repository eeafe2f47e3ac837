//! Formats the fields of a run spec.

use cli_output::amounts::{memory, milli};
use cli_output::tables::plain;
use platform_proto::http::RunSpec;
use platform_spec::duration_ms;
use std::collections::BTreeMap;

/// Describes the requested devices, such as `2 x A100-80G`.
pub fn requested_devices(spec: &RunSpec) -> String {
    let model = spec
        .gpu_model
        .as_deref()
        .map_or_else(|| "GPU".to_owned(), plain);
    let devices = match (spec.gpu_share_milli, spec.gpus) {
        (Some(share), _) => format!("{} of a {model}", milli(u64::from(share))),
        (None, Some(0)) => "no GPU".to_owned(),
        (None, Some(count)) => format!("{count} x {model}"),
        (None, None) => "default".to_owned(),
    };
    let cap = match spec.gpu_memory_mib {
        Some(mib) if spec.gpus != Some(0) => format!(", {} each", memory(mib)),
        _ => String::new(),
    };
    let nodes = if spec.nodes > 1 {
        format!(" on each of {} nodes", spec.nodes)
    } else {
        String::new()
    };
    format!("{devices}{cap}{nodes}")
}

/// Formats a run's warnings, one per line.
pub(super) fn warnings(warnings: &[String]) -> String {
    let lines: Vec<String> = warnings.iter().map(|warning| plain(warning)).collect();
    lines.join("\n")
}

/// Says how many GPUs a run counts as, if that is more than it requested.
pub(super) fn counted_gpus(counted_milli: Option<u64>) -> String {
    counted_milli.map_or_else(String::new, |counted| {
        format!("{} GPUs, because of its GPU memory", milli(counted))
    })
}

/// Returns the rows for a run's data sets, with the version and size of each, and for its volumes.
pub fn data_rows(spec: &RunSpec) -> [(&'static str, String); 2] {
    let data = spec
        .launch
        .data
        .iter()
        .map(|(name, input)| plain(&format!("data/{name} from {input}")));
    let volumes = spec
        .launch
        .volumes
        .iter()
        .map(|volume| match volume.strip_suffix(":ro") {
            Some(name) => format!("volumes/{}, read-only", plain(name)),
            None => format!("volumes/{}", plain(volume)),
        });
    [
        ("data", data.collect::<Vec<_>>().join("\n")),
        ("volumes", volumes.collect::<Vec<_>>().join("\n")),
    ]
}

/// Formats tags as space-separated `key=value` pairs.
pub fn tags(tags: &BTreeMap<String, String>) -> String {
    let pairs: Vec<String> = tags
        .iter()
        .map(|(key, value)| format!("{}={}", plain(key), plain(value)))
        .collect();
    pairs.join(" ")
}

/// Returns the label for simulated devices, or an empty string.
pub fn simulated_label(simulated: bool) -> &'static str {
    if simulated { "simulated" } else { "" }
}

/// Describes what the run does if its node disconnects. Empty for the default, `fence` (stop, restart elsewhere).
pub fn on_disconnect(spec: &RunSpec) -> String {
    let Some(setting) = &spec.on_disconnect else {
        return String::new();
    };
    match (setting.mode.as_str(), setting.wait_ms) {
        ("fence", _) => String::new(),
        ("keep", _) => "keeps running on its node and is not rescheduled".to_owned(),
        ("wait", Some(ms)) => format!(
            "restarts on the same node, or on another after {}",
            duration_ms(ms)
        ),
        (other, _) => plain(other),
    }
}

pub fn command_line(command: &[String]) -> String {
    let quoted: Vec<String> = command
        .iter()
        .map(|part| {
            let plain = !part.is_empty()
                && part
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "-_./=:,+@%".contains(c));
            if plain {
                part.clone()
            } else {
                format!("'{}'", part.replace('\'', r"'\''"))
            }
        })
        .collect();
    quoted.join(" ")
}

/// Formats a priority as `high (50)`. Empty for the default priority.
pub fn format_priority(priority: i32, class: Option<&str>) -> String {
    match class {
        None if priority == 0 => String::new(),
        None => priority.to_string(),
        Some("normal") if priority == 0 => String::new(),
        Some(class) => format!("{class} ({priority})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omits_default_priority() {
        assert_eq!(format_priority(0, None), "");
        assert_eq!(format_priority(0, Some("normal")), "");
        assert_eq!(format_priority(7, None), "7");
        assert_eq!(format_priority(50, Some("high")), "high (50)");
    }
}
