//! What is true until the node restarts, in files of the agent's folder.

use crate::disk::replace;
use crate::info::boot_id;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::{fs, io};

/// `T` is the value, or a reference to it.
#[derive(Debug, Serialize, Deserialize)]
struct OfBoot<T> {
    boot_id: String,
    // As earlier versions called it in each of their files.
    #[serde(alias = "inventory", alias = "faults")]
    value: T,
}

/// What an agent before us has written since the node started.
pub fn read<T: DeserializeOwned>(folder: &Path, name: &str) -> Option<T> {
    let kept: OfBoot<T> = serde_json::from_slice(&fs::read(folder.join(name)).ok()?).ok()?;
    (kept.boot_id == boot_id()).then_some(kept.value)
}

/// Writes it for the next.
pub fn write<T: Serialize>(folder: &Path, name: &str, value: &T) -> io::Result<()> {
    let boot_id = boot_id();
    replace(
        folder,
        name,
        &serde_json::to_vec(&OfBoot { boot_id, value })?,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_there_until_the_node_restarts_and_whatever_version_wrote_it() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        assert_eq!(read::<u32>(folder, "a"), None);
        write(folder, "a", &7_u32).unwrap();
        assert_eq!(read(folder, "a"), Some(7_u32));
        let of = |boot: &str| format!(r#"{{"boot_id":"{boot}","faults":[1]}}"#);
        fs::write(folder.join("b"), of(&boot_id())).unwrap();
        assert_eq!(read(folder, "b"), Some(vec![1]));
        fs::write(folder.join("b"), of("another")).unwrap();
        assert_eq!(read::<Vec<u32>>(folder, "b"), None);
    }
}
