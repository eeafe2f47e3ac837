//! Tracks the files that an attempt has uploaded. This avoids duplicate uploads, and lets a local snapshot be deleted
//! even if a later record refers to the same content.

use super::{Attempt, state};
use platform_spec::checkpoints::CheckpointFile;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};

const FILE: &str = "uploads.ndjson";

/// Records files as uploaded. Path and time are empty for files that are not part of a checkpoint.
pub fn add(attempt: &Attempt, files: &[CheckpointFile]) -> io::Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    // The newline goes first, so that a torn write cannot corrupt the next entry.
    let mut lines = Vec::new();
    for file in files {
        lines.push(b'\n');
        serde_json::to_writer(&mut lines, file)?;
    }
    let folder = state::folder(&attempt.folder);
    fs::create_dir_all(&folder)?;
    File::options()
        .create(true)
        .append(true)
        .open(folder.join(FILE))?
        .write_all(&lines)
}

/// Lists the uploaded files, oldest first.
pub fn list(attempt: &Attempt) -> impl Iterator<Item = CheckpointFile> + use<> {
    let file = File::open(state::folder(&attempt.folder).join(FILE));
    let lines = file
        .into_iter()
        .flat_map(|file| BufReader::new(file).split(b'\n'));
    lines
        .map_while(Result::ok)
        .filter_map(|line| serde_json::from_slice(&line).ok())
}
