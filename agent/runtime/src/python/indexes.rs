//! Packages that the platform's policy binds to an index of packages. An environment keeps its pip to that.
//!
//! uv cannot be kept to it: it binds whole names alone, and only those that a project requires itself.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

const HOOK: &str = include_str!("platform_indexes.py");
/// Has Python read the module when it starts.
const STARTUP_IMPORT: &str = "import platform_indexes\n";

/// Names of packages, and `prefix*`, to where alone they come from.
pub type Indexes = BTreeMap<String, String>;

/// What belongs among the packages of an environment, by name; nothing where nothing is bound.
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

/// Has the pip of an environment keep to them.
pub fn bind(packages: &Path, indexes: &Indexes) -> io::Result<()> {
    let mut files = files(indexes).into_iter();
    files.try_for_each(|(name, content)| fs::write(packages.join(name), content))
}
