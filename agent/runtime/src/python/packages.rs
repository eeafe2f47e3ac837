//! The package versions of an environment, which are recorded with a run so that it can be repeated.

use crate::attempt::{Attempt, journal};
use agent_host::beneath;
use cap_std::fs::Dir;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::PathBuf;

/// Bytes read from a package's `METADATA` file. Name and version come first; most of the rest is the README.
const METADATA_HEAD_BYTES: u64 = 4096;

/// The packages installed in an environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledPackages {
    /// Versions by normalised name.
    pub packages: BTreeMap<String, String>,
    /// `name==version` of the packages that came from an index.
    pub pins: Vec<String>,
}

impl InstalledPackages {
    /// Reads `site-packages` folders. The first folder that has a package wins, as it does for imports.
    pub fn read(sites: &[PathBuf]) -> Self {
        let mut installed = Self::default();
        for site in sites.iter().filter_map(|site| beneath::root(site).ok()?) {
            for entry in site.entries().into_iter().flatten().flatten() {
                let entry = entry.file_name().to_string_lossy().into_owned();
                let Some((name, version)) = name_and_version(&site, &entry) else {
                    continue;
                };
                if installed.packages.contains_key(&name) {
                    continue;
                }
                // Do not pin pip itself, or packages from a URL, file or folder, which have a `direct_url.json`.
                if name != "pip" && !site.exists(format!("{entry}/direct_url.json")) {
                    installed.pins.push(format!("{name}=={version}"));
                }
                installed.packages.insert(name, version);
            }
        }
        installed.pins.sort();
        installed
    }

    /// Whether all installed packages satisfy the `name==version` constraints.
    pub fn satisfies(&self, constraints: &[String]) -> bool {
        let mut pins = constraints.iter().filter_map(|pin| pin.split_once("=="));
        pins.all(|(name, version)| {
            let installed = self.packages.get(&normalised(name));
            installed.is_none_or(|installed| installed == version)
        })
    }

    /// Adds the versions to the run's provenance. A failure does not keep the run from starting.
    pub fn record(&self, attempt: &Attempt) {
        let record = serde_json::json!({"k": "provenance", "provenance": self});
        if let Err(error) = journal::record(attempt, "packages", record) {
            tracing::warn!(run = %attempt.key(), %error, "failed to record package versions");
        }
    }
}

fn name_and_version(site: &Dir, entry: &str) -> Option<(String, String)> {
    let path = match entry.rsplit_once('.')?.1 {
        "dist-info" => format!("{entry}/METADATA"),
        "egg-info" if site.is_dir(entry) => format!("{entry}/PKG-INFO"),
        "egg-info" => entry.to_owned(),
        _ => return None,
    };
    let mut head = Vec::new();
    let file = beneath::open(site, &path).ok()?;
    file.take(METADATA_HEAD_BYTES).read_to_end(&mut head).ok()?;
    let head = String::from_utf8_lossy(&head);
    let header = |name: &str| {
        head.lines()
            .find_map(|line| line.strip_prefix(name))
            .map(str::trim)
    };
    Some((normalised(header("Name:")?), header("Version:")?.to_owned()))
}

/// Normalises a package name per PEP 503.
fn normalised(name: &str) -> String {
    let words = name.split(['-', '_', '.']).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("-").to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_packages_from_an_index_are_pinned() {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [
            (
                "a/x.dist-info/METADATA",
                "Name: Acme._Core\r\nVersion: 2+cpu\r\n",
            ),
            ("a/own.dist-info/METADATA", "Name: own\nVersion: 1\n"),
            ("a/own.dist-info/direct_url.json", "{}"),
            ("a/torn.dist-info/RECORD", ""),
            ("b/x.dist-info/METADATA", "Name: acme-core\nVersion: 1\n"),
            ("b/old.egg-info", "Name: old\nVersion: 3\n"),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let installed =
            InstalledPackages::read(&["a", "missing", "b"].map(|site| root.path().join(site)));
        assert_eq!(installed.pins, ["acme-core==2+cpu", "old==3"]);
        assert_eq!(installed.packages["own"], "1");
        assert!(installed.satisfies(&["old==3".to_owned(), "unused==1".to_owned()]));
        assert!(!installed.satisfies(&["Acme_Core==1".to_owned()]));
    }
}
