//! What a container may be told about the dynamic loader, the same for whoever submits a run and for the node that starts
//! it.

use std::path::{Component, Path};

/// The only variable of its kind that a container may have.
pub const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";
/// Where a container may look for libraries: on the node those folders are the system's own.
const SYSTEM_LIBRARY_ROOTS: [&str; 5] = ["/lib", "/lib32", "/lib64", "/opt", "/usr"];

/// What `LD_…` tells the dynamic loader is obeyed by the hooks that give a container its devices, too, and those run
/// outside of it with the node's own rights (CVE-2025-23266). `LD_LIBRARY_PATH` may stay, for images made for GPUs set
/// it, as long as nobody but the system can have put anything there; it is answered without its empty parts, which mean
/// the folder where a program starts.
///
/// # Errors
///
/// In words for whoever asked: which variable `whose` may not set.
pub fn library_path<'a>(
    origin: &str,
    variables: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<Option<String>, String> {
    let mut library_path = None;
    for (name, value) in variables.filter(|(name, _)| name.starts_with("LD_")) {
        let folders: Vec<&str> = value
            .split([':', ';'])
            .filter(|part| !part.is_empty())
            .collect();
        let is_system_folder = |folder: &&str| {
            let folder = Path::new(folder);
            let mut parts = folder.components();
            SYSTEM_LIBRARY_ROOTS
                .iter()
                .any(|root| folder.starts_with(root))
                && parts.all(|part| part != Component::ParentDir)
        };
        if name != LIBRARY_PATH || !folders.iter().all(is_system_folder) {
            return Err(format!(
                "{origin} sets {name}={value}, which would affect programs outside the container: the only \
                 LD_* variable allowed is {LIBRARY_PATH}, with folders in {}; load the library from your \
                 program instead",
                SYSTEM_LIBRARY_ROOTS.join(", ")
            ));
        }
        library_path = Some(folders.join(":"));
    }
    Ok(library_path)
}

#[cfg(test)]
mod tests {
    use super::library_path;

    #[test]
    fn rejects_loader_variables_that_could_affect_host() {
        let check =
            |name, value| library_path("image x", [("PATH", "bin"), (name, value)].into_iter());
        let two = "/usr/local/nvidia/lib:/opt/conda/lib";
        for (value, path) in [
            ("/usr/lib", "/usr/lib"),
            (two, two),
            // `ENV LD_LIBRARY_PATH=/usr/lib:$LD_LIBRARY_PATH`, where there was none.
            ("/usr/lib:", "/usr/lib"),
            ("", ""),
        ] {
            let path = Some(path.to_owned());
            assert_eq!(check("LD_LIBRARY_PATH", value), Ok(path), "{value}");
        }
        assert_eq!(check("HOME", "/"), Ok(None));
        for (name, value) in [
            ("LD_PRELOAD", "/proc/self/cwd/poc.so"),
            ("LD_AUDIT", "/a.so"),
            ("LD_LIBRARY_PATH", "lib"),
            ("LD_LIBRARY_PATH", "/proc/self/cwd"),
            ("LD_LIBRARY_PATH", "/usr/lib:/usr/../tmp"),
            ("LD_LIBRARY_PATH", "/usrx"),
            // The loader parts at either.
            ("LD_LIBRARY_PATH", "/usr/lib;/proc/self/cwd"),
        ] {
            assert!(check(name, value).unwrap_err().contains(name), "{value}");
        }
    }
}
