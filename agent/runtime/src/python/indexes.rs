//! Makes pip install packages only from the index that the policy binds them to.
//!
//! uv cannot enforce this: it only binds exact names, and only direct dependencies.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

const HOOK: &str = include_str!("platform_indexes.py");
/// Makes Python import the hook that restricts pip's indexes at start-up.
const STARTUP_IMPORT: &str = "import platform_indexes\n";

/// Maps a package name or `prefix*` to its only allowed index.
pub type Indexes = BTreeMap<String, String>;

/// Returns the name and content of each hook file for `site-packages`; empty if `indexes` is empty.
pub fn files(indexes: &Indexes) -> Vec<(&'static str, String)> {
    if indexes.is_empty() {
        return Vec::new();
    }
    vec![
        ("platform_indexes.py", HOOK.to_owned()),
        (
            "platform_indexes.json",
            serde_json::json!(indexes).to_string(),
        ),
        ("platform_indexes.pth", STARTUP_IMPORT.to_owned()),
    ]
}

/// Installs into `site-packages` the hook that makes pip fetch each listed package only from its allowed index.
pub fn bind(packages: &Path, indexes: &Indexes) -> io::Result<()> {
    let mut files = files(indexes).into_iter();
    files.try_for_each(|(name, content)| fs::write(packages.join(name), content))
}
