//! Atomic file writes.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Replaces a file atomically but without fsync, for state that is obsolete after a machine crash anyway.
pub fn replace(folder: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let _crash_point = crate::crash_points::around("persist", name);
    let temporary = folder.join(format!("{name}.new"));
    fs::write(&temporary, content)?;
    fs::rename(&temporary, folder.join(name))
}

/// Replaces a file atomically and durably. Only its owner may read it. Creates the folder if needed.
pub fn replace_private(folder: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let temporary = folder.join(format!("{name}.new"));
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&temporary, folder.join(name))?;
    File::open(folder)?.sync_all()
}

/// Treats the removal of something that does not exist as a success.
pub fn ignore_missing(removal: io::Result<()>) -> io::Result<()> {
    match removal {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
