//! Changes to the time limit of a running rank.

use super::*;

fn limited(seconds: u64) -> Assignment {
    let mut assignment = assignment(1);
    assignment.workload.time_limit_ms = seconds * 1000;
    assignment.workload.warning = Some(Warning {
        before_ms: 10_000,
        signal: WarningSignal::User2,
    });
    assignment
}

fn change(core: &mut Core, seconds: u64, now_s: u64) -> Vec<Action> {
    core.apply_desired(desired_state(vec![limited(seconds)]), at(now_s * SECOND))
        .unwrap()
}

#[test]
fn longer_limit_moves_the_stop_and_repeats_the_warning() {
    let mut core = running(limited(60), 0);
    assert!(matches!(
        core.tick(at(50 * SECOND))[..],
        [Action::Warn { .. }]
    ));

    assert_eq!(
        change(&mut core, 90, 55),
        [Action::RecordTimeLimit {
            key: key(1),
            warns_again: true
        }]
    );
    assert_eq!(core.tick(at(79 * SECOND)), []);
    assert!(matches!(
        core.tick(at(80 * SECOND))[..],
        [Action::Warn { .. }]
    ));
    assert_eq!(signals(&core.tick(at(90 * SECOND))), [Signal::Terminate]);
}

#[test]
fn limit_that_has_passed_stops_the_rank_for_good() {
    let mut core = running(limited(60), 0);
    change(&mut core, 20, 30);
    assert_eq!(signals(&core.tick(at(30 * SECOND))), [Signal::Terminate]);

    assert_eq!(change(&mut core, 90, 31), []);
    assert_eq!(signals(&core.tick(at(40 * SECOND))), [Signal::Kill]);
}
