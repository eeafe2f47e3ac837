//! Tenant secrets: values that runs can read but users cannot display.

use platform_spec::TenantName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum size of a value. Fits a certificate chain or a service account key file.
pub const MAX_SECRET_BYTES: usize = 32 * 1024;

/// Description of valid secret names, for error messages.
pub const SECRET_NAME_GRAMMAR: &str =
    "1 to 128 letters, digits, '_', '-' or '.', beginning with a letter";

/// Returns whether `text` is a valid secret name. Names are used for files and environment variables.
pub fn is_secret_name(text: &str) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-.".contains(byte);
    let bytes = text.as_bytes();
    bytes.first().is_some_and(u8::is_ascii_alphabetic)
        && bytes.len() <= 128
        && bytes.iter().all(is_allowed)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    /// Encrypted value. Only this cluster's coordinators have the key; it is not in the state or in snapshots.
    pub sealed: Vec<u8>,
    pub set_us: u64,
    pub set_by: String,
}

pub type Secrets = BTreeMap<TenantName, BTreeMap<String, Secret>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_names_are_safe_file_names() {
        for good in ["HF_TOKEN", "s3.key", "a", "wandb-key"] {
            assert!(is_secret_name(good), "{good}");
        }
        let long = "a".repeat(129);
        for bad in [
            "",
            ".",
            "..",
            ".hidden",
            "a/b",
            "1st",
            "two words",
            "ä",
            &long,
        ] {
            assert!(!is_secret_name(bad), "{bad}");
        }
    }
}
