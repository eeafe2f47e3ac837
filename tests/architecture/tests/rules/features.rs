//! `tests/features` must enable every Cargo feature in use, or testing a single crate recompiles its dependencies.

use platform_architecture::assert_none;
use platform_architecture::repository::run;
use std::collections::BTreeSet;

/// Returns the third-party crates, with their enabled features, that `cargo tree` lists for `selection`.
fn resolved(selection: &str) -> BTreeSet<String> {
    // Pass `--target`, or `cargo tree` merges a crate's host and target builds and shows the dependencies of one.
    let arguments =
        format!("tree --frozen --target=host-tuple --prefix=none --format={{p}}:{{f}} {selection}");
    let tree = run(env!("CARGO"), &arguments);
    let third_party = tree.lines().filter(|line| !line.contains(" (/"));
    third_party
        .map(|line| line.replace("(*)", "").trim().to_owned())
        .filter(|line| !line.is_empty())
        .collect()
}

#[test]
fn features_crate_enables_every_cargo_feature_in_use() {
    let anchor = resolved("--package=workspace-features");
    let workspace = resolved("--workspace");
    assert!(workspace.iter().any(|line| line.starts_with("tokio ")));
    let missing: Vec<String> = workspace.difference(&anchor).cloned().collect();
    assert_none(
        "add what enables these to tests/features/Cargo.toml",
        &missing,
    );
}
