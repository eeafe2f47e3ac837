//! Property tests of the node state machine over random event sequences.

use super::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone)]
enum Step {
    Assign {
        run: u64,
        epoch: u64,
        stop: bool,
        fence: bool,
    },
    Retire(u64),
    Full(Vec<u64>),
    Observe(u64, u8),
    Advance(u64),
    Renew,
    NewSession,
    TakeReport,
    Acknowledge,
}

fn step() -> impl Strategy<Value = Step> {
    let run = 1..4_u64;
    prop_oneof![
        4 => (run.clone(), 1..4_u64, any::<bool>(), any::<bool>())
            .prop_map(|(run, epoch, stop, fence)| Step::Assign { run, epoch, stop, fence }),
        1 => run.clone().prop_map(Step::Retire),
        1 => proptest::collection::vec(1..4_u64, 0..3).prop_map(Step::Full),
        6 => (run, 0..5_u8).prop_map(|(run, what)| Step::Observe(run, what)),
        2 => (0..8 * SECOND).prop_map(Step::Advance),
        1 => Just(Step::Renew),
        1 => Just(Step::NewSession),
        2 => Just(Step::TakeReport),
        1 => Just(Step::Acknowledge),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn lifecycle_invariants_hold_for_any_event_sequence(
        steps in proptest::collection::vec(step(), 1..80)
    ) {
        let mut core = Core::default();
        let mut now = SECOND;
        core.on_welcome(1, 20_000, now).unwrap();
        // Reference model: started and live ranks, and the ends reported to the coordinator.
        let mut starts: BTreeMap<Key, u32> = BTreeMap::new();
        let mut alive: BTreeSet<Key> = BTreeSet::new();
        let mut ended: BTreeMap<Key, End> = BTreeMap::new();
        let mut in_flight: BTreeMap<u64, Vec<RankReport>> = BTreeMap::new();
        for step in steps {
            let mut end_emitted = BTreeSet::new();
            let actions = match step {
                Step::Assign { run, epoch, stop, fence } => {
                    let wanted = Assignment {
                        epoch,
                        fence,
                        intent: if stop { Intent::Stop } else { Intent::Run },
                        ..assignment(run)
                    };
                    let before = core.assignment(key(run)).map(|held| held.epoch);
                    let actions = core.apply_desired(desired_state(vec![wanted]), at(now)).unwrap();
                    if before.is_some_and(|before| epoch < before) {
                        prop_assert!(actions.is_empty(), "a stale epoch caused actions");
                        prop_assert_eq!(core.assignment(key(run)).map(|held| held.epoch), before);
                    }
                    actions
                }
                Step::Retire(run) => core
                    .apply_desired(DesiredState { retire: vec![key(run)], session_epoch: 1, ..DesiredState::default() }, at(now))
                    .unwrap(),
                Step::Full(runs) => {
                    let upsert = runs.into_iter().map(|run| Assignment { epoch: 3, ..assignment(run) }).collect();
                    core.apply_desired(DesiredState { full: true, upsert, session_epoch: 1, ..DesiredState::default() }, at(now)).unwrap()
                }
                Step::Observe(run, what) => {
                    let key = key(run);
                    let observation = match what {
                        0 => Observation::Prepared,
                        1 => Observation::Progress { detail: "x".into() },
                        // Only a started rank can run, fail to launch or exit.
                        2 if alive.contains(&key) => started(now),
                        3 if alive.remove(&key) => exited(0),
                        4 if alive.remove(&key) => Observation::LaunchFailed { message: String::new(), node_fault: true },
                        _ => continue,
                    };
                    core.observe(key, observation, at(now))
                }
                Step::Advance(us) => {
                    now += us;
                    core.tick(at(now))
                }
                Step::Renew => {
                    core.renew_lease(now);
                    Vec::new()
                }
                Step::NewSession => {
                    in_flight.clear();
                    for report in core.hello() {
                        if let Some(end) = &report.end {
                            ended.insert(report.key, end.clone());
                        }
                    }
                    Vec::new()
                }
                Step::TakeReport => {
                    if let Some((sequence, reports)) = core.next_report(at(now)) {
                        for report in &reports {
                            let before = ended.get(&report.key);
                            prop_assert!(before.is_none() || before == report.end.as_ref(), "a reported end changed");
                            if let Some(end) = &report.end {
                                ended.insert(report.key, end.clone());
                            }
                        }
                        in_flight.insert(sequence, reports);
                    }
                    Vec::new()
                }
                Step::Acknowledge => {
                    if let Some((sequence, _)) = in_flight.pop_first() {
                        core.acknowledge(sequence);
                    }
                    Vec::new()
                }
            };
            for action in actions {
                match action {
                    Action::Start(key) => {
                        *starts.entry(key).or_default() += 1;
                        // A key never has two live processes.
                        prop_assert!(alive.insert(key), "started while still alive");
                    }
                    Action::Retire(key) => {
                        prop_assert!(!alive.contains(&key), "retired while still alive");
                    }
                    Action::Ended(key) => {
                        prop_assert!(end_emitted.insert(key));
                        prop_assert!(!alive.contains(&key), "reported as ended while still alive");
                    }
                    _ => {}
                }
            }
            prop_assert!(starts.values().all(|count| *count <= 1), "a rank started twice");
        }
        // End all ranks and open a new session, on which every end must be reported.
        for key in std::mem::take(&mut alive) {
            core.observe(key, started(now), at(now));
            core.observe(key, exited(0), at(now));
        }
        let held: Vec<Key> = core.hello().iter().filter(|report| report.end.is_some()).map(|report| report.key).collect();
        let mut reported = BTreeSet::new();
        while let Some((sequence, reports)) = core.next_report(at(now)) {
            reported.extend(reports.iter().map(|report| report.key));
            core.acknowledge(sequence);
        }
        prop_assert!(held.iter().all(|key| reported.contains(key)), "an end was never reported");
    }
}
