//! Model version numbering.

use coordinator_core::commands;
use coordinator_core::commands::Command;
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::ModelName;

#[test]
fn version_numbers_are_never_reused() {
    let mut world = World::new();
    let command = |tenant: &str, last_known| {
        Command::NumberModel(commands::NumberModel {
            model: ModelName::new("churn").expect("valid name"),
            tenant: tenant_name(tenant),
            run: "run-1".to_owned(),
            last_known,
        })
    };
    // In the third case the database is empty; in the fourth it has versions that predate the state's counter.
    for (last_known, expected) in [(0, 1), (1, 2), (0, 3), (9, 10), (0, 11)] {
        let events = world.accept(command("nlp", last_known));
        let is_expected =
            matches!(events[0], Event::ModelNumbered { version, .. } if version == expected);
        assert!(is_expected, "{events:?}");
    }
    let rejection = world.reject(command("vision", 0));
    assert!(rejection.message.contains("belongs to tenant nlp"));
    assert!(
        rejection
            .hint
            .is_some_and(|hint| hint.contains("churn-vision"))
    );
}
