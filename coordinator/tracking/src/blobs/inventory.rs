//! Lists a blob store. The list comes from the disk and not from an index, so that it notices deleted files.

use platform_spec::is_sha256;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// A SHA-256 in binary form, which takes less memory than hex in long lists.
pub type BlobId = [u8; 32];

pub fn blob_id(sha256: &str) -> Option<BlobId> {
    hex::decode(sha256)
        .ok()
        .filter(|_| is_sha256(sha256))?
        .try_into()
        .ok()
}

#[derive(Debug, Default)]
pub struct Inventory {
    /// Blobs that are not known to be damaged.
    pub stored: BTreeSet<BlobId>,
    /// Blobs with a quarantined corrupt copy. They may have been uploaded again since.
    pub damaged: BTreeSet<BlobId>,
}

impl Inventory {
    pub(super) fn read(folder: &Path) -> io::Result<Self> {
        let mut inventory = Self::default();
        let shards = match std::fs::read_dir(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(inventory),
            shards => shards?,
        };
        for shard in shards {
            let shard = shard?;
            let prefix = shard.file_name();
            if prefix.len() != 2 || !shard.path().is_dir() {
                continue;
            }
            for file in std::fs::read_dir(shard.path())? {
                let name = format!("{}{}", prefix.display(), file?.file_name().display());
                match name.strip_suffix(".damaged") {
                    Some(name) => inventory.damaged.extend(blob_id(name)),
                    None => inventory.stored.extend(blob_id(&name)),
                }
            }
        }
        Ok(inventory)
    }
}
