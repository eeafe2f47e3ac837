//! Which crates of the workspace may depend on which.

use platform_architecture::assert_none;
use platform_architecture::graph::Graph;
use platform_architecture::workspace::{Crate, crate_in, crates};

/// Lists each product crate with the crates directly below it. A crate may depend on any crate transitively below it.
const LAYERS: &str = "
    proto:                  spec
    transport:              proto
    datasets:               transport
    gateway:                transport
    loggers:                spec
    provisioner:            proto

    coordinator/admission:  spec
    coordinator/engines:    coordinator/admission
    coordinator/core:       coordinator/admission
    coordinator/scheduler:  coordinator/core
    coordinator/simulation: coordinator/scheduler
    coordinator/replica:    coordinator/core
    coordinator/finance:    coordinator/core
    coordinator/tracking:   spec
    coordinator/reports:    spec
    coordinator/delivery:   transport
    coordinator/sso:        transport
    coordinator/driver:     coordinator/replica coordinator/tracking transport
    coordinator/services:   coordinator/driver coordinator/scheduler coordinator/delivery coordinator/reports coordinator/sso datasets
    coordinator/api:        coordinator/services coordinator/finance coordinator/engines coordinator/simulation portable
    coordinator/mlflow:     coordinator/api
    coordinator/demo:       coordinator/api
    coordinator:            coordinator/mlflow

    agent/core:             spec
    agent/host:             agent/core portable
    agent/telemetry:        agent/host transport
    agent/runtime:          agent/telemetry
    agent/docker:           agent/runtime
    agent/journal:          portable spec
    agent/data:             agent/runtime datasets
    agent/snapshots:        agent/host proto
    agent:                  agent/data agent/docker agent/journal agent/snapshots loggers sdk/embedded

    cli/output:             portable proto
    cli/client:             cli/output transport
    cli/project:            cli/output
    cli/views:              cli/project coordinator/reports
    cli/commands:           cli/client cli/views loggers
    cli/daemon:             cli/client agent coordinator coordinator/demo gateway provisioner
    cli/ssh:                cli/commands
    cli:                    cli/ssh cli/daemon cli/version coordinator/simulation
";

fn top_folder(path: &str) -> &str {
    path.split('/').next().unwrap_or(path)
}

fn product_crates() -> impl Iterator<Item = &'static Crate> {
    let is_product = |member: &&Crate| !["tests", "benches"].contains(&top_folder(&member.folder));
    crates().iter().filter(is_product)
}

#[test]
fn crates_depend_only_on_lower_layers() {
    let mut layers = Graph::default();
    for (upper, lower) in LAYERS
        .lines()
        .filter_map(|line| line.trim().split_once(':'))
    {
        for lower in lower.split_whitespace() {
            layers.add(&crate_in(upper).folder, &crate_in(lower).folder, "LAYERS");
        }
    }
    let mut violations = layers.cycles();
    for member in product_crates() {
        let allowed = layers.reachable(&member.folder);
        for dependency in &member.dependencies {
            if dependency.is_member
                && !dependency.is_dev
                && !allowed.contains(dependency.name.as_str())
            {
                violations.push(format!("{} -> {}", member.folder, dependency.name));
            }
        }
    }
    assert_none("LAYERS does not allow these dependencies", &violations);
}

/// Coordinator and agent are upgraded separately, so neither may depend on the other, even as a dev-dependency.
#[test]
fn only_the_cli_depends_on_both_coordinator_and_agent_crates() {
    let mut violations = Vec::new();
    for member in product_crates().filter(|member| top_folder(&member.folder) != "cli") {
        let names = member
            .dependencies
            .iter()
            .map(|dependency| &dependency.name);
        let sides = Vec::from_iter(names.chain([&member.folder]).map(|name| top_folder(name)));
        if sides.contains(&"coordinator") && sides.contains(&"agent") {
            violations.push(member.folder.clone());
        }
    }
    assert_none("a crate uses both coordinator and agent", &violations);
}
