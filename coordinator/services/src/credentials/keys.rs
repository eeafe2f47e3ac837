//! Uses of an installation's keys outside normal operation: restore and CA rotation.

use super::encryption::{KEY_FILE, SecretCipher};
use super::member::{Member, MemberError};
use super::secrets::RandomError;
use crate::private_files::FileError;
use coordinator_core::cluster::RotatedCa;
use platform_proto::http::{CaKeys, ClusterKeys};
use platform_spec::TenantName;
use platform_transport::CertificateAuthority;
use std::io;
use std::path::Path;

/// Name under which the CA is encrypted. The space keeps it apart from the names of secrets.
const CA_LABEL: &str = "certificate authority";

/// The keys of a cluster or of a standalone coordinator.
pub struct Keys {
    pub secrets_key: String,
    /// `None` for a standalone coordinator.
    pub ca: Option<CaKeys>,
}

impl From<ClusterKeys> for Keys {
    fn from(keys: ClusterKeys) -> Self {
        Self {
            secrets_key: keys.secrets_key,
            ca: Some(keys.ca),
        }
    }
}

impl Keys {
    /// Reads a coordinator's data folder, or a copy of its `member/keys.json` or `secrets.key`.
    pub fn read(path: &Path) -> Result<Self, MemberError> {
        if path.is_dir() {
            return match Member::load(path)? {
                Some(member) => Ok(member.keys().into()),
                None => Self::read(&path.join(KEY_FILE)),
            };
        }
        let file_error = |source| FileError {
            path: path.to_owned(),
            source,
        };
        let text = std::fs::read_to_string(path).map_err(file_error)?;
        let text = text.trim();
        if let Ok(keys) = serde_json::from_str::<ClusterKeys>(text) {
            CertificateAuthority::from_keys(keys.ca.clone())?;
            return Ok(keys.into());
        }
        let is_random_key = text.len() >= 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        // Clusters from before feature level 17 use the text of their first CA's key.
        if !is_random_key && !text.ends_with("-----END PRIVATE KEY-----") {
            return Err(file_error(io::Error::other("not a key file, or truncated")).into());
        }
        Ok(Self {
            secrets_key: text.to_owned(),
            ca: None,
        })
    }
}

/// Encrypts a CA for the replicated state.
pub fn seal_ca(cipher: &SecretCipher, ca: &CaKeys) -> Result<Vec<u8>, RandomError> {
    let text = serde_json::json!(ca).to_string();
    cipher.encrypt(&TenantName::default_tenant(), CA_LABEL, &text)
}

/// Decrypts the CA in the replicated state. Returns `None` if the cipher has another key.
pub fn open_ca(cipher: &SecretCipher, ca: &RotatedCa) -> Option<CaKeys> {
    let text = cipher.decrypt(&TenantName::default_tenant(), CA_LABEL, &ca.sealed)?;
    serde_json::from_slice(&text).ok()
}
