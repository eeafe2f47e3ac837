//! On-disk cache of interpreter properties. Querying through a version manager's shim takes up to a second of CPU,
//! which would delay every agent start.

use super::installers::{Python, find_program};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Variables that affect an interpreter's properties.
const PYTHON_VARIABLE_PREFIXES: [&str; 2] = ["HOME", "PYTHON"];
/// Variables that pyenv and asdf shims use to select an interpreter.
const SHIM_VARIABLE_PREFIXES: [&str; 3] = ["ASDF_", "PATH", "PYENV_"];
/// Files that select a Python version for a folder tree.
const LOCAL_VERSION_FILES: [&str; 2] = [".python-version", ".tool-versions"];
/// Paths in a version manager's root that hold the global version and the installed versions.
const GLOBAL_VERSION_FILES: [&str; 3] = ["version", "versions", "installs/python"];

#[derive(Debug)]
pub(crate) struct InterpreterCache {
    folder: PathBuf,
}

#[derive(Debug, Serialize, Deserialize)]
struct CacheEntry {
    depends_on: String,
    /// Fingerprint of the real interpreter behind any shim.
    program: String,
    python: Python,
}

impl InterpreterCache {
    pub(crate) fn new(folder: PathBuf) -> Self {
        Self { folder }
    }

    /// Returns an interpreter's properties, from the cache if still valid.
    pub(crate) async fn query(&self, interpreter: &Path) -> Result<Python, String> {
        let found = find_program(interpreter);
        let key = found.and_then(|found| Some((cache_key(&found)?, found)));
        let Some((depends_on, found)) = key else {
            return Python::query(interpreter).await;
        };
        let name = hex::encode(Sha256::digest(found.as_os_str().as_encoded_bytes()));
        let file = self.folder.join(format!("{}.json", &name[..32]));
        if let Some(python) = read_cached(&file, &depends_on) {
            return Ok(python);
        }
        let python = Python::query(interpreter).await?;
        let entry = CacheEntry {
            depends_on,
            program: file_fingerprint(&python.program),
            python,
        };
        // The write need not be atomic: a partly written file is only a cache miss later.
        let written = serde_json::to_vec(&entry)
            .map_err(io::Error::other)
            .and_then(|entry| {
                fs::create_dir_all(&self.folder)?;
                fs::write(&file, entry)
            });
        if let Err(error) = written {
            tracing::warn!(%error, "failed to cache interpreter information");
        }
        Ok(entry.python)
    }
}

fn read_cached(file: &Path, depends_on: &str) -> Option<Python> {
    let entry: CacheEntry = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
    let is_fresh =
        entry.depends_on == depends_on && entry.program == file_fingerprint(&entry.python.program);
    is_fresh.then_some(entry.python)
}

/// Hashes everything that determines an interpreter's properties. `None` if unknown, as for a wrapper script.
fn cache_key(program: &Path) -> Option<String> {
    let folder = program.parent()?;
    // `pyvenv.cfg` exists only in a virtual environment.
    let mut files = vec![program.to_owned(), folder.with_file_name("pyvenv.cfg")];
    let mut variables = PYTHON_VARIABLE_PREFIXES.to_vec();
    if is_script(program).ok()? {
        let root = folder.parent().filter(|_| folder.ends_with("shims"))?;
        files.extend(GLOBAL_VERSION_FILES.map(|name| root.join(name)));
        let current_dir = std::env::current_dir().ok()?;
        let home = std::env::var_os("HOME").map(PathBuf::from);
        let folders = current_dir.ancestors().chain(home.as_deref());
        files.extend(folders.flat_map(|folder| LOCAL_VERSION_FILES.map(|name| folder.join(name))));
        variables.extend(SHIM_VARIABLE_PREFIXES);
    } else {
        // Cache only binaries named `python*`. Others may be version managers with their own configuration.
        let real = program.canonicalize().ok()?;
        real.file_name()?.to_str()?.strip_prefix("python")?;
    }
    let mut found: Vec<String> = std::env::vars_os()
        .map(|(name, value)| format!("{}={}", name.display(), value.display()))
        .filter(|one| variables.iter().any(|prefix| one.starts_with(prefix)))
        .collect();
    found.sort();
    found.extend(files.iter().map(|file| file_fingerprint(file)));
    Some(hex::encode(Sha256::digest(found.join("\n"))))
}

fn is_script(program: &Path) -> io::Result<bool> {
    let mut prefix = [0; 2];
    File::open(program)?.read_exact(&mut prefix)?;
    Ok(prefix == *b"#!")
}

fn file_fingerprint(file: &Path) -> String {
    let metadata = file
        .canonicalize()
        .and_then(|real| Ok((fs::metadata(&real)?, real)));
    let Ok((metadata, real)) = metadata else {
        return format!("{} is not there", file.display());
    };
    // Include the ctime, which changes even if an installer resets the mtime.
    let times = [
        metadata.mtime(),
        metadata.mtime_nsec(),
        metadata.ctime(),
        metadata.ctime_nsec(),
    ];
    let (file, real) = (file.display(), real.display());
    format!("{file} {real} {} {times:?}", metadata.size())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// Writes a Python wrapper script that logs each call.
    fn wrapper(program: &Path, call_log: &Path) {
        fs::create_dir_all(program.parent().unwrap()).unwrap();
        // Write from a child: another test's fork could inherit our descriptor and cause ETXTBSY.
        let written = Command::new("sh")
            .args(["-ec", r#"printf '%s\n' "$1" > "$0"; chmod +x "$0""#])
            .arg(program)
            .arg(format!(
                "#!/bin/sh\necho >> '{}'\nexec python3 \"$@\"",
                call_log.display()
            ))
            .status();
        assert!(written.unwrap().success());
    }

    #[tokio::test]
    async fn interpreter_is_queried_again_only_after_change() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path();
        let (shim, own) = (root.join("shims/python3"), root.join("bin/python3"));
        let call_log = root.join("asked");
        wrapper(&shim, &call_log);
        wrapper(&own, &call_log);
        let cache = root.join("answers");
        let query = async |program: &Path| {
            let before = fs::read(&call_log).unwrap_or_default().len();
            // A new cache instance simulates an agent restart.
            let python = InterpreterCache::new(cache.clone())
                .query(program)
                .await
                .unwrap();
            assert!(python.program.is_file());
            fs::read(&call_log).unwrap().len() - before
        };
        assert_eq!([query(&shim).await, query(&shim).await], [1, 0]);
        fs::write(root.join("version"), "3.12").unwrap();
        assert_eq!(
            [query(&shim).await, query(&shim).await],
            [1, 0],
            "version changed"
        );
        wrapper(&shim, &call_log);
        assert_eq!([query(&shim).await, query(&shim).await], [1, 0], "upgraded");
        for entry in fs::read_dir(&cache).unwrap() {
            fs::write(entry.unwrap().path(), "{\"depends_on\":").unwrap();
        }
        assert_eq!([query(&shim).await, query(&shim).await], [1, 0], "damaged");
        // Custom wrapper scripts are never cached.
        assert_eq!([query(&own).await, query(&own).await], [1, 1]);
    }
}
