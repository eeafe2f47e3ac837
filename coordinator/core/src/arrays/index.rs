//! Tracks each array's progress: how many of its runs are in each state, and their cost.

use crate::runs::RunOutcome;
use platform_spec::RunId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The number of an array's runs in each state, and their accumulated cost.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ArrayProgress {
    /// The array's runs that are kept out of the queue by its concurrency limit, its dependencies or a hold.
    pub(super) held: BTreeSet<RunId>,
    /// Number of the array's runs that are queued or active.
    pub(super) released: u32,
    /// Number of the array's runs that succeeded.
    succeeded: u32,
    failed: u32,
    pub(super) cancelled: u32,
    /// How many of the cancelled runs were stopped early.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) stopped_early: u32,
    last_end_us: u64,
    /// Total cost of the array's finished ranks, in millionths of the currency.
    pub(super) cost_micro: u64,
    /// Total GPU time of the array's finished ranks, in milli-GPU microseconds.
    pub(super) gpu_milli_us: u128,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl ArrayProgress {
    /// Returns the array's runs that are kept out of the queue by its concurrency limit, its dependencies or a hold.
    pub fn held(&self) -> &BTreeSet<RunId> {
        &self.held
    }

    /// Returns how many of the array's runs are queued or active.
    pub fn released(&self) -> u32 {
        self.released
    }

    pub fn succeeded(&self) -> u32 {
        self.succeeded
    }

    pub fn failed(&self) -> u32 {
        self.failed
    }

    pub fn cancelled(&self) -> u32 {
        self.cancelled
    }

    pub fn stopped_early(&self) -> u32 {
        self.stopped_early
    }

    pub fn last_end_us(&self) -> u64 {
        self.last_end_us
    }

    pub fn is_finished(&self) -> bool {
        self.held.is_empty() && self.released == 0
    }

    /// Whether any of the array's runs failed or was cancelled, other than by early stopping.
    pub fn has_failures(&self) -> bool {
        self.failed + self.cancelled > self.stopped_early
    }

    /// Total cost of the array's finished ranks, in millionths of the currency.
    pub fn cost_micro(&self) -> u64 {
        self.cost_micro
    }

    /// Total GPU time of the array's finished ranks, in milli-GPU microseconds.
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
