//! Tests of endpoint reporting for serving workloads.

use agent_core::{
    Action, Assignment, Core, DesiredState, Exit, Intent, Key, Now, Observation, Signal, StopCause,
    Workload,
};
use platform_spec::RankPhase;
use proptest::prelude::*;

const SECOND: u64 = 1_000_000;
const ENDPOINT: &str = "unix:/run/one";
const KEY: Key = Key {
    run: 1,
    attempt: 1,
    member: 0,
};

fn at(us: u64) -> Now {
    Now {
        boottime_us: us,
        wall_us: us,
    }
}

fn assignment() -> Assignment {
    Assignment {
        key: KEY,
        epoch: 5,
        intent: Intent::Run,
        stop_reason: String::new(),
        grace_ms: 10_000,
        stop_warning_ms: 0,
        workload: Workload {
            command: vec!["serve".into()],
            serves: true,
            ..Workload::default()
        },
        devices: Vec::new(),
        member_count: 1,
        member_nodes: Vec::new(),
        master_address: None,
        gang_addresses: Vec::new(),
        fence: false,
        cpu_milli: 0,
        memory_mib: 0,
        notice: String::new(),
        taken_us: None,
    }
}

fn desired_state(assignment: Assignment) -> DesiredState {
    DesiredState {
        upsert: vec![assignment],
        session_epoch: 1,
        ..DesiredState::default()
    }
}

const STARTED: Observation = Observation::Running {
    started_boottime_us: 0,
    at_us: 0,
};

const EXITED: Observation = Observation::Ended {
    exit: Exit::Exited { code: 0 },
    at: Now {
        boottime_us: 9,
        wall_us: 9,
    },
};

/// Returns a core whose only rank has been reported as running.
fn running(assignment: Assignment) -> Core {
    let mut core = Core::default();
    core.on_welcome(1, 20_000, 0).unwrap();
    core.apply_desired(desired_state(assignment), at(0))
        .unwrap();
    core.observe(KEY, Observation::Prepared, at(0));
    core.observe(KEY, STARTED, at(0));
    assert_eq!(reported_endpoint(&mut core, 0), Some(String::new()));
    core
}

fn reported_endpoint(core: &mut Core, us: u64) -> Option<String> {
    let (sequence, mut reports) = core.next_report(at(us))?;
    core.acknowledge(sequence);
    reports.pop().map(|report| report.endpoint)
}

fn probe(core: &mut Core, endpoint: &str) -> Option<String> {
    core.set_endpoint(KEY, endpoint.to_owned());
    reported_endpoint(core, 1)
}

#[test]
fn endpoint_is_reported_only_when_it_changes() {
    let mut core = running(assignment());
    assert_eq!(probe(&mut core, ""), None);
    assert_eq!(probe(&mut core, ENDPOINT), Some(ENDPOINT.to_owned()));
    assert_eq!(probe(&mut core, ENDPOINT), None);
    assert_eq!(probe(&mut core, ""), Some(String::new()));
    assert_eq!(probe(&mut core, ENDPOINT), Some(ENDPOINT.to_owned()));
    core.observe(KEY, EXITED, at(2));
    assert_eq!(reported_endpoint(&mut core, 3), Some(String::new()));
    // A probe result that arrives after the exit is ignored.
    assert_eq!(probe(&mut core, ENDPOINT), None);
}

#[test]
fn endpoint_closes_permanently_at_first_stop_signal_whatever_the_cause() {
    let requested = |core: &mut Core| {
        let stop = Assignment {
            intent: Intent::Stop,
            ..assignment()
        };
        core.apply_desired(desired_state(stop), at(SECOND)).unwrap()
    };
    let timed_out = |core: &mut Core| core.tick(at(60 * SECOND));
    let fenced = |core: &mut Core| core.tick(at(16 * SECOND));
    let mut limited = assignment();
    limited.workload.time_limit_ms = 60_000;
    let mut held = assignment();
    held.fence = true;
    type Stop<'a> = &'a dyn Fn(&mut Core) -> Vec<Action>;
    let cases: [(Assignment, Stop<'_>); 3] = [
        (assignment(), &requested),
        (limited, &timed_out),
        (held, &fenced),
    ];
    for (assignment, stop) in cases {
        let mut core = running(assignment);
        probe(&mut core, ENDPOINT);
        let actions = stop(&mut core);
        let terminates = |action: &Action| {
            matches!(
                action,
                Action::Signal {
                    signal: Signal::Terminate,
                    ..
                }
            )
        };
        assert!(actions.iter().any(terminates), "{actions:?}");
        // The endpoint is reported closed before the exit, so that the workload can finish its open requests.
        assert_eq!(
            reported_endpoint(&mut core, 61 * SECOND),
            Some(String::new())
        );
        assert_eq!(probe(&mut core, ""), None);
        assert_eq!(probe(&mut core, ENDPOINT), None);
    }
}

#[test]
fn restarted_agent_reports_endpoint_when_it_connects() {
    let mut core = Core::new(1, None);
    core.adopt(assignment(), Some(STARTED), None, at(1));
    core.set_endpoint(KEY, ENDPOINT.to_owned());
    let held = core.hello();
    assert_eq!(
        (held[0].state, held[0].endpoint.as_str()),
        (RankPhase::Running, ENDPOINT)
    );

    // A rank that was stopping is draining, so its endpoint stays closed.
    let mut core = Core::new(1, None);
    core.adopt(assignment(), Some(STARTED), Some(StopCause::Lease), at(1));
    core.set_endpoint(KEY, ENDPOINT.to_owned());
    assert_eq!(core.hello()[0].endpoint, "");
}

#[test]
fn endpoint_is_reported_again_when_rank_gets_newer_assignment() {
    let mut core = running(assignment());
    probe(&mut core, ENDPOINT);
    let again = |epoch| Assignment {
        epoch,
        ..assignment()
    };
    core.apply_desired(desired_state(again(5)), at(2)).unwrap();
    assert_eq!(core.next_report(at(2)), None);
    core.apply_desired(desired_state(again(6)), at(3)).unwrap();
    let (_, reports) = core.next_report(at(3)).unwrap();
    assert_eq!(
        (reports[0].epoch, reports[0].endpoint.as_str()),
        (6, ENDPOINT)
    );
    // A stop with a stale epoch does not close the endpoint.
    let old = Assignment {
        intent: Intent::Stop,
        ..again(5)
    };
    core.apply_desired(desired_state(old), at(4)).unwrap();
    assert_eq!(core.hello()[0].endpoint, ENDPOINT);
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Probe(bool),
    Stop,
    Advance(u64),
    End,
    NewSession,
    Report,
    Acknowledge,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => any::<bool>().prop_map(Step::Probe),
        1 => Just(Step::Stop),
        2 => (0..2 * SECOND).prop_map(Step::Advance),
        1 => Just(Step::End),
        1 => Just(Step::NewSession),
        4 => Just(Step::Report),
        3 => Just(Step::Acknowledge),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn reported_endpoint_converges_and_stays_closed_after_stop(
        steps in proptest::collection::vec(step(), 1..60)
    ) {
        let mut limited = assignment();
        limited.workload.time_limit_ms = 20_000;
        limited.fence = true;
        let mut core = running(limited.clone());
        let mut now = SECOND;
        let mut open = false;
        let mut is_stopped = false;
        let mut reported = String::new();
        let mut in_flight = Vec::new();
        for step in steps {
            let actions = match step {
                Step::Probe(is_ready) => {
                    open = is_ready;
                    core.set_endpoint(KEY, if is_ready { ENDPOINT.to_owned() } else { String::new() });
                    Vec::new()
                }
                Step::Stop => {
                    limited.intent = Intent::Stop;
                    core.apply_desired(desired_state(limited.clone()), at(now)).unwrap()
                }
                Step::Advance(us) => {
                    now += us;
                    core.tick(at(now))
                }
                Step::End => {
                    is_stopped = true;
                    core.observe(KEY, EXITED, at(now))
                }
                Step::NewSession => {
                    in_flight.clear();
                    reported = core.hello()[0].endpoint.clone();
                    Vec::new()
                }
                Step::Report => {
                    if let Some((sequence, reports)) = core.next_report(at(now)) {
                        in_flight.push(sequence);
                        reported = reports[0].endpoint.clone();
                        prop_assert!(!is_stopped || reported.is_empty(), "endpoint is open after a stop");
                    }
                    Vec::new()
                }
                Step::Acknowledge => {
                    in_flight.drain(..).for_each(|sequence| core.acknowledge(sequence));
                    Vec::new()
                }
            };
            is_stopped |= actions.iter().any(|action| matches!(action, Action::Signal { .. }));
        }
        in_flight.into_iter().for_each(|sequence| core.acknowledge(sequence));
        if let Some((_, reports)) = core.next_report(at(now)) {
            reported = reports[0].endpoint.clone();
        }
        let expected = if open && !is_stopped { ENDPOINT } else { "" };
        prop_assert_eq!(reported, expected);
    }
}
