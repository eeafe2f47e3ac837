//! Secrets of tenants: what a run may read, and nobody may see.

use platform_spec::TenantName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The longest value: a certificate with its chain, a service account's key file.
pub const MAX_SECRET_BYTES: usize = 32 * 1024;

/// The grammar of a secret's name, in words.
pub const SECRET_NAME_GRAMMAR: &str =
    "1 to 128 letters, digits, '_', '-' or '.', beginning with a letter";

/// Whether `text` may name a secret: it is the name of a file, and often that of a variable.
pub fn is_secret_name(text: &str) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-.".contains(byte);
    let bytes = text.as_bytes();
    bytes.first().is_some_and(u8::is_ascii_alphabetic)
        && bytes.len() <= 128
        && bytes.iter().all(is_allowed)
}

/// A secret as the state keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    /// Its value, which coordinators of this cluster alone can open: their key is no part of the state, nor of what
    /// is saved of it.
    pub sealed: Vec<u8>,
    /// When it was set.
    pub set_us: u64,
    /// Who set it, as the actor of an entry.
    pub set_by: String,
}

/// By tenant and name.
pub(crate) type Secrets = BTreeMap<TenantName, BTreeMap<String, Secret>>;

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
