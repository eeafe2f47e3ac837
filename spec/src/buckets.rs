//! The address of a bucket in an object store.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Leaves room for the platform's own names within the providers' limit of 1,024 bytes per key.
const MAX_URL_BYTES: usize = 800;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketProvider {
    S3,
    Gcs,
    Azure,
}

impl BucketProvider {
    fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3://",
            Self::Gcs => "gs://",
            Self::Azure => "az://",
        }
    }
}

/// A bucket and a prefix in it, such as `s3://ml/platform`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BucketUrl {
    pub provider: BucketProvider,
    pub bucket: String,
    /// Has no slash at either end, and may be empty.
    pub prefix: String,
}

impl FromStr for BucketUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (provider, rest) = [
            BucketProvider::S3,
            BucketProvider::Gcs,
            BucketProvider::Azure,
        ]
        .into_iter()
        .find_map(|provider| Some((provider, text.strip_prefix(provider.scheme())?)))
        .ok_or("expected s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX")?;
        if rest.contains(['@', ':', '?']) {
            return Err("expected only a bucket and a prefix; set the keys and the server in environment variables, \
                        such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL".to_owned());
        }
        let rest = rest.trim_end_matches('/');
        let is_name = |name: &str| {
            !matches!(name, "" | "." | "..")
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_.=".contains(&byte))
        };
        if text.len() > MAX_URL_BYTES || !rest.split('/').all(is_name) {
            return Err(format!(
                "expected a bucket and an optional prefix: names made of a-z, A-Z, 0-9 and -_.=, separated by single \
                 slashes, at most {MAX_URL_BYTES} characters in total"
            ));
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        Ok(Self {
            provider,
            bucket: bucket.to_owned(),
            prefix: prefix.to_owned(),
        })
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{}", self.provider.scheme(), self.bucket)?;
        match self.prefix.as_str() {
            "" => Ok(()),
            prefix => write!(formatter, "/{prefix}"),
        }
    }
}

impl TryFrom<String> for BucketUrl {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<BucketUrl> for String {
    fn from(url: BucketUrl) -> Self {
        url.to_string()
    }
}

/// The bucket of an installation, as the replicated state records it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketRecord {
    pub url: BucketUrl,
    /// Random id of the installation. It may change the bucket only while the owner marker there has the same id.
    pub owner: String,
    /// The id before the last renewal. The marker still has it if that renewal was interrupted.
    pub previous_owner: Option<String>,
    /// Whether files may be in the bucket. Until then the bucket is not read, and another one can be chosen.
    pub is_in_use: bool,
}

impl BucketRecord {
    /// Whether an owner marker names this installation.
    pub fn matches(&self, marker: &str) -> bool {
        self.owner == marker || self.previous_owner.as_deref() == Some(marker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_slash_does_not_change_a_url() {
        for text in ["s3://ml", "gs://ml.example/a/b", "az://ml/env=prod"] {
            let url: BucketUrl = format!("{text}/").parse().unwrap();
            assert_eq!(url.to_string(), text);
        }
    }

    #[test]
    fn rejects_anything_but_a_bucket_and_a_prefix() {
        for text in [
            "/srv/files",
            "s3://",
            "s3:///a",
            "s3://ml//a",
            "s3://ml/../a",
            "s3://key:secret@ml",
            "s3://ml/a b",
        ] {
            assert!(text.parse::<BucketUrl>().is_err(), "{text}");
        }
    }
}
