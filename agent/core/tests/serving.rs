//! Where a workload that serves is to be asked, from its first good answer to its end.

use agent_core::{
    Action, Assignment, Core, Desired, Exit, Intent, Key, Now, Observation, Signal, StopCause,
    Workload,
};
use platform_spec::MemberPhase;
use proptest::prelude::*;

const SECOND: u64 = 1_000_000;
const PLACE: &str = "unix:/run/one";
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

fn wish(assignment: Assignment) -> Desired {
    Desired {
        upsert: vec![assignment],
        session_epoch: 1,
        ..Desired::default()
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

/// A core whose only member runs, and has been reported as running.
fn running(assignment: Assignment) -> Core {
    let mut core = Core::default();
    core.welcomed(1, 20_000, 0).unwrap();
    core.desired(wish(assignment), at(0)).unwrap();
    core.observe(KEY, Observation::Prepared, at(0));
    core.observe(KEY, STARTED, at(0));
    assert_eq!(told(&mut core, 0), Some(String::new()));
    core
}

/// The endpoint that is reported now, if anything is.
fn told(core: &mut Core, us: u64) -> Option<String> {
    let (sequence, mut members) = core.next_report(at(us))?;
    core.acknowledged(sequence);
    members.pop().map(|report| report.endpoint)
}

fn answers(core: &mut Core, endpoint: &str) -> Option<String> {
    core.answers_at(KEY, endpoint.to_owned());
    told(core, 1)
}

#[test]
fn an_endpoint_is_reported_when_it_opens_and_when_it_closes_and_not_in_between() {
    let mut core = running(assignment());
    assert_eq!(answers(&mut core, ""), None);
    assert_eq!(answers(&mut core, PLACE), Some(PLACE.to_owned()));
    assert_eq!(answers(&mut core, PLACE), None);
    assert_eq!(answers(&mut core, ""), Some(String::new()));
    assert_eq!(answers(&mut core, PLACE), Some(PLACE.to_owned()));
    core.observe(KEY, EXITED, at(2));
    assert_eq!(told(&mut core, 3), Some(String::new()));
    // The last answer may come after the end.
    assert_eq!(answers(&mut core, PLACE), None);
}

#[test]
fn whatever_stops_it_closes_the_endpoint_with_the_first_signal_and_for_good() {
    let asked = |core: &mut Core| {
        let stop = Assignment {
            intent: Intent::Stop,
            ..assignment()
        };
        core.desired(wish(stop), at(SECOND)).unwrap()
    };
    let outlasted = |core: &mut Core| core.tick(at(60 * SECOND));
    let fenced = |core: &mut Core| core.tick(at(16 * SECOND));
    let mut limited = assignment();
    limited.workload.time_limit_ms = 60_000;
    let mut held = assignment();
    held.fence = true;
    type Stop<'a> = &'a dyn Fn(&mut Core) -> Vec<Action>;
    let stories: [(Assignment, Stop<'_>); 3] = [
        (assignment(), &asked),
        (limited, &outlasted),
        (held, &fenced),
    ];
    for (assignment, stop) in stories {
        let mut core = running(assignment);
        answers(&mut core, PLACE);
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
        // At once, and not when it has ended: it drains until then.
        assert_eq!(told(&mut core, 61 * SECOND), Some(String::new()));
        assert_eq!(answers(&mut core, ""), None);
        assert_eq!(answers(&mut core, PLACE), None);
    }
}

#[test]
fn an_agent_that_takes_over_tells_of_it_in_its_first_word() {
    let mut core = Core::new(1, None);
    core.adopt(assignment(), Some(STARTED), None, at(1));
    core.answers_at(KEY, PLACE.to_owned());
    let held = core.hello();
    assert_eq!(
        (held[0].state, held[0].endpoint.as_str()),
        (MemberPhase::Running, PLACE)
    );

    // One that was being stopped drains: it is open to nobody.
    let mut core = Core::new(1, None);
    core.adopt(assignment(), Some(STARTED), Some(StopCause::Lease), at(1));
    core.answers_at(KEY, PLACE.to_owned());
    assert_eq!(core.hello()[0].endpoint, "");
}

#[test]
fn what_was_told_under_an_older_epoch_is_told_again_under_the_new_one() {
    let mut core = running(assignment());
    answers(&mut core, PLACE);
    let again = |epoch| Assignment {
        epoch,
        ..assignment()
    };
    core.desired(wish(again(5)), at(2)).unwrap();
    assert_eq!(core.next_report(at(2)), None);
    core.desired(wish(again(6)), at(3)).unwrap();
    let (_, members) = core.next_report(at(3)).unwrap();
    assert_eq!((members[0].epoch, members[0].endpoint.as_str()), (6, PLACE));
    // A word of the past closes nothing.
    let old = Assignment {
        intent: Intent::Stop,
        ..again(5)
    };
    core.desired(wish(old), at(4)).unwrap();
    assert_eq!(core.hello()[0].endpoint, PLACE);
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Answers(bool),
    Stop,
    Pass(u64),
    End,
    NewSession,
    Report,
    Acknowledge,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => any::<bool>().prop_map(Step::Answers),
        1 => Just(Step::Stop),
        2 => (0..2 * SECOND).prop_map(Step::Pass),
        1 => Just(Step::End),
        1 => Just(Step::NewSession),
        4 => Just(Step::Report),
        3 => Just(Step::Acknowledge),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_last_word_heard_is_the_truth_and_nobody_is_sent_to_what_was_signalled(
        steps in proptest::collection::vec(step(), 1..60)
    ) {
        let mut limited = assignment();
        limited.workload.time_limit_ms = 20_000;
        limited.fence = true;
        let mut core = running(limited.clone());
        let mut now = SECOND;
        let mut open = false;
        let mut is_stopped = false;
        let mut heard = String::new();
        let mut flying = Vec::new();
        for step in steps {
            let actions = match step {
                Step::Answers(well) => {
                    open = well;
                    core.answers_at(KEY, if well { PLACE.to_owned() } else { String::new() });
                    Vec::new()
                }
                Step::Stop => {
                    limited.intent = Intent::Stop;
                    core.desired(wish(limited.clone()), at(now)).unwrap()
                }
                Step::Pass(us) => {
                    now += us;
                    core.tick(at(now))
                }
                Step::End => {
                    is_stopped = true;
                    core.observe(KEY, EXITED, at(now))
                }
                Step::NewSession => {
                    flying.clear();
                    heard = core.hello()[0].endpoint.clone();
                    Vec::new()
                }
                Step::Report => {
                    if let Some((sequence, members)) = core.next_report(at(now)) {
                        flying.push(sequence);
                        heard = members[0].endpoint.clone();
                        prop_assert!(!is_stopped || heard.is_empty(), "open after its stop");
                    }
                    Vec::new()
                }
                Step::Acknowledge => {
                    flying.drain(..).for_each(|sequence| core.acknowledged(sequence));
                    Vec::new()
                }
            };
            is_stopped |= actions.iter().any(|action| matches!(action, Action::Signal { .. }));
        }
        flying.into_iter().for_each(|sequence| core.acknowledged(sequence));
        if let Some((_, members)) = core.next_report(at(now)) {
            heard = members[0].endpoint.clone();
        }
        let truth = if open && !is_stopped { PLACE } else { "" };
        prop_assert_eq!(heard, truth);
    }
}
