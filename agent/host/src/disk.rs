//! Writes files that others may read meanwhile.

use std::path::Path;

/// Writes a file so that a reader sees all of it or nothing. No fsync: a crash of the machine ends
/// every workload anyway, and the boot id tells.
pub fn replace(folder: &Path, name: &str, content: &[u8]) -> std::io::Result<()> {
    let _place = crate::crash_points::around("persist", name);
    let temporary = folder.join(format!("{name}.new"));
    std::fs::write(&temporary, content)?;
    std::fs::rename(&temporary, folder.join(name))
}
