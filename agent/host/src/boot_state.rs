//! State files that survive an agent restart but not a reboot.

use crate::disk::replace;
use crate::info::boot_id;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::{fs, io};

/// A stored value and the boot during which it was written. `T` may be a reference.
#[derive(Debug, Serialize, Deserialize)]
struct BootRecord<T> {
    boot_id: String,
    // Field names used by earlier versions.
    #[serde(alias = "inventory", alias = "faults")]
    value: T,
}

/// Reads a value if it was written during the current boot.
pub fn read<T: DeserializeOwned>(folder: &Path, name: &str) -> Option<T> {
    let record: BootRecord<T> = serde_json::from_slice(&fs::read(folder.join(name)).ok()?).ok()?;
    (record.boot_id == boot_id()).then_some(record.value)
}

pub fn write<T: Serialize>(folder: &Path, name: &str, value: &T) -> io::Result<()> {
    let boot_id = boot_id();
    replace(
        folder,
        name,
        &serde_json::to_vec(&BootRecord { boot_id, value })?,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_lasts_until_reboot_and_old_format_is_readable() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        assert_eq!(read::<u32>(folder, "a"), None);
        write(folder, "a", &7_u32).unwrap();
        assert_eq!(read(folder, "a"), Some(7_u32));
        let legacy_record = |boot: &str| format!(r#"{{"boot_id":"{boot}","faults":[1]}}"#);
        fs::write(folder.join("b"), legacy_record(&boot_id())).unwrap();
        assert_eq!(read(folder, "b"), Some(vec![1]));
        fs::write(folder.join("b"), legacy_record("another")).unwrap();
        assert_eq!(read::<Vec<u32>>(folder, "b"), None);
    }
}
