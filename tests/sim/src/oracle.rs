//! Checks invariants against a reference state built from the committed log, the live processes on the nodes, and the
//! responses that users received.
//!
//! Cheap checks run after every command. Full-state checks (the digest and [`State::violations`]) run every
//! [`FULL_CHECK_INTERVAL`] log entries and at the end, which suffices because such violations persist.

use crate::guardrails::Guardrails;
use crate::ledger::Ledger;
use crate::recovery::{Recovery, unexplained_shortage};
use agent_core::{GrantedDevice, Key};
use coordinator_core::commands::{Command, Entry as Agreed};
use coordinator_core::state::{Event, State};
use coordinator_replica::{AppliedEntry, decode_entry};
use coordinator_scheduler::explain::explain;
use platform_spec::{RankPhase, RunId, TenantName};
use raft::eraftpb::{Entry, EntryType};
use std::collections::BTreeMap;
use std::fmt;

/// Log entries between full-state checks. A coordinator is checked when a batch ends at a multiple of this number.
const FULL_CHECK_INTERVAL: u64 = 16;

/// An invariant that did not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Simulated time of the violation, in microseconds.
    pub at_us: u64,
    /// Invariant ID, such as `I1`.
    pub invariant: &'static str,
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.at_us as f64 / 1e6;
        write!(
            formatter,
            "{} at {seconds:.3} s: {}",
            self.invariant, self.message
        )
    }
}

/// Invariant checker for one simulation.
#[derive(Default)]
pub struct Oracle {
    /// The first violation.
    pub violation: Option<Violation>,
    /// The expected state, built from every log entry that any coordinator has applied.
    pub reference: State,
    /// Events produced by each command, by log index.
    pub history: BTreeMap<u64, Vec<Event>>,
    /// Last log index applied to `reference`.
    applied_index: u64,
    /// Hashes of the `reference` state, taken every `FULL_CHECK_INTERVAL` log entries, by log index.
    digests: BTreeMap<u64, [u8; 32]>,
    pub guardrails: Guardrails,
    pub recovery: Recovery,
    pub guarantee: platform_checker::GuaranteeWatch,
    /// Usage per tenant up to `counted_us`, in milli-GPU microseconds.
    held: BTreeMap<TenantName, u128>,
    holding_milli: BTreeMap<TenantName, u64>,
    counted_us: u64,
    /// Node index and granted devices of each live process.
    live: BTreeMap<Key, (usize, Vec<GrantedDevice>)>,
    run_by_call: BTreeMap<String, RunId>,
    /// Runs acknowledged to users, by idempotency key.
    acknowledged: BTreeMap<String, RunId>,
    keys: BTreeMap<RunId, String>,
}

impl Oracle {
    /// Creates an oracle at the cluster's bootstrap log index.
    pub fn new(first_index: u64) -> Self {
        Self {
            applied_index: first_index,
            ..Self::default()
        }
    }

    /// Records a violation unless one is already recorded.
    pub fn record_violation(
        &mut self,
        at_us: u64,
        invariant: &'static str,
        message: impl Into<String>,
    ) {
        self.violation.get_or_insert_with(|| Violation {
            at_us,
            invariant,
            message: message.into(),
        });
    }

    /// Applies the log to the reference state up to `index`, checking each new entry.
    pub fn advance_to<'a>(
        &mut self,
        at_us: u64,
        index: u64,
        entry: impl Fn(u64) -> Option<&'a Entry>,
    ) {
        while self.applied_index < index {
            let next = self.applied_index + 1;
            let Some(committed) = entry(next) else {
                return self.record_violation(
                    at_us,
                    "I5",
                    format!("entry {next} was applied but not persisted"),
                );
            };
            self.applied_index = next;
            if committed.get_entry_type() != EntryType::EntryNormal || committed.data.is_empty() {
                continue;
            }
            let committed = match decode_entry(&committed.data) {
                Ok(committed) => committed,
                Err(error) => return self.record_violation(at_us, "I11", error.to_string()),
            };
            let events = self.reference.apply(next, &committed);
            if let Some((invariant, message)) =
                self.guardrails.check(&self.reference, &committed, &events)
            {
                self.record_violation(at_us, invariant, message);
            }
            if let Some(message) = unexplained_shortage(&self.reference, &self.guardrails) {
                self.record_violation(at_us, "I15", message);
            }
            self.check_idempotency(at_us, &committed, &events);
            self.history.insert(next, events);
            self.check_freed(at_us, &committed.command);
            self.accrue_usage();
            if next.is_multiple_of(FULL_CHECK_INTERVAL) {
                self.check_full_state(at_us);
            }
        }
    }

    fn check_full_state(&mut self, at_us: u64) {
        let digest = self.reference.digest();
        self.digests.insert(self.reference.index(), digest);
        for violation in self.reference.violations() {
            self.record_violation(at_us, violation.invariant, violation.detail);
        }
    }

    /// Checks invariant I11: at each log index, all coordinators produce the same events and have the same state.
    pub fn compare(&mut self, at_us: u64, member: u64, state: &State, applied: &[AppliedEntry]) {
        let index = state.index();
        let differs = applied.iter().find(|applied| {
            let events = self.history.get(&applied.index);
            events.is_some_and(|events| *events != applied.events)
        });
        if let Some(applied) = differs {
            let message = format!(
                "member {member} produced {:?} at log index {}, expected {:?}",
                applied.events, applied.index, self.history[&applied.index]
            );
            self.record_violation(at_us, "I11", message);
        }
        let committed = self.digests.get(&index);
        if committed.is_some_and(|digest| *digest != state.digest()) {
            let message = format!("state of member {member} diverged at log index {index}");
            self.record_violation(at_us, "I11", message);
        }
    }

    /// Adds each tenant's GPU time since the previous command to its total, then records the GPUs that it now holds.
    fn accrue_usage(&mut self) {
        let now_us = self.reference.time_us();
        let elapsed_us = now_us - self.counted_us;
        for (tenant, milli) in &self.holding_milli {
            *self.held.entry(tenant.clone()).or_default() +=
                u128::from(*milli) * u128::from(elapsed_us);
        }
        self.counted_us = now_us;
        self.holding_milli.clear();
        for run in self.reference.active_runs() {
            *self.holding_milli.entry(run.tenant.clone()).or_default() += run.held_milli();
        }
    }

    /// Checks I5: a retried submission creates only one run. Idempotency keys start with the call number.
    fn check_idempotency(&mut self, at_us: u64, committed: &Agreed, events: &[Event]) {
        let key = committed.idempotency_key.as_deref().unwrap_or_default();
        let call: Vec<&str> = key.split('-').take(2).collect();
        for event in events {
            // Any command can also make a deployment queue replicas.
            if let Event::RunQueued { run, .. } = event
                && self.reference.runs()[run].spec.serving.is_none()
                && let Command::Submit(_) = committed.command
            {
                let before = self.run_by_call.insert(call.join("-"), *run);
                if let Some(before) = before.filter(|before| before != run) {
                    let message =
                        format!("{key} created {run}, but the same call already created {before}");
                    self.record_violation(at_us, "I5", message);
                }
            }
        }
    }

    /// Checks that a live process's resources are never freed (invariant I2). If an agent's report freed them, the
    /// violation counts as I4: the coordinator must have accepted a report about a different attempt.
    fn check_freed(&mut self, at_us: u64, command: &Command) {
        let freed = self.live.keys().find(|key| self.is_free(**key)).copied();
        let Some(key) = freed else { return };
        let invariant = match command {
            Command::Report(_) => "I4",
            _ => "I2",
        };
        let message = format!(
            "{} freed the resources of {key}, which is still running",
            command.action()
        );
        self.record_violation(at_us, invariant, message);
    }

    fn is_free(&self, key: Key) -> bool {
        self.reference
            .runs()
            .get(&RunId(key.run))
            .and_then(|run| run.attempt(key.attempt)?.members.get(key.member as usize))
            .is_some_and(|member| member.phase == RankPhase::Ended)
    }

    /// Records a process start and checks invariants I1, I2 and I3 of ARCHITECTURE.md.
    pub fn process_started(
        &mut self,
        at_us: u64,
        key: Key,
        node: usize,
        devices: Vec<GrantedDevice>,
    ) {
        let mut others = self.live.keys().filter(|other| other.run == key.run);
        if let Some(other) = others.find(|other| **other == key || other.attempt != key.attempt) {
            let message = format!("{key} started while {other} is still running");
            self.record_violation(at_us, "I3", message);
        }
        if self.is_free(key) {
            self.record_violation(
                at_us,
                "I2",
                format!("{key} started after its resources were freed"),
            );
        }
        self.live.insert(key, (node, devices.clone()));
        for device in devices {
            let here = self.live.values().filter(|(other, _)| *other == node);
            let shares_milli: u32 = here
                .flat_map(|(_, devices)| devices)
                .filter(|other| other.index == device.index)
                .map(|other| other.share_milli)
                .sum();
            if shares_milli > 1000 {
                let message = format!(
                    "{shares_milli} milli-GPUs in use on GPU {} of node {node} after {key} started",
                    device.index
                );
                self.record_violation(at_us, "I1", message);
            }
        }
    }

    pub fn process_exited(&mut self, key: Key) {
        self.live.remove(&key);
    }

    /// Records an acknowledged submission and checks invariant I5: idempotency keys and runs map one to one.
    pub fn record_acknowledgement(&mut self, at_us: u64, submit: &str, run: RunId) {
        let before = self.acknowledged.insert(submit.to_owned(), run);
        if let Some(before) = before.filter(|before| *before != run) {
            let message = format!("{submit} was acknowledged as both {before} and {run}");
            self.record_violation(at_us, "I5", message);
        }
        let before = self.keys.insert(run, submit.to_owned());
        if let Some(before) = before.filter(|before| before != submit) {
            let message = format!("{run} was acknowledged for both {before} and {submit}");
            self.record_violation(at_us, "I5", message);
        }
    }

    /// Returns the runs whose submission has been confirmed to a user so far.
    pub fn acknowledged_runs(&self) -> impl Iterator<Item = RunId> + '_ {
        self.acknowledged.values().copied()
    }

    /// Explains why a run has not ended, for a violation message.
    pub fn explain_unfinished(&self, run: RunId) -> String {
        let Some(alive) = self.reference.runs().get(&run) else {
            return format!("{run} not found");
        };
        let waiting = explain(&self.reference, alive);
        let attempt = alive.last_attempt();
        format!(
            "{run} has not ended: {}; {:?}; its last attempt: {attempt:?}",
            waiting.summary, waiting.reasons
        )
    }

    /// Checks that all coordinators have the same state and that no run or charge was lost, duplicated or miscounted.
    pub fn check_final_state(
        &mut self,
        at_us: u64,
        ledger: &Ledger,
        members: impl Iterator<Item = impl std::ops::Deref<Target = State>>,
    ) {
        self.check_full_state(at_us);
        for (member, state) in (1..).zip(members) {
            self.compare(at_us, member, &state, &[]);
        }
        let lost = self
            .acknowledged_runs()
            .find(|run| !self.reference.runs().contains_key(run));
        if let Some(run) = lost {
            let message = format!("acknowledged run {run} is missing");
            self.record_violation(at_us, "I5", message);
        }
        if let Some((invariant, message)) = &ledger.violation {
            self.record_violation(at_us, invariant, message.clone());
        }
        let mut charged = ledger.charged.clone();
        charged.retain(|_, amount| *amount > 0);
        let mut held = self.held.clone();
        // Subtract the time between a rank's exit and its report to the coordinator, which is not charged.
        for run in self.reference.runs().values() {
            for member in run.attempts.iter().flat_map(|attempt| &attempt.members) {
                if let (Some(known_us), Some(released_us)) = (member.known_us, member.released_us) {
                    let shares = member
                        .devices
                        .iter()
                        .map(|grant| u128::from(grant.share_milli));
                    let unbilled = shares.sum::<u128>() * u128::from(known_us - released_us);
                    let amount = held.entry(run.tenant.clone()).or_default();
                    *amount = amount.saturating_sub(unbilled);
                }
            }
        }
        held.retain(|_, amount| *amount > 0);
        if charged != held {
            self.record_violation(at_us, "I7", format!("charged {charged:?}, held {held:?}"));
        }
    }
}
