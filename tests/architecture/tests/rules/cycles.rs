//! Checks that the imports within each crate form no cycle, ignoring test code.

use platform_architecture::assert_none;
use platform_architecture::graph::Graph;
use platform_architecture::modules::{ModuleTree, Reference};
use platform_architecture::workspace::crates;

#[test]
fn files_have_no_import_cycles() {
    let mut graph = Graph::default();
    let targets = crates().iter().flat_map(|member| &member.targets);
    for Reference { from, to, item } in targets.flat_map(ModuleTree::references) {
        graph.add(&from.file, &to.file, item);
    }
    assert!(
        !graph.reachable("tests/sim/src/lib.rs").is_empty(),
        "no imports were found"
    );
    assert_none(
        "files import each other; move what they share into a file that imports none of them",
        &graph.cycles(),
    );
}

#[test]
fn top_level_modules_have_no_import_cycles() {
    let mut violations = Vec::new();
    // `coordinator/core` is exempt: each of its feature folders both defines a part of `State` and uses `State`.
    let members = crates()
        .iter()
        .filter(|member| member.folder != "coordinator/core");
    for target in members.flat_map(|member| &member.targets) {
        let mut graph = Graph::default();
        for Reference { from, to, item } in target.references() {
            if let (Some(from), Some(to)) = (from.path.first(), to.path.first()) {
                graph.add(from, to, item);
            }
        }
        let root = &target.modules()[0].file;
        violations.extend(
            graph
                .cycles()
                .iter()
                .map(|cycle| format!("{root}: {cycle}")),
        );
    }
    assert_none("top-level modules import each other", &violations);
}
