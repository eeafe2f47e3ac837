//! Appends the platform's own messages to a log, and counts them separately from the workload's output.

use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// File that counts how many bytes of the log are platform messages rather than the workload's output.
const NOTICE_BYTES_FILE: &str = "log.noted";

/// Returns the log's length excluding platform notices, or 0 if there is no log.
pub fn output_bytes(log: &Path) -> io::Result<u64> {
    let file = match File::open(log) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        opened => opened?,
    };
    flock(&file, FlockOperation::LockShared)?;
    Ok(file.metadata()?.len().saturating_sub(notice_bytes(log)))
}

fn notice_bytes(log: &Path) -> u64 {
    let count = fs::read_to_string(log.with_file_name(NOTICE_BYTES_FILE)).ok();
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}

pub fn append_notice(log: &Path, text: &str) -> io::Result<()> {
    use std::io::Write;
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .read(true)
        .open(log)?;
    flock(&file, FlockOperation::LockExclusive)?;
    let metadata = file.metadata()?;
    let length = metadata.len();
    let mut last = [b'\n'];
    if length > 0 {
        file.read_exact_at(&mut last, length - 1)?;
    }
    let before = if last == *b"\n" { "" } else { "\n" };
    let line = format!("{before}[platform: {text}]\n");
    // Count the notice's bytes before writing it, so that a crash here can duplicate output but not lose it.
    let count = notice_bytes(log) + line.len() as u64;
    let folder = log.parent().unwrap_or(Path::new("."));
    agent_host::disk::replace(folder, NOTICE_BYTES_FILE, count.to_string().as_bytes())?;
    // Use a single write to avoid interleaving with workload output.
    file.write_all(line.as_bytes())?;
    // Keep the modification time of the workload's last output.
    file.set_modified(metadata.modified()?)
}
