//! Applies agents' status reports about ranks. Reports from an outdated attempt (a stale epoch) change nothing.

use super::commands::RankReport;
use super::{EndKind, Rank, RankEnd};
use crate::nodes::NodeCondition;
use crate::state::{Event, State};
use platform_spec::{NodeName, RankPhase};

/// A node is cordoned after causing this many launch failures in a row, so that it cannot fail every queued run.
const MAX_LAUNCH_FAILURES: u32 = 3;
/// Text in a cordon's reason that marks the cordon as caused by launch failures.
const LAUNCH_FAILURE_MARKER: &str = "launches in a row failed by the node's own fault";

/// Formats the reason for cordoning a node after repeated launch failures.
pub fn launch_failure_reason(failures: u32, detail: &str) -> String {
    format!("{failures} {LAUNCH_FAILURE_MARKER}, the last: {detail}")
}

impl State {
    pub(super) fn apply_reports(&mut self, node: &NodeName, members: &[RankReport]) -> Vec<Event> {
        members
            .iter()
            .flat_map(|report| self.apply_rank_report(node, report))
            .collect()
    }

    fn apply_rank_report(&mut self, node: &NodeName, report: &RankReport) -> Vec<Event> {
        let key = report.key;
        let stale = || {
            vec![Event::StaleReport {
                key,
                node: node.clone(),
            }]
        };
        let awaits_host = self
            .runs
            .get(&key.run)
            .is_some_and(|run| self.awaited_job(run).is_some());
        if !self.is_current(key, report.epoch) || awaits_host {
            return stale();
        }
        let time_us = self.time_us;
        let held_us = report.held_us.filter(|_| report.phase != RankPhase::Ended);
        let start_shifted =
            held_us.is_some_and(|held_us| self.correct_clock_jump(key, node, held_us));
        let Some(attempt) = self
            .runs
            .get_mut(&key.run)
            .and_then(|run| run.attempts.last_mut())
        else {
            return stale();
        };
        let Some(member) = attempt
            .members
            .get_mut(key.member as usize)
            .filter(|member| member.node == *node)
        else {
            return stale();
        };
        if member.phase == RankPhase::Ended {
            return Vec::new();
        }
        let mut changed = start_shifted;
        if report.enforcement.is_some() && report.enforcement != member.enforcement {
            member.enforcement.clone_from(&report.enforcement);
            changed = true;
        }
        // Cap the checkpoint time at the log entry's time, so that a fast node clock cannot mark future work as saved.
        let checkpointed_us = report.checkpointed_us.map(|at_us| at_us.min(time_us));
        if checkpointed_us > attempt.checkpointed_us {
            attempt.checkpointed_us = checkpointed_us;
            changed = true;
        }
        if report.endpoint != member.endpoint && report.phase == RankPhase::Running {
            member.endpoint.clone_from(&report.endpoint);
            if member.endpoint.is_some() {
                member.ready_us.get_or_insert(time_us);
            }
            changed = true;
        }
        if report.phase == RankPhase::Ended {
            let end = report.end.clone().unwrap_or(RankEnd {
                kind: EndKind::Lost,
                message: "the node said it ended, and not how".to_owned(),
            });
            // A rank counts as started even if its start and end arrive in one report.
            let others = (0_u32..)
                .zip(&attempt.members)
                .filter(|(rank, _)| *rank != key.member);
            // Use the node's measured duration: the report may be late, and wall clocks may have jumped.
            let ended_us = report.held_us.map_or(time_us, |held_us| {
                attempt.placed_us.saturating_add(held_us).min(time_us)
            });
            if attempt.started_us.is_none()
                && has_run(&end)
                && others.map(|(_, member)| member).all(has_started)
            {
                // The node never reported the start. Choose a start time that makes the displayed and billed durations
                // equal.
                attempt.started_us = Some(report.held_us.map_or(time_us, |_| attempt.placed_us));
                self.mark_end_time_changed(key.run);
            }
            let mut events = self.count_launch(node, &end);
            events.extend(self.release(key, end, ended_us));
            events.extend(self.restart_in_place(key.run));
            return events;
        }
        // Ignore the phase of an out-of-order report.
        let progressed = report.phase > member.phase
            || (report.phase == member.phase && report.detail != member.detail);
        if !progressed && !changed {
            return Vec::new();
        }
        if progressed {
            member.phase = report.phase;
            member.detail.clone_from(&report.detail);
        }
        if attempt.started_us.is_none() && attempt.members.iter().all(has_started) {
            attempt.started_us = Some(time_us);
            self.mark_end_time_changed(key.run);
        }
        if report.phase == RankPhase::Running
            && let Some(node) = self.nodes.get_mut(node)
        {
            node.launch_failures = 0;
        }
        vec![Event::MemberChanged {
            key,
            node: node.clone(),
        }]
    }

    /// Returns a node's launch failure count if it has reached `MAX_LAUNCH_FAILURES` but the node is not cordoned.
    pub fn failed_launches(&self, name: &NodeName) -> Option<u32> {
        let node = self.nodes.get(name)?;
        let needs_cordon =
            node.launch_failures >= MAX_LAUNCH_FAILURES && node.condition == NodeCondition::Ready;
        needs_cordon.then_some(node.launch_failures)
    }

    /// Whether a node is cordoned for its failed launches, and not by an operator.
    pub fn is_cordoned_for_launches(&self, name: &NodeName) -> bool {
        let node = self.nodes.get(name);
        node.is_some_and(|node| match &node.condition {
            NodeCondition::Cordoned { reason } => reason.contains(LAUNCH_FAILURE_MARKER),
            _ => false,
        })
    }

    /// Counts a node's consecutive launch failures. At `MAX_LAUNCH_FAILURES`, cordons it and sends a notification.
    fn count_launch(&mut self, name: &NodeName, end: &RankEnd) -> Vec<Event> {
        let Some(node) = self.nodes.get_mut(name) else {
            return Vec::new();
        };
        match end.kind {
            EndKind::LaunchFailed { node_fault: true } => {
                node.launch_failures += 1;
                if node.launch_failures >= MAX_LAUNCH_FAILURES && node.is_ready() {
                    let reason = launch_failure_reason(node.launch_failures, &end.message);
                    let detail = format!("{} {LAUNCH_FAILURE_MARKER}", node.launch_failures);
                    node.condition = NodeCondition::Cordoned { reason };
                    self.reindex_node(name);
                    self.notify_of_node(name, "is cordoned", &detail);
                    return vec![Event::NodeChanged { node: name.clone() }];
                }
            }
            EndKind::Exited { .. } => node.launch_failures = 0,
            _ => {}
        }
        Vec::new()
    }
}

/// Whether this exit status implies that the process had started.
fn has_run(end: &RankEnd) -> bool {
    matches!(
        end.kind,
        EndKind::Exited { .. }
            | EndKind::Signaled { .. }
            | EndKind::TimeLimit
            | EndKind::OutOfMemory
    )
}

fn has_started(member: &Rank) -> bool {
    member.phase == RankPhase::Running || member.end.as_ref().is_some_and(has_run)
}
