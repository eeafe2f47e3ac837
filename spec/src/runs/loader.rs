//! Restrictions on a container's `LD_*` variables, enforced both at submission and on the node.

use std::path::{Component, Path};

/// The only `LD_*` variable allowed in a container.
pub const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";
/// Allowed library path prefixes. On the host, these are system-owned folders.
const SYSTEM_LIBRARY_ROOTS: [&str; 5] = ["/lib", "/lib32", "/lib64", "/opt", "/usr"];

/// Validates `LD_*` variables and returns `LD_LIBRARY_PATH` without empty entries, which mean the working directory.
/// The GPU container hooks inherit these variables and run with host privileges (CVE-2025-23266). GPU images set
/// `LD_LIBRARY_PATH`, so it is allowed if it lists only system folders.
///
/// # Errors
///
/// Returns a user-facing message that names `origin` and the forbidden variable.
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
    fn rejects_dynamic_linker_variables_that_could_affect_the_host() {
        let check =
            |name, value| library_path("image x", [("PATH", "bin"), (name, value)].into_iter());
        let two = "/usr/local/nvidia/lib:/opt/conda/lib";
        for (value, path) in [
            ("/usr/lib", "/usr/lib"),
            (two, two),
            // Result of `ENV LD_LIBRARY_PATH=/usr/lib:$LD_LIBRARY_PATH` when the variable was unset.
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
            // The loader splits on both `:` and `;`.
            ("LD_LIBRARY_PATH", "/usr/lib;/proc/self/cwd"),
        ] {
            assert!(check(name, value).unwrap_err().contains(name), "{value}");
        }
    }
}
