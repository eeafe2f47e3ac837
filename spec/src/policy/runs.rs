//! Policy defaults for runs and new projects.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const MAX_TIME_LIMIT_MS: u64 = 365 * 24 * 3_600 * 1000;

/// Defaults of runs and of new projects. Deployments have their own.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunPolicy {
    /// Default time limit of runs. Absent: unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit_ms: Option<u64>,
    /// Location of custom project templates: a folder available on all machines, or `URL#COMMIT` of a git repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub templates: Option<String>,
    /// Maximum total size of the output files that a node uploads for an attempt, in bytes. Absent: 1 GiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outputs_limit_bytes: Option<u64>,
}

impl RunPolicy {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the feature level that all coordinators must support for these settings.
    pub fn feature_level(&self) -> u32 {
        match self.outputs_limit_bytes {
            Some(_) => crate::CHECKPOINTS_LEVEL,
            None if self.is_default() => 0,
            None => 11,
        }
    }

    /// Validates the settings.
    ///
    /// # Errors
    ///
    /// Returns the error message and a description of the allowed values.
    pub fn check(&self) -> Result<(), (String, String)> {
        if let Some(location) = self
            .templates
            .as_ref()
            .filter(|location| !is_template_location(location))
        {
            return Err((
                format!("invalid template location {location:?}"),
                "an absolute path, or URL#COMMIT with an https, ssh or file URL and a full 40-digit commit hash".to_owned(),
            ));
        }
        match self.time_limit_ms {
            Some(limit_ms) if !(1..=MAX_TIME_LIMIT_MS).contains(&limit_ms) => Err((
                format!("default time limit of {limit_ms} ms is out of range"),
                "more than 0 s, up to 365 d, or none".to_owned(),
            )),
            _ => Ok(()),
        }
    }
}

/// Accepts an absolute path, or a git URL with a full commit hash, which pins the content.
fn is_template_location(location: &str) -> bool {
    let Some((url, commit)) = location.rsplit_once('#') else {
        return location.starts_with('/');
    };
    let is_hex_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    ["https://", "ssh://", "file://"]
        .iter()
        .any(|scheme| url.starts_with(scheme))
        && commit.len() == 40
        && commit.bytes().all(is_hex_digit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_location_requires_absolute_path_or_full_commit() {
        let commit = "0123456789abcdef0123456789abcdef01234567";
        for (location, is_valid) in [
            ("/srv/templates".to_owned(), true),
            (format!("https://git.example/templates.git#{commit}"), true),
            ("https://git.example/templates.git#main".to_owned(), false),
            (format!("ext::sh -c true#{commit}"), false),
            ("templates".to_owned(), false),
        ] {
            let policy = RunPolicy {
                templates: Some(location),
                ..RunPolicy::default()
            };
            assert_eq!(policy.check().is_ok(), is_valid, "{policy:?}");
        }
    }
}
