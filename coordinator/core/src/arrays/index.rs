//! The progress of each array.

use crate::runs::RunOutcome;
use platform_spec::RunId;
use std::collections::BTreeSet;

/// How far an array is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ArrayProgress {
    /// Elements that wait for others of it, or for what the array follows; first to last.
    pub(super) held: BTreeSet<RunId>,
    /// Elements that are queued or alive.
    pub(super) released: u32,
    /// Elements that have ended, by how.
    succeeded: u32,
    failed: u32,
    pub(super) cancelled: u32,
    /// When the last of them ended.
    last_end_us: u64,
    /// What its released members have cost, in millionths of the currency.
    pub(super) cost_micro: u64,
    /// What they have held, in thousandths of devices times microseconds.
    pub(super) gpu_milli_us: u128,
}

impl ArrayProgress {
    /// Elements that are held.
    pub fn held(&self) -> &BTreeSet<RunId> {
        &self.held
    }

    /// Elements that are queued or alive.
    pub fn released(&self) -> u32 {
        self.released
    }

    /// Elements that have succeeded.
    pub fn succeeded(&self) -> u32 {
        self.succeeded
    }

    /// Elements that have failed.
    pub fn failed(&self) -> u32 {
        self.failed
    }

    /// Elements that were cancelled.
    pub fn cancelled(&self) -> u32 {
        self.cancelled
    }

    /// When the last of those that have ended did.
    pub fn last_end_us(&self) -> u64 {
        self.last_end_us
    }

    /// Whether every element has ended.
    pub fn is_finished(&self) -> bool {
        self.held.is_empty() && self.released == 0
    }

    /// Whether it can never be a success any more.
    pub fn has_failures(&self) -> bool {
        self.failed + self.cancelled > 0
    }

    /// Cost of what has been given back, in millionths of the currency.
    pub fn cost_micro(&self) -> u64 {
        self.cost_micro
    }

    /// What has been given back, in thousandths of devices times microseconds.
    pub fn gpu_milli_us(&self) -> u128 {
        self.gpu_milli_us
    }

    pub(super) fn count_end(&mut self, outcome: &RunOutcome, count: u32, at_us: u64) {
        self.last_end_us = self.last_end_us.max(at_us);
        match outcome {
            RunOutcome::Succeeded => self.succeeded += count,
            RunOutcome::Failed => self.failed += count,
            RunOutcome::Cancelled => self.cancelled += count,
        }
    }
}
