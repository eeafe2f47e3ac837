//! The layout of a backup folder, and its verification.
//!
//! `backup.json` names the snapshot, the database dump and every file by SHA-256. It is replaced last and atomically, so
//! an interrupted update leaves the previous backup valid. `blobs` has the layout of a coordinator's file store.

use cli_client::checksum;
use cli_output::Printer;
use cli_output::failure::{Failure, on_path};
use coordinator::backup::{self, Summary};
use coordinator::backup_history::{History, Loss};
use platform_spec::is_sha256;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

pub const MANIFEST: &str = "backup.json";
pub const FORMAT: u32 = 1;
/// Subfolder of a backup that holds the state snapshot and the database dump.
pub const PARTS: &str = "parts";

#[derive(Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub snapshot: String,
    pub database: String,
    /// Whether the dump covers only the leader's database. True if the coordinators did not share one database.
    pub partial_database: bool,
    pub files: Vec<String>,
    /// Files missing from the backup because the cluster could not provide them.
    pub unavailable: Vec<String>,
}

#[derive(Serialize)]
pub struct BackupSummary {
    #[serde(flatten)]
    pub state: Summary,
    pub database_rows: u64,
    pub partial_database: bool,
    pub files: usize,
    pub file_bytes: u64,
    /// Files missing from the backup because the cluster could not provide them.
    pub unavailable: Vec<String>,
    /// Files that were backed up, but whose backup copy is now corrupt or missing.
    pub damaged: Vec<String>,
}

/// Returns the path of the stored file with this hash, in a backup or in a coordinator's data folder.
pub fn blob_path(folder: &Path, sha256: &str) -> Result<PathBuf, Failure> {
    if !is_sha256(sha256) {
        return Err(Failure::error(format!(
            "invalid SHA-256 {sha256:?} in the file list"
        )));
    }
    Ok(folder.join("blobs").join(&sha256[..2]).join(&sha256[2..]))
}

pub fn part_path(folder: &Path, sha256: &str) -> PathBuf {
    folder.join(PARTS).join(sha256)
}

/// Returns the size of a file if it is readable and matches `sha256`.
pub fn intact_size(path: &Path, sha256: &str) -> Option<u64> {
    let (actual, size_bytes) = checksum::hash(path, drop).ok()?;
    (actual == sha256).then_some(size_bytes)
}

/// Flushes the folder's file system with a single `syncfs`, instead of one `fsync` per file.
pub fn sync(folder: &Path) -> Result<(), Failure> {
    let synced = File::open(folder).and_then(|opened| Ok(rustix::fs::syncfs(opened)?));
    synced.map_err(on_path("write", folder))
}

impl Manifest {
    pub fn read(folder: &Path) -> Result<Self, Failure> {
        let path = folder.join(MANIFEST);
        let invalid = |cause: String| {
            Failure::error(format!(
                "{} is not a complete backup: {MANIFEST}: {cause}",
                folder.display()
            ))
            .allowed("a folder written by a completed `platform cluster backup create`")
        };
        let bytes = fs::read(&path).map_err(|error| invalid(error.to_string()))?;
        let manifest: Self =
            serde_json::from_slice(&bytes).map_err(|error| invalid(error.to_string()))?;
        if manifest.format != FORMAT {
            let message = format!(
                "unsupported backup format {}: this version reads format {FORMAT}",
                manifest.format
            );
            return Err(Failure::error(message)
                .hint("use the version of `platform` that created the backup"));
        }
        Ok(manifest)
    }

    /// Atomically replaces the folder's `backup.json`, then deletes the previous snapshot and database dump.
    pub fn commit(&self, folder: &Path) -> Result<(), Failure> {
        let parts = folder.join(PARTS);
        let partial = parts.join(MANIFEST);
        let text = serde_json::to_vec_pretty(self).map_err(io::Error::from);
        text.and_then(|text| fs::write(&partial, text))
            .map_err(on_path("write", &partial))?;
        sync(folder)?;
        let replace = || -> io::Result<()> {
            fs::rename(&partial, folder.join(MANIFEST))?;
            File::open(folder)?.sync_all()?;
            self.remove_other_parts(folder)
        };
        replace().map_err(on_path("write", folder))
    }

    /// Deletes every snapshot and database dump but this backup's.
    pub fn remove_other_parts(&self, folder: &Path) -> io::Result<()> {
        for entry in fs::read_dir(folder.join(PARTS))? {
            let path = entry?.path();
            if !path.ends_with(&self.snapshot) && !path.ends_with(&self.database) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Reads the backup that an update of the folder would replace, if there is one.
    pub fn read_previous(folder: &Path) -> Result<Option<Self>, Failure> {
        let path = folder.join(MANIFEST);
        if !path.try_exists().map_err(on_path("read", &path))? {
            return Ok(None);
        }
        Self::read(folder)
            .map(Some)
            .map_err(|failure| failure.hint("back up into a new folder"))
    }

    /// Fails if this backup lacks history that `previous` has.
    pub fn check_continues(
        &self,
        previous: &Self,
        folder: &Path,
        printer: &Printer,
    ) -> Result<(), Failure> {
        let earlier = previous.history(folder, printer)?;
        let cause = match self.history(folder, printer)?.loss_since(&earlier) {
            None => return Ok(()),
            Some(Loss::State) => {
                "this platform is another installation, has lost its data folder, or was restored from an older backup"
            }
            Some(Loss::Database) if self.partial_database => {
                "the coordinators share no database, and the current leader's lacks records that the backup has"
            }
            Some(Loss::Database) => {
                "this platform's database lacks records that the backup has, so it was lost or is outdated"
            }
        };

        let folder = folder.display();
        Err(Failure::error(format!("the backup in {folder} was not replaced: {cause}")).hint(
            "recover lost data with `platform cluster restore`; to save this platform as it is, back up into a new folder",
        ))
    }

    /// Reads the history from the intact parts, so that an update can still repair a damaged backup.
    fn history(&self, folder: &Path, printer: &Printer) -> Result<History, Failure> {
        let is_intact = |sha256: &str| {
            let path = part_path(folder, sha256);
            let is_intact = intact_size(&path, sha256).is_some();
            if !is_intact {
                printer.stderr_line(&format!(
                    "warning: {} is damaged, and cannot be compared with this platform",
                    path.display()
                ));
            }
            is_intact
        };

        let mut history = History::default();
        if is_intact(&self.snapshot) {
            history
                .read_snapshot(&part_path(folder, &self.snapshot))
                .map_err(|error| Failure::error(error.to_string()))?;
        }
        if is_intact(&self.database) {
            history
                .read_dump(&mut self.open_dump(folder)?)
                .map_err(|error| Failure::error(error.to_string()))?;
        }
        Ok(history)
    }

    pub fn open_dump(&self, folder: &Path) -> Result<BufReader<File>, Failure> {
        let path = part_path(folder, &self.database);
        File::open(&path)
            .map(BufReader::new)
            .map_err(on_path("read", &path))
    }

    /// Verifies the backup's state snapshot and database dump, but not the stored files in `blobs`.
    pub fn verify_parts(&self, folder: &Path) -> Result<BackupSummary, Failure> {
        for (part, sha256) in [
            ("snapshot", &self.snapshot),
            ("database dump", &self.database),
        ] {
            let path = part_path(folder, sha256);
            if intact_size(&path, sha256).is_none() {
                let message = format!(
                    "the backup's {part} is damaged or unreadable: {}",
                    path.display()
                );
                return Err(
                    Failure::error(message).hint("use another backup, or create this one again")
                );
            }
        }
        let state = backup::inspect(&part_path(folder, &self.snapshot));
        let rows = coordinator::check_dump(&mut self.open_dump(folder)?);
        Ok(BackupSummary {
            state: state.map_err(|error| Failure::error(error.to_string()))?,
            database_rows: rows.map_err(|error| Failure::error(error.to_string()))?,
            partial_database: self.partial_database,
            files: self.files.len(),
            file_bytes: 0,
            unavailable: self.unavailable.clone(),
            damaged: Vec::new(),
        })
    }

    /// Verifies the checksum of every file in the backup. Read-only.
    pub fn verify(&self, folder: &Path, printer: &Printer) -> Result<BackupSummary, Failure> {
        let mut contents = self.verify_parts(folder)?;
        let bar = printer.bar(
            self.files.len() as u64,
            "verifying {wide_bar} {pos}/{len} files",
        );
        for sha256 in bar.wrap_iter(self.files.iter()) {
            match intact_size(&blob_path(folder, sha256)?, sha256) {
                Some(size_bytes) => contents.file_bytes += size_bytes,
                None => contents.damaged.push(sha256.clone()),
            }
        }
        bar.finish_and_clear();
        contents.files -= contents.damaged.len();
        Ok(contents)
    }
}
