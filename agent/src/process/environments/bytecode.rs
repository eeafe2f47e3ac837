//! Lets Python cache the bytecode of a shared environment, which is read-only for runs.
//!
//! Compiling every file at installation takes many times longer than uv needs to install it, and most files are never
//! imported. Instead, each missing `__pycache__` becomes a symlink into a writable cache, which Python fills on first import.
//!
//! Bytecode is code, so each user has a separate cache, like their environments and their installer's cache.

use agent_core::Workload;
use agent_host::beneath;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Cache root within the environments folder, laid out as `bytecode/USER/ENVIRONMENT/`.
pub(crate) const FOLDER: &str = "bytecode";
/// Marker file in an environment's cache, written once all of its `__pycache__` symlinks exist.
const LINKED: &str = "linked";

/// Returns the workload's writable bytecode cache. Workloads whose installers are not sandboxed share one cache.
pub(crate) fn cache(environments: &Path, workload: &Workload, is_confined: bool) -> PathBuf {
    let name = match is_confined {
        true => short_hash(format!("{}/{}", workload.tenant, workload.user).as_bytes()),
        false => "owner".to_owned(),
    };
    environments.join(FOLDER).join(name)
}

/// Symlinks each `__pycache__` below `environment/packages` into `cache`. Safe to repeat, even concurrently.
pub(crate) fn link(environment: &Path, packages: &Path, cache: &Path) -> io::Result<()> {
    let name = Path::new(environment.file_name().unwrap_or_default());
    let cache_path = std::path::absolute(cache)?;
    fs::create_dir_all(cache)?;
    // Confine path lookups to these folders, because runs and installers can place symlinks in them.
    let cache = beneath::root(cache)?.ok_or(io::ErrorKind::NotFound)?;
    if cache.exists(name.join(LINKED)) {
        return Ok(());
    }
    let environment = beneath::root(environment)?.ok_or(io::ErrorKind::NotFound)?;
    let mut pending = vec![packages.to_owned()];
    while let Some(path) = pending.pop() {
        let folder = environment.open_dir(&path)?;
        let (mut has_source, mut is_compiled) = (false, false);
        for entry in folder.entries()? {
            let entry = entry?;
            let file_name = entry.file_name();
            if !entry.file_type()?.is_dir() {
                has_source |= file_name.as_encoded_bytes().ends_with(b".py");
            } else if file_name == "__pycache__" {
                is_compiled = true;
            } else {
                pending.push(path.join(file_name));
            }
        }
        // Remove the top-level `__pycache__`, which Python may have created at start-up for `.pth` file imports.
        if is_compiled && path == packages {
            let _ = folder.remove_dir_all("__pycache__");
        } else if is_compiled || !has_source {
            continue;
        }
        let target = name.join(short_hash(path.as_os_str().as_encoded_bytes()));
        cache.create_dir_all(&target)?;
        match rustix::fs::symlinkat(cache_path.join(target), &folder, "__pycache__") {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    cache.create_dir_all(name.join(LINKED))
}

fn short_hash(content: &[u8]) -> String {
    hex::encode(&Sha256::digest(content)[..16])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_pycache_of_uncompiled_folders_to_cache_and_recreates_deleted_cache() {
        let root = tempfile::tempdir().unwrap();
        let (environment, cache) = (root.path().join("environment"), root.path().join("cache"));
        let site = environment.join("site");
        for folder in ["__pycache__", "plain/inner", "compiled/__pycache__"] {
            fs::create_dir_all(site.join(folder)).unwrap();
        }
        for folder in ["", "plain/inner", "compiled"] {
            fs::write(site.join(folder).join("module.py"), "").unwrap();
        }
        for _ in 0..2 {
            link(&environment, Path::new("site"), &cache).unwrap();
            let is_linked = |folder: &str| {
                let target = fs::read_link(site.join(folder).join("__pycache__"));
                target.is_ok_and(|target| target.starts_with(&cache) && target.is_dir())
            };
            assert_eq!(
                ["", "plain/inner", "plain", "compiled"].map(is_linked),
                [true, true, false, false]
            );
            fs::remove_dir_all(&cache).unwrap();
        }
    }
}
