//! The workspace's crates, as `cargo metadata` describes them.

use crate::modules::{Module, ModuleTree};
use crate::repository::{folder_of, run, try_read};
use serde_json::Value;
use std::sync::LazyLock;

pub struct Crate {
    /// Folder relative to the workspace root, such as `coordinator/core`.
    pub folder: String,
    pub dependencies: Vec<Dependency>,
    pub targets: Vec<ModuleTree>,
}

/// A direct dependency of a crate.
pub struct Dependency {
    /// The folder of a workspace member, or the name of a third-party package.
    pub name: String,
    pub is_member: bool,
    pub is_dev: bool,
}

/// All members of the workspace, parsed once.
pub fn crates() -> &'static [Crate] {
    static CRATES: LazyLock<Vec<Crate>> = LazyLock::new(load);
    &CRATES
}

/// Returns the crate in a folder. Panics if there is none, so that moving a crate cannot silently disable a rule.
pub fn crate_in(folder: &str) -> &'static Crate {
    let found = crates().iter().find(|member| member.folder == folder);
    found.unwrap_or_else(|| panic!("{folder} is not a workspace member"))
}

/// The non-test modules whose file has this prefix. Panics if there are none.
pub fn modules_in(prefix: &str) -> Vec<&'static Module> {
    let targets = crates().iter().flat_map(|member| &member.targets);
    let modules = targets.flat_map(ModuleTree::modules);
    let found: Vec<_> = modules
        .filter(|module| module.file.starts_with(prefix))
        .collect();
    assert!(!found.is_empty(), "no module is in {prefix}");
    found
}

fn load() -> Vec<Crate> {
    let metadata = run(
        env!("CARGO"),
        "metadata --frozen --no-deps --format-version=1",
    );
    let metadata: Value =
        serde_json::from_str(&metadata).expect("cargo metadata should print JSON");
    let root = text(&metadata["workspace_root"]);
    let relative = |path: &Value| text(path)[root.len() + 1..].to_owned();
    let dependency = |entry: &Value| Dependency {
        name: entry
            .get("path")
            .map_or_else(|| text(&entry["name"]).to_owned(), relative),
        is_member: entry.get("path").is_some(),
        is_dev: entry["kind"] == "dev",
    };
    let member = |package: &Value| Crate {
        folder: folder_of(&relative(&package["manifest_path"])).to_owned(),
        dependencies: list(&package["dependencies"]).map(dependency).collect(),
        targets: list(&package["targets"])
            .filter(|target| !["test", "bench", "example"].contains(&text(&target["kind"][0])))
            .map(|target| ModuleTree::load(&relative(&target["src_path"]), &try_read))
            .collect(),
    };
    list(&metadata["packages"]).map(member).collect()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("expected a JSON string")
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().expect("expected a JSON array").iter()
}
