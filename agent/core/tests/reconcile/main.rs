//! Scenario tests of the node state machine.

mod eviction;
mod properties;
mod time_limits;

use agent_core::{
    Action, Assignment, Core, DesiredState, End, Exit, Intent, Key, Lease, Now, Observation,
    RankReport, Signal, StopCause, Warning, WarningSignal, Workload,
};
use platform_spec::RankPhase;

const SECOND: u64 = 1_000_000;

fn key(run: u64) -> Key {
    Key {
        run,
        attempt: 1,
        member: 0,
    }
}

fn at(us: u64) -> Now {
    Now {
        boottime_us: us,
        wall_us: us,
    }
}

fn assignment(run: u64) -> Assignment {
    Assignment {
        key: key(run),
        epoch: 5,
        intent: Intent::Run,
        stop_reason: String::new(),
        grace_ms: 10_000,
        stop_warning_ms: 0,
        workload: Workload {
            command: vec!["true".into()],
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

fn desired_state(upsert: Vec<Assignment>) -> DesiredState {
    DesiredState {
        upsert,
        session_epoch: 1,
        ..DesiredState::default()
    }
}

fn started(us: u64) -> Observation {
    Observation::Running {
        started_boottime_us: us,
        at_us: us,
    }
}

fn exited(code: i32) -> Observation {
    Observation::Ended {
        exit: Exit::Exited { code },
        at: at(9),
    }
}

fn signals(actions: &[Action]) -> Vec<Signal> {
    actions
        .iter()
        .filter_map(|action| match action {
            Action::Signal { signal, .. } => Some(*signal),
            _ => None,
        })
        .collect()
}

/// Returns a core with one rank that started at `us`.
fn running(assignment: Assignment, us: u64) -> Core {
    let mut core = Core::default();
    core.on_welcome(1, 20_000, us).unwrap();
    let key = assignment.key;
    assert_eq!(
        core.apply_desired(desired_state(vec![assignment]), at(us))
            .unwrap(),
        vec![Action::Prepare(key)]
    );
    assert_eq!(
        core.observe(key, Observation::Prepared, at(us)),
        vec![Action::Start(key)]
    );
    assert_eq!(core.observe(key, started(us), at(us)), vec![]);
    core
}

fn report(core: &mut Core, us: u64) -> Option<RankReport> {
    core.next_report(at(us))
        .and_then(|(_, reports)| reports.into_iter().find(|report| report.key == key(1)))
}

#[test]
fn warns_once_before_time_limit_unless_stopping() {
    let warned = |actions: &[Action]| {
        actions
            .iter()
            .filter(|action| matches!(action, Action::Warn { .. }))
            .count()
    };
    let mut requested = assignment(1);
    requested.workload.time_limit_ms = 60_000;
    requested.workload.warning = Some(Warning {
        before_ms: 20_000,
        signal: WarningSignal::User2,
    });
    let mut core = running(requested.clone(), SECOND);
    assert_eq!(core.next_wake_us(), Some(41 * SECOND));
    assert_eq!(core.tick(at(41 * SECOND - 1)), vec![]);
    assert_eq!(
        core.tick(at(41 * SECOND)),
        vec![Action::Warn {
            key: key(1),
            signal: WarningSignal::User2
        }]
    );
    assert_eq!(warned(&core.tick(at(50 * SECOND))), 0);
    assert_eq!(
        signals(&core.tick(at(61 * SECOND))),
        vec![Signal::Terminate]
    );

    // A stop before the warning is due suppresses the warning.
    let mut core = running(requested.clone(), SECOND);
    let mut stop = requested.clone();
    stop.intent = Intent::Stop;
    core.apply_desired(desired_state(vec![stop]), at(30 * SECOND))
        .unwrap();
    assert_eq!(warned(&core.tick(at(41 * SECOND))), 0);

    // No warning was requested, or there is no time limit.
    let mut silent = requested.clone();
    silent.workload.warning = None;
    let mut unlimited = requested;
    unlimited.workload.time_limit_ms = 0;
    for assignment in [silent, unlimited] {
        let mut core = running(assignment, SECOND);
        assert_eq!(warned(&core.tick(at(59 * SECOND))), 0);
    }
}

#[test]
fn ended_rank_is_kept_until_coordinator_has_recorded_its_end() {
    let mut core = running(assignment(1), 10);
    assert_eq!(report(&mut core, 11).unwrap().state, RankPhase::Running);
    assert_eq!(
        core.observe(key(1), exited(3), at(20)),
        vec![Action::Ended(key(1))]
    );
    let ended = report(&mut core, 21).unwrap();
    assert_eq!(ended.end, Some(End::Exited { code: 3 }));
    let retire = DesiredState {
        retire: vec![key(1)],
        session_epoch: 1,
        ..DesiredState::default()
    };
    assert_eq!(
        core.apply_desired(retire, at(30)).unwrap(),
        vec![Action::Retire(key(1))]
    );
    assert_eq!(core.keys().count(), 0);
}

#[test]
fn duplicate_assignment_never_restarts_rank() {
    let mut core = running(assignment(1), 10);
    assert_eq!(
        core.apply_desired(desired_state(vec![assignment(1)]), at(11))
            .unwrap(),
        vec![]
    );
    core.observe(key(1), exited(0), at(12));
    assert_eq!(
        core.apply_desired(desired_state(vec![assignment(1)]), at(13))
            .unwrap(),
        vec![]
    );
    let retire = DesiredState {
        retire: vec![key(1)],
        session_epoch: 1,
        ..DesiredState::default()
    };
    core.apply_desired(retire, at(14)).unwrap();
    assert_eq!(
        core.apply_desired(desired_state(vec![assignment(1)]), at(15))
            .unwrap(),
        vec![]
    );
}

#[test]
fn rank_end_is_resent_until_acknowledged_and_after_reconnecting() {
    let mut core = running(assignment(1), 10);
    core.observe(key(1), exited(0), at(12));
    let (first, _) = core.next_report(at(13)).unwrap();
    assert_eq!(core.next_report(at(14)), None);
    let (again, reports) = core.next_report(at(13 + 4 * SECOND)).unwrap();
    assert_eq!(first, again);
    assert_eq!(reports[0].state, RankPhase::Ended);
    let held = core.hello();
    assert_eq!(held[0].state, RankPhase::Ended);
    let (sequence, _) = core.next_report(at(14 + 4 * SECOND)).unwrap();
    core.acknowledge(sequence);
    assert_eq!(core.next_report(at(100 * SECOND)), None);
}

#[test]
fn checkpoint_reports_are_rate_limited() {
    let mut core = running(assignment(1), 10);
    let (sequence, _) = core.next_report(at(11)).unwrap();
    core.acknowledge(sequence);
    let batch = |core: &mut Core, saved_us: u64| {
        core.record_checkpoint(key(1), saved_us, at(saved_us + 1));
        let batch = core.next_report(at(saved_us + 2));
        batch.map(|(sequence, reports)| {
            core.acknowledge(sequence);
            reports[0].checkpointed_us
        })
    };
    assert_eq!(batch(&mut core, 20), Some(Some(20)));
    assert_eq!(batch(&mut core, 10 * SECOND), None);
    assert_eq!(batch(&mut core, 31 * SECOND), Some(Some(31 * SECOND)));
    assert_eq!(batch(&mut core, 40 * SECOND), None);
    // An older checkpoint that arrives late is ignored.
    assert_eq!(batch(&mut core, 30 * SECOND), None);
    assert_eq!(core.hello()[0].checkpointed_us, Some(40 * SECOND));
    core.observe(key(1), exited(0), at(41 * SECOND));
    let ended = report(&mut core, 42 * SECOND).unwrap();
    assert_eq!(ended.checkpointed_us, Some(40 * SECOND));
    // A timestamp from the future is clamped.
    let mut core = running(assignment(1), 10);
    core.record_checkpoint(key(1), 90 * SECOND, at(50));
    assert_eq!(core.hello()[0].checkpointed_us, Some(50));
    core.record_checkpoint(key(7), 1, at(50));
}

fn before_stop(stopping: &Assignment) -> Assignment {
    Assignment {
        intent: Intent::Run,
        stop_warning_ms: 0,
        ..stopping.clone()
    }
}

/// Returns a preempted assignment with 60 s to save a checkpoint and a 10 s grace period.
fn preempted() -> Assignment {
    let mut requested = assignment(1);
    requested.workload.warning = Some(Warning {
        before_ms: 60_000,
        signal: WarningSignal::User2,
    });
    requested.intent = Intent::Stop;
    requested.stop_warning_ms = 60_000;
    requested
}

#[test]
fn preemption_sends_warning_then_sigterm_then_sigkill() {
    let mut core = running(before_stop(&preempted()), 0);
    let actions = core
        .apply_desired(desired_state(vec![preempted()]), at(SECOND))
        .unwrap();
    assert_eq!(signals(&actions), [Signal::Warn(WarningSignal::User2)]);
    // Repeat the assignment, as the coordinator does after a reconnect. No second signal may be sent.
    let actions = core.apply_desired(desired_state(vec![preempted()]), at(30 * SECOND));
    assert_eq!(signals(&actions.unwrap()), []);
    for (seconds, sent) in [
        (60, vec![]),
        (61, vec![Signal::Terminate]),
        (70, vec![]),
        (71, vec![Signal::Kill]),
    ] {
        assert_eq!(
            signals(&core.tick(at(seconds * SECOND))),
            sent,
            "{seconds} s"
        );
    }
}

#[test]
fn preempted_rank_gets_sigterm_as_soon_as_it_checkpoints_or_is_cancelled() {
    let stopping = || {
        let mut core = running(before_stop(&preempted()), 0);
        core.apply_desired(desired_state(vec![preempted()]), at(10 * SECOND))
            .unwrap();
        core
    };
    let mut saved = stopping();
    saved.record_checkpoint(key(1), 9 * SECOND, at(11 * SECOND));
    assert_eq!(
        signals(&saved.tick(at(11 * SECOND))),
        [],
        "checkpoint predates warning"
    );
    saved.record_checkpoint(key(1), 12 * SECOND, at(12 * SECOND));
    assert_eq!(saved.next_wake_us(), Some(12 * SECOND));
    let actions = saved.tick(at(12 * SECOND));
    assert_eq!(signals(&actions), [Signal::Terminate]);
    let [Action::Signal { cause, .. }] = actions.as_slice() else {
        panic!("{actions:?}");
    };
    // A restarted agent does not wait for a checkpoint a second time.
    let mut next = Core::new(1, None);
    let requested = before_stop(&preempted());
    let (observation, cause) = (Some(started(0)), Some(cause.clone()));
    let actions = next.adopt(requested, observation, cause, at(14 * SECOND));
    assert_eq!(signals(&actions), [Signal::Terminate]);
    assert_eq!(signals(&saved.tick(at(22 * SECOND))), [Signal::Kill]);

    let mut cancelled = stopping();
    let mut cancellation = preempted();
    cancellation.stop_warning_ms = 0;
    let actions = cancelled.apply_desired(desired_state(vec![cancellation]), at(13 * SECOND));
    assert_eq!(signals(&actions.unwrap()), [Signal::Terminate]);
}

#[test]
fn stop_continues_after_agent_restart_with_same_checkpoint_deadline() {
    let mut core = running(before_stop(&preempted()), 0);
    let actions = core
        .apply_desired(desired_state(vec![preempted()]), at(SECOND))
        .unwrap();
    let [Action::Signal { cause, .. }] = actions.as_slice() else {
        panic!("{actions:?}");
    };
    let adopted = |observation, seconds: u64| {
        let mut next = Core::new(1, None);
        let now = at(seconds * SECOND);
        let requested = before_stop(&preempted());
        let actions = next.adopt(requested, Some(observation), Some(cause.clone()), now);
        (next, signals(&actions))
    };
    let (mut saved, _) = adopted(exited(0), 2);
    let ended = report(&mut saved, 3 * SECOND).unwrap();
    assert_eq!(
        ended.end,
        Some(End::Stopped),
        "a clean exit is still a stop"
    );
    let (mut saving, sent) = adopted(started(0), 40);
    assert_eq!(sent, [Signal::Warn(WarningSignal::User2)]);
    saving
        .apply_desired(desired_state(vec![preempted()]), at(41 * SECOND))
        .unwrap();
    assert_eq!(signals(&saving.tick(at(61 * SECOND))), [Signal::Terminate]);
    let (_, sent) = adopted(started(0), 62);
    assert_eq!(sent, [Signal::Terminate]);
}

#[test]
fn time_limit_shortens_wait_for_checkpoint() {
    let mut limited = preempted();
    limited.workload.time_limit_ms = 30_000;
    let mut core = running(before_stop(&limited), 0);
    core.apply_desired(desired_state(vec![limited]), at(20 * SECOND))
        .unwrap();
    assert_eq!(signals(&core.tick(at(30 * SECOND))), [Signal::Terminate]);
    assert_eq!(signals(&core.tick(at(40 * SECOND))), [Signal::Kill]);
}

#[test]
fn batch_reports_only_latest_state_of_rank() {
    let mut core = running(assignment(1), 10);
    core.observe(key(1), exited(0), at(12));
    let (_, reports) = core.next_report(at(13)).unwrap();
    assert_eq!(reports.len(), 1);
    assert_eq!(reports[0].state, RankPhase::Ended);
}

#[test]
fn coordinator_message_is_logged_once_and_before_rank_is_stopped() {
    let with_notice = |notice: &str, intent| Assignment {
        notice: notice.to_owned(),
        intent,
        ..assignment(1)
    };
    let mut core = running(assignment(1), 10);
    let note = || vec![Action::WriteNotice(key(1))];
    for (notice, expected) in [
        ("it idles", note()),
        ("it idles", vec![]),
        ("", vec![]),
        ("it idles", note()),
    ] {
        let desired_state = desired_state(vec![with_notice(notice, Intent::Run)]);
        assert_eq!(
            core.apply_desired(desired_state, at(SECOND)).unwrap(),
            expected
        );
    }
    let stop = desired_state(vec![with_notice("it is stopped", Intent::Stop)]);
    let actions = core.apply_desired(stop, at(SECOND)).unwrap();
    assert_eq!(actions[0], Action::WriteNotice(key(1)));
    assert_eq!(signals(&actions), vec![Signal::Terminate]);
    // An ended rank gets no notice, because its log is already uploaded.
    core.observe(key(1), exited(0), at(2 * SECOND));
    let late = desired_state(vec![with_notice("too late", Intent::Stop)]);
    assert_eq!(core.apply_desired(late, at(2 * SECOND)).unwrap(), vec![]);
}

#[test]
fn stop_sends_sigterm_then_sigkill_after_grace_period() {
    let mut core = running(assignment(1), 10);
    let stop = Assignment {
        intent: Intent::Stop,
        stop_reason: "cancelled by ada".into(),
        grace_ms: 2000,
        ..assignment(1)
    };
    let actions = core
        .apply_desired(desired_state(vec![stop.clone()]), at(SECOND))
        .unwrap();
    assert_eq!(signals(&actions), vec![Signal::Terminate]);
    // A repeated stop sends no second signal.
    let actions = core
        .apply_desired(desired_state(vec![stop]), at(SECOND + 1))
        .unwrap();
    assert_eq!(signals(&actions), vec![]);
    assert_eq!(core.next_wake_us(), Some(3 * SECOND));
    assert_eq!(signals(&core.tick(at(3 * SECOND))), vec![Signal::Kill]);
    core.observe(
        key(1),
        Observation::Ended {
            exit: Exit::Signaled { signal: 9 },
            at: at(4),
        },
        at(4 * SECOND),
    );
    let ended = report(&mut core, 4 * SECOND).unwrap();
    assert_eq!(ended.end, Some(End::Stopped));
    assert_eq!(ended.message, "cancelled by ada");
}

#[test]
fn checks_for_hang_two_minutes_after_sigkill() {
    let mut core = running(assignment(1), 10);
    let stop = Assignment {
        intent: Intent::Stop,
        stop_reason: "its GPU is lost".into(),
        grace_ms: 0,
        ..assignment(1)
    };
    let actions = core
        .apply_desired(desired_state(vec![stop]), at(SECOND))
        .unwrap();
    assert_eq!(signals(&actions), [Signal::Kill]);
    let mut examined_at = Vec::new();
    for seconds in 2..=130 {
        let actions = core.tick(at(seconds * SECOND));
        if actions.contains(&Action::CheckHung(key(1))) {
            assert_eq!(
                signals(&actions),
                [Signal::Kill],
                "SIGKILL is still retried"
            );
            examined_at.push(seconds);
        }
    }
    assert_eq!(examined_at, [121, 126]);
    let given_up = Observation::Ended {
        exit: Exit::Lost {
            message: "it hangs".into(),
        },
        at: at(4),
    };
    core.observe(key(1), given_up, at(131 * SECOND));
    assert_eq!(core.next_wake_us(), None);
    let ended = report(&mut core, 131 * SECOND).unwrap();
    assert_eq!(ended.end, Some(End::Stopped));
    assert_eq!(ended.message, "its GPU is lost");
}

#[test]
fn stop_cancels_preparation_but_waits_for_pending_start() {
    let stop = Assignment {
        intent: Intent::Stop,
        ..assignment(1)
    };
    let mut core = Core::default();
    core.apply_desired(desired_state(vec![assignment(1)]), at(1))
        .unwrap();
    assert_eq!(
        core.apply_desired(desired_state(vec![stop.clone()]), at(2))
            .unwrap(),
        vec![Action::CancelPreparation(key(1)), Action::Ended(key(1))]
    );
    // A late `Prepared` does not start the rank.
    assert_eq!(core.observe(key(1), Observation::Prepared, at(3)), vec![]);

    let mut core = Core::default();
    core.apply_desired(desired_state(vec![assignment(1)]), at(1))
        .unwrap();
    core.observe(key(1), Observation::Prepared, at(2));
    assert_eq!(
        core.apply_desired(desired_state(vec![stop]), at(3))
            .unwrap(),
        vec![]
    );
    assert_eq!(
        signals(&core.observe(key(1), started(4), at(4))),
        vec![Signal::Terminate]
    );
}

#[test]
fn time_limit_counts_from_original_start_after_agent_restart() {
    let mut limited = assignment(1);
    limited.workload.time_limit_ms = 5_000;
    let mut core = Core::new(1, None);
    core.adopt(limited, Some(started(SECOND)), None, at(3 * SECOND));
    assert_eq!(core.next_wake_us(), Some(6 * SECOND));
    let actions = core.tick(at(6 * SECOND));
    assert_eq!(signals(&actions), vec![Signal::Terminate]);
    assert_eq!(signals(&core.tick(at(16 * SECOND))), vec![Signal::Kill]);
    core.observe(key(1), exited(0), at(17 * SECOND));
    assert_eq!(
        report(&mut core, 18 * SECOND).unwrap().end,
        Some(End::TimeLimit)
    );
}

#[test]
fn only_ranks_that_require_a_lease_stop_before_it_expires() {
    let mut core = running(
        Assignment {
            fence: true,
            ..assignment(1)
        },
        0,
    );
    core.apply_desired(desired_state(vec![assignment(2)]), at(1))
        .unwrap();
    core.observe(key(2), Observation::Prepared, at(1));
    core.observe(key(2), started(1), at(1));
    // The 20 s lease was requested at 0 and has a 5 s margin.
    assert_eq!(core.tick(at(14 * SECOND)), vec![]);
    let actions = core.tick(at(15 * SECOND));
    assert!(matches!(
        actions.as_slice(),
        [Action::Signal { key: one, signal: Signal::Terminate, cause: StopCause::Lease }] if *one == key(1)
    ));
    // The 10 s grace period would outlast the lease, so it is shortened.
    let due = core.next_wake_us().unwrap();
    assert!(due < 20 * SECOND);
    assert_eq!(signals(&core.tick(at(due))), vec![Signal::Kill]);
    core.observe(key(1), exited(0), at(19 * SECOND));
    assert_eq!(
        report(&mut core, 19 * SECOND).unwrap().end,
        Some(End::Fenced)
    );
}

#[test]
fn renewal_counts_from_request_and_never_shortens_lease() {
    let mut core = running(
        Assignment {
            fence: true,
            ..assignment(1)
        },
        0,
    );
    core.renew_lease(10 * SECOND);
    core.renew_lease(5 * SECOND);
    assert_eq!(core.tick(at(24 * SECOND)), vec![]);
    assert_eq!(
        signals(&core.tick(at(25 * SECOND))),
        vec![Signal::Terminate]
    );
}

#[test]
fn reconnecting_to_coordinator_can_shorten_lease() {
    let fenced = Assignment {
        fence: true,
        ..assignment(1)
    };
    let mut core = running(fenced, 0);
    core.on_welcome(2, 4_000, SECOND).unwrap();
    assert_eq!(signals(&core.tick(at(4 * SECOND))), vec![Signal::Terminate]);
}

#[test]
fn rank_is_killed_at_once_if_lease_expired_while_agent_was_down() {
    let mut core = Core::new(1, Some(Lease::from((20 * SECOND, 30 * SECOND))));
    let fenced = Assignment {
        fence: true,
        ..assignment(1)
    };
    core.adopt(fenced, Some(started(SECOND)), None, at(40 * SECOND));
    // The deadline has passed, so SIGTERM is skipped.
    assert_eq!(signals(&core.tick(at(40 * SECOND))), vec![Signal::Kill]);
}

#[test]
fn stopping_rank_is_killed_before_lease_expires_despite_agent_restart() {
    // The lease expires at 30 s: SIGTERM is due at 25 s and SIGKILL at 27.5 s.
    let lease = Lease::from((20 * SECOND, 30 * SECOND));
    let stopping = Assignment {
        fence: true,
        intent: Intent::Stop,
        ..assignment(1)
    };
    let cause = || StopCause::Desired {
        reason: "cancelled".to_owned(),
        save_until_us: 0,
    };
    for (restart_s, killed_at) in [(24, 27_500_000), (26, 27_500_000), (40, 40 * SECOND)] {
        let mut core = Core::new(1, Some(lease));
        let now = at(restart_s * SECOND);
        let mut actions = core.adopt(stopping.clone(), Some(started(SECOND)), Some(cause()), now);
        let mut tick_us = now.boottime_us;
        while !signals(&actions).contains(&Signal::Kill) {
            tick_us = tick_us.max(core.next_wake_us().unwrap());
            assert!(tick_us <= killed_at, "started again at {restart_s} s");
            actions = core.tick(at(tick_us));
        }
        core.observe(key(1), exited(0), at(killed_at));
        let ended = report(&mut core, killed_at + SECOND).unwrap();
        assert_eq!(ended.end, Some(End::Stopped), "stop cause is preserved");
    }
}

#[test]
fn rank_prepared_after_lease_expiry_never_starts() {
    let fenced = Assignment {
        fence: true,
        ..assignment(1)
    };
    let mut core = Core::default();
    core.on_welcome(1, 20_000, 0).unwrap();
    core.apply_desired(desired_state(vec![fenced]), at(1))
        .unwrap();
    // The agent was stalled, and this is its first event afterwards.
    let actions = core.observe(key(1), Observation::Prepared, at(60 * SECOND));
    assert!(!actions.contains(&Action::Start(key(1))), "{actions:?}");
    let ended = report(&mut core, 60 * SECOND).unwrap();
    assert_eq!(ended.end, Some(End::Fenced));
}

#[test]
fn watchdog_kill_is_reported_as_lost_lease_unless_rank_was_already_stopping() {
    let fenced = || Observation::Ended {
        exit: Exit::Fenced,
        at: at(4),
    };
    let mut core = running(assignment(1), 0);
    core.observe(key(1), fenced(), at(5));
    assert_eq!(report(&mut core, 6).unwrap().end, Some(End::Fenced));

    let mut core = running(assignment(1), 0);
    let stop = Assignment {
        intent: Intent::Stop,
        ..assignment(1)
    };
    core.apply_desired(desired_state(vec![stop]), at(1))
        .unwrap();
    core.observe(key(1), fenced(), at(5));
    assert_eq!(report(&mut core, 6).unwrap().end, Some(End::Stopped));
}

#[test]
fn launch_failure_reports_whether_node_is_at_fault() {
    for node_fault in [true, false] {
        let mut core = Core::default();
        core.apply_desired(desired_state(vec![assignment(1)]), at(1))
            .unwrap();
        let failed = Observation::LaunchFailed {
            message: "disk full".into(),
            node_fault,
        };
        core.observe(key(1), failed, at(2));
        let ended = report(&mut core, 3).unwrap();
        assert_eq!(ended.end, Some(End::LaunchFailed { node_fault }));
        assert_eq!(ended.message, "disk full");
    }
}

#[test]
fn ignores_outdated_assignments_and_rejects_messages_from_older_sessions() {
    let mut core = running(assignment(1), 10);
    let old = Assignment {
        epoch: 4,
        intent: Intent::Stop,
        ..assignment(1)
    };
    assert_eq!(
        core.apply_desired(desired_state(vec![old]), at(11))
            .unwrap(),
        vec![]
    );
    core.on_welcome(7, 20_000, 12).unwrap();
    assert!(
        core.apply_desired(desired_state(vec![assignment(2)]), at(13))
            .is_err()
    );
    assert!(core.on_welcome(6, 20_000, 14).is_err());
    assert_eq!(core.keys().count(), 1);
}

#[test]
fn rank_missing_from_full_assignment_list_is_stopped_and_removed() {
    let mut core = running(assignment(1), 10);
    let full = DesiredState {
        full: true,
        session_epoch: 1,
        ..DesiredState::default()
    };
    let actions = core.apply_desired(full, at(11)).unwrap();
    assert_eq!(signals(&actions), vec![Signal::Terminate]);
    assert_eq!(
        core.observe(key(1), exited(0), at(12)),
        vec![Action::Ended(key(1)), Action::Retire(key(1))]
    );
}

#[test]
fn unstarted_rank_found_after_agent_restart_waits_to_be_assigned_again() {
    let mut core = Core::new(1, None);
    assert_eq!(core.adopt(assignment(1), None, None, at(1)), vec![]);
    assert_eq!(core.hello()[0].state, RankPhase::Assigned);
    assert_eq!(
        core.apply_desired(desired_state(vec![assignment(1)]), at(2))
            .unwrap(),
        vec![Action::Prepare(key(1))]
    );
}

#[test]
fn charged_time_stops_at_rank_exit_not_at_report() {
    let mut core = running(assignment(1), 0);
    core.observe(key(1), exited(0), at(9_000));
    assert_eq!(report(&mut core, 9_000).unwrap().held_us, Some(9));
    // After a restart, the time still counts from when the first agent received the assignment.
    for (taken_us, held_us) in [(Some(2), Some(7)), (None, None)] {
        let mut core = Core::default();
        let recorded = Assignment {
            taken_us,
            ..assignment(1)
        };
        core.adopt(recorded, Some(exited(0)), None, at(9_000));
        assert_eq!(core.hello()[0].held_us, held_us);
    }
    // A rank that had not started is not charged for the agent's downtime.
    let mut core = Core::default();
    let recorded = Assignment {
        taken_us: Some(2),
        ..assignment(1)
    };
    core.adopt(recorded, None, None, at(900));
    core.apply_desired(desired_state(vec![assignment(1)]), at(1_000))
        .unwrap();
    core.observe(key(1), Observation::Prepared, at(1_001));
    core.observe(key(1), started(1_002), at(1_002));
    let ended = Observation::Ended {
        exit: Exit::Exited { code: 0 },
        at: at(1_005),
    };
    core.observe(key(1), ended, at(1_005));
    assert_eq!(core.hello()[0].held_us, Some(5));
}

#[test]
fn stop_begun_before_agent_restart_is_reported_as_stop() {
    let mut core = Core::new(1, None);
    let cause = StopCause::Desired {
        reason: "cancelled".into(),
        save_until_us: 0,
    };
    let died = Observation::Ended {
        exit: Exit::Signaled { signal: 15 },
        at: at(3),
    };
    core.adopt(assignment(1), Some(died), Some(cause), at(4));
    assert_eq!(core.hello()[0].end, Some(End::Stopped));
}
