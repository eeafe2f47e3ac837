//! The agent's identity: a random key in its data folder.
//!
//! Several agents may share a token, so this key proves ownership of a node name. It survives restarts, upgrades,
//! reboots and rejoins.

use agent_host::crash_points::around;
use agent_host::disk::replace_private;
use sha2::{Digest as _, Sha256};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

const FILE: &str = "agent.key";
const KEY_HEX_DIGITS: usize = 64;

/// Loads the key, creating it if missing.
///
/// # Errors
///
/// The folder is not writable, or the file is corrupt. It is not replaced, as that would lock the node out.
pub(crate) fn load(folder: &Path) -> io::Result<String> {
    let key = read_or_generate(folder)?;
    persist(folder, &key)?;
    Ok(key)
}

/// Reads the key, or generates one that the caller must [`persist`].
pub(crate) fn read_or_generate(folder: &Path) -> io::Result<String> {
    let path = folder.join(FILE);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let mut random = [0; KEY_HEX_DIGITS / 2];
            getrandom::fill(&mut random).map_err(io::Error::other)?;
            return Ok(hex::encode(random));
        }
        Err(error) => return Err(error),
    };
    let text = text.trim();
    if text.len() != KEY_HEX_DIGITS || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let reason = format!(
            "{} is not a valid agent key; remove it, then release the node name with: platform nodes give-up NODE",
            path.display()
        );
        return Err(io::Error::new(ErrorKind::InvalidData, reason));
    }
    Ok(text.to_owned())
}

/// Derives the key from an embedded coordinator's token, so that it survives removal of the agent's folder.
pub(crate) fn from_token(token: &str) -> String {
    hex::encode(Sha256::digest(format!("the agent of {token}")))
}

/// Writes the agent's identity key to `folder`, unless a key is already stored there.
pub(crate) fn persist(folder: &Path, key: &str) -> io::Result<()> {
    if folder.join(FILE).exists() {
        return Ok(());
    }
    let _crash_point = around("persist", FILE);
    // The key must be durable before any coordinator learns it.
    replace_private(folder, FILE, key.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_stable_and_unique_per_folder() {
        let [one, two] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let key = load(one.path()).unwrap();
        assert_eq!(load(one.path()).unwrap(), key);
        assert_ne!(load(two.path()).unwrap(), key);
    }

    #[test]
    fn corrupt_key_is_reported_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), "").unwrap();
        let error = load(folder.path()).unwrap_err();
        assert!(
            error.to_string().contains("not a valid agent key"),
            "{error}"
        );
    }
}
