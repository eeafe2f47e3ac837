//! Tests how much memory the replicas of a deployed model reserve.

use super::rollout::{deploy, phase, release, request, validate};
use coordinator_admission::releases::DeployRequest;
use coordinator_core::commands;
use coordinator_core::commands::Command;
use coordinator_core::deployments::ReleasePhase;
use coordinator_fixtures::*;

#[test]
fn replicas_reserve_measured_memory_plus_margin() {
    for (framework, measured_mib, expected) in [
        ("sklearn", 128, Some(512)),
        ("sklearn", 1_000, Some(1_500)),
        ("pytorch", 300, Some(1_024)),
        // The default applies if there is no measurement or the measurement exceeds it.
        ("sklearn", 0, None),
        ("sklearn", 1 << 30, None),
    ] {
        let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
        world.accept(deploy(DeployRequest {
            framework: framework.to_owned(),
            awaits_measure: true,
            ..request(1)
        }));
        validate(&mut world, 1, 0);
        assert_eq!(
            phase(&world, 1),
            ReleasePhase::Validating,
            "should wait for the memory measurement"
        );
        let (name, version, _) = world
            .state
            .releases_awaiting_measurement()
            .next()
            .expect("pending release");
        let report = |memory_mib| {
            Command::NoteMemory(commands::NoteMemory {
                model: name.clone(),
                version,
                memory_mib,
            })
        };
        let (first, later) = (report(measured_mib), report(9));
        world.accept(first);
        world.accept(later);
        assert_eq!(phase(&world, 1), ReleasePhase::Starting);
        assert_eq!(world.state.releases_awaiting_measurement().count(), 0);
        let default_mib = release(&world, 1).spec.memory_mib;
        for run in &release(&world, 1).runs {
            assert_eq!(
                world.run(*run).spec.memory_mib,
                expected.or(default_mib),
                "{framework}"
            );
        }
    }
}
