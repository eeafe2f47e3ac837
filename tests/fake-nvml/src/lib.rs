//! A stand-in for `libnvidia-ml.so`: what the agent does with a driver is tried with the agent's own code, on
//! machines without one.
//!
//! It exports the calls that the agent makes, with the types of `nvml.h` and the behaviour that NVIDIA's API
//! reference gives them (<https://docs.nvidia.com/deploy/nvml-api/>). What it answers stands in `script.json`
//! beside the library ([`Script`]), read anew whenever it changed. Each copy of the library has a script of its
//! own, so that tests in one process do not meet.
//!
//! Deliberately lacks everything that the agent does not call: a symbol that is missing here is missing in the
//! test, too.

#![allow(unsafe_code, reason = "exports a C ABI")]

mod calls;
mod instance;
mod script;

pub use script::{Board, Event, Process, Script, Slice};

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Under this name the agent looks for it.
const LIBRARY_NAME: &str = "libnvidia-ml.so.1";
const SCRIPT: &str = "script.json";
/// What [`calls`] writes the limits of control groups into, one JSON object a line.
const LIMITS: &str = "memory-limits.jsonl";

/// A copy of the library in a folder of its own, with its script.
#[derive(Debug)]
pub struct Driver {
    folder: tempfile::TempDir,
}

impl Driver {
    /// One that answers as the script says.
    ///
    /// # Errors
    ///
    /// The library was not built, or the disk is full.
    pub fn new(script: &serde_json::Value) -> io::Result<Self> {
        Self::without(&[], script)
    }

    /// One so old that it lacks these calls.
    ///
    /// # Errors
    ///
    /// As [`Driver::new`], and for a call that the library never had.
    pub fn without(calls: &[&str], script: &serde_json::Value) -> io::Result<Self> {
        let folder = tempfile::tempdir()?;
        let mut library = fs::read(find_built_library()?)?;
        for call in calls {
            hide_symbol(&mut library, call)?;
        }
        fs::write(folder.path().join(LIBRARY_NAME), library)?;
        let driver = Self { folder };
        driver.set_script(script)?;
        Ok(driver)
    }

    /// Answers so from now on.
    ///
    /// # Errors
    ///
    /// The disk is full.
    pub fn set_script(&self, script: &serde_json::Value) -> io::Result<()> {
        // In one step: the library may read at any moment.
        let new = self.folder.path().join("script.new");
        fs::write(&new, script.to_string())?;
        fs::rename(new, self.folder.path().join(SCRIPT))
    }

    /// Where the library is, for `LD_LIBRARY_PATH`.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The library.
    pub fn library(&self) -> PathBuf {
        self.folder.path().join(LIBRARY_NAME)
    }

    /// The limits that were set for control groups, in order, as
    /// `{"device", "control_group", "soft_bytes", "hard_bytes"}`.
    pub fn limits(&self) -> Vec<serde_json::Value> {
        let text = fs::read_to_string(self.folder.path().join(LIMITS)).unwrap_or_default();
        text.lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    }

    /// What is reserved for control groups that are gone: whoever removes one with a soft limit leaves that to the groups
    /// above it.
    pub fn leaked_bytes(&self) -> u64 {
        let text = |limit: &serde_json::Value, name: &str| {
            limit[name].as_str().unwrap_or_default().to_owned()
        };
        let mut reserved = BTreeMap::new();
        for limit in self.limits() {
            let group = (text(&limit, "device"), text(&limit, "control_group"));
            reserved.insert(group, limit["soft_bytes"].as_u64().unwrap_or(0));
        }
        let removed = reserved.iter();
        let removed = removed.filter(|((_, group), _)| !Path::new(group).exists());
        removed.map(|(_, bytes)| bytes).sum()
    }
}

/// Cargo puts the library beside the tests that need it.
fn find_built_library() -> io::Result<PathBuf> {
    let program = std::env::current_exe()?;
    let folders = program.ancestors().skip(1).take(2);
    let mut candidates = folders.map(|folder| folder.join("libfake_nvml.so"));
    candidates.find(|path| path.exists()).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            "libfake_nvml.so not found next to this executable; run `cargo build --workspace --lib`",
        )
    })
}

/// Whoever looks the symbol up finds another name in its place, as with a driver that never had it.
fn hide_symbol(library: &mut [u8], call: &str) -> io::Result<()> {
    let name: Vec<u8> = [b"\0", call.as_bytes(), b"\0"].concat();
    let mut found = false;
    for at in 0..library.len().saturating_sub(name.len()) {
        if library[at..].starts_with(&name) {
            library[at + 1] = b'_';
            found = true;
        }
    }
    if found {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::NotFound, call.to_owned()))
    }
}
