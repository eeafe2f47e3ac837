//! A fake `libnvidia-ml.so` for testing the agent's NVML code on machines without a GPU driver.
//!
//! It exports only the functions that the agent uses, with the types of `nvml.h` and the behaviour in NVIDIA's API
//! reference (<https://docs.nvidia.com/deploy/nvml-api/>). Responses come from `script.json` next to the library
//! ([`Script`]), which is reloaded when it changes. Each copy of the library has its own script, which isolates tests
//! in the same process.

#![allow(unsafe_code, reason = "exports a C ABI")]

mod calls;
mod instance;
mod script;

pub use script::{Board, Event, Process, Script, Slice};

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// File name that the agent loads.
const LIBRARY_NAME: &str = "libnvidia-ml.so.1";
const SCRIPT: &str = "script.json";
/// JSON Lines file in which [`calls`] records cgroup memory limits.
const LIMITS: &str = "memory-limits.jsonl";

/// A fake GPU driver: a temporary folder with a copy of this library and the `script.json` that sets its responses.
#[derive(Debug)]
pub struct Driver {
    folder: tempfile::TempDir,
}

impl Driver {
    /// Creates a driver that responds according to `script`.
    ///
    /// # Errors
    ///
    /// Fails if the library has not been built or cannot be copied.
    pub fn new(script: &serde_json::Value) -> io::Result<Self> {
        Self::without(&[], script)
    }

    /// Creates a driver without the symbols in `calls`, to simulate an older release.
    ///
    /// # Errors
    ///
    /// Fails like [`Driver::new`], or if the library does not export one of the symbols.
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

    /// Replaces `script.json`, which defines the fake driver's responses.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn set_script(&self, script: &serde_json::Value) -> io::Result<()> {
        // Replace the file atomically, because the library may read it at any time.
        let new = self.folder.path().join("script.new");
        fs::write(&new, script.to_string())?;
        fs::rename(new, self.folder.path().join(SCRIPT))
    }

    /// Returns the library's folder, for `LD_LIBRARY_PATH`.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the library's path.
    pub fn library(&self) -> PathBuf {
        self.folder.path().join(LIBRARY_NAME)
    }

    /// Returns the cgroup limits set so far, in order, as `{"device", "control_group", "soft_bytes", "hard_bytes"}`.
    pub fn limits(&self) -> Vec<serde_json::Value> {
        let text = fs::read_to_string(self.folder.path().join(LIMITS)).unwrap_or_default();
        text.lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    }

    /// Returns the bytes still reserved in ancestors of cgroups that were removed without resetting their soft limit.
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

/// Finds the library, which Cargo puts next to the test binaries.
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

/// Renames a symbol in the library's bytes so that looking it up fails.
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
