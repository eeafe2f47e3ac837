//! Which runs leave their devices idle, from readings of the devices.
//!
//! Pure: readings come in with the leader's time, and what is to be said in the log comes out. What was
//! not read is never idle: a reading that a device does not support, an agent that is away, a leader that
//! has just begun and a clock that stands still all begin the stretch anew or do not lengthen it.
//!
//! A device is idle while its compute is used less than the policy says on average over a window; it is
//! in use again at twice that, so that a reading around the line writes nothing into the log. Memory that
//! is at least half full counts as use whatever the compute does: a model that is held ready is not called
//! idle. Drivers tell of a device and not of a run, so one that is shared is idle when all its holders
//! leave it so.

use coordinator_core::commands::{DeviceUse, IdleInterval};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{DeviceId, IdlePolicy, RunId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A device unread for so long is not known to idle. Agents read theirs every ten seconds; a few may go
/// astray.
pub const READING_TTL_US: u64 = 45_000_000;

/// The longest window of the average: long enough to see a step of training between its pauses.
const MAX_WINDOW_US: u64 = 5 * 60 * 1_000_000;

/// Readings of all devices that a stretch begins with at the least.
const MIN_SAMPLES: usize = 3;

/// Uses in one command at most, so that one log entry stays small.
const MAX_UPDATES: usize = 1_024;

/// What a node said of one device, and when the leader heard it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Reading {
    /// By the leader's clock.
    pub at_us: u64,
    /// Of its compute; absent: the device does not tell.
    pub used_percent: Option<f64>,
    /// Of its memory; absent: the device does not tell.
    pub memory_used_mib: Option<u64>,
}

/// What is kept between looks: the newest reading of each device, and the stretch of each live run.
#[derive(Debug, Default)]
pub struct IdleMonitor {
    readings: BTreeMap<DeviceId, Reading>,
    windows: BTreeMap<RunId, SampleWindow>,
}

/// Looks at one attempt without a gap, within the window.
#[derive(Debug, Default)]
struct SampleWindow {
    attempt: u32,
    samples: VecDeque<Sample>,
    idle: Option<IdleInterval>,
}

/// All devices of an attempt, as read since the look before.
#[derive(Debug)]
struct Sample {
    at_us: u64,
    used_percent: Vec<f64>,
}

/// What the newest readings of all devices of an attempt say together.
enum Observation {
    /// Some device has not been read, or not since the look before, or does not tell.
    Unknown,
    /// Memory is in use.
    InUse,
    /// The compute of each device.
    Compute(Vec<f64>),
}

impl IdleMonitor {
    /// Takes what was heard of a device.
    pub fn record(&mut self, device: DeviceId, reading: Reading) {
        self.readings.insert(device, reading);
    }

    /// Looks at every live run and says what the state does not know yet, or is to act on.
    pub fn poll(&mut self, state: &State, now_us: u64) -> Vec<DeviceUse> {
        self.readings
            .retain(|_, reading| now_us.saturating_sub(reading.at_us) <= READING_TTL_US);
        let policy = &state.policy().idle;
        let mut live = BTreeSet::new();
        let mut updates = Vec::new();
        // A replica waits for requests: that its devices idle is no reason to stop it.
        for run in state.active_runs().filter(|run| run.spec.serving.is_none()) {
            let Some(attempt) = run
                .last_attempt()
                .filter(|attempt| attempt.stopping.is_none() && attempt.started_us.is_some())
            else {
                continue;
            };
            let window = self.windows.entry(run.id).or_default();
            if window.attempt != attempt.number || policy.warn_after_ms.is_none() {
                *window = SampleWindow {
                    attempt: attempt.number,
                    ..SampleWindow::default()
                };
            }
            live.insert(run.id);
            if policy.warn_after_ms.is_some() {
                window.sample(run, &self.readings, policy, now_us);
            }
            if updates.len() < MAX_UPDATES
                && let Some(idle) = window.pending_update(state, run)
            {
                updates.push(DeviceUse {
                    run: run.id,
                    attempt: attempt.number,
                    idle,
                });
            }
        }
        self.windows.retain(|id, _| live.contains(id));
        updates
    }
}

impl SampleWindow {
    fn sample(
        &mut self,
        run: &Run,
        readings: &BTreeMap<DeviceId, Reading>,
        policy: &IdlePolicy,
        now_us: u64,
    ) {
        let last_us = self.samples.back().map(|sample| sample.at_us);
        if last_us.is_some_and(|at_us| at_us > now_us || now_us - at_us > READING_TTL_US) {
            self.reset();
        }
        // What was read before the attempt had started tells nothing of it.
        let started_us = run.last_attempt().and_then(|attempt| attempt.started_us);
        match observe(run, readings, last_us.max(started_us)) {
            Observation::Unknown => {}
            Observation::InUse => self.reset(),
            Observation::Compute(used_percent) => self.add(used_percent, policy, now_us),
        }
    }

    fn reset(&mut self) {
        self.samples.clear();
        self.idle = None;
    }

    fn add(&mut self, used_percent: Vec<f64>, policy: &IdlePolicy, now_us: u64) {
        let threshold = f64::from(policy.below_percent);
        // A member of the gang has ended and its devices are read no more.
        if self
            .samples
            .back()
            .is_some_and(|sample| sample.used_percent.len() != used_percent.len())
        {
            self.reset();
        }
        let is_idle_now = used_percent.iter().all(|used| *used < threshold);
        self.samples.push_back(Sample {
            at_us: now_us,
            used_percent,
        });
        // Half of the wait for the warning where that is short, so that the window is over before it.
        let window_us = policy
            .warn_after_ms
            .map_or(MAX_WINDOW_US, |ms| ms.saturating_mul(500))
            .min(MAX_WINDOW_US);
        while self.samples.len() > MIN_SAMPLES
            && now_us.saturating_sub(self.samples[1].at_us) >= window_us
        {
            self.samples.pop_front();
        }
        let busiest = self.max_mean_percent();
        match &mut self.idle {
            Some(_) if busiest >= 2.0 * threshold => self.reset(),
            // Nothing comes due by a reading that shows use, whatever the average says.
            Some(idle) if is_idle_now => idle.until_us = now_us,
            Some(_) => {}
            None => {
                let since_us = self.samples.front().map_or(now_us, |sample| sample.at_us);
                let is_long_enough = self.samples.len() >= MIN_SAMPLES
                    && now_us.saturating_sub(since_us) >= window_us;
                if is_long_enough && is_idle_now && busiest < threshold {
                    self.idle = Some(IdleInterval {
                        since_us,
                        until_us: now_us,
                    });
                }
            }
        }
    }

    /// The average of the device that is used most.
    fn max_mean_percent(&self) -> f64 {
        let devices = self
            .samples
            .back()
            .map_or(0, |sample| sample.used_percent.len());
        (0..devices)
            .map(|device| {
                let sum: f64 = self
                    .samples
                    .iter()
                    .map(|sample| sample.used_percent[device])
                    .sum();
                sum / self.samples.len() as f64
            })
            .fold(0.0, f64::max)
    }

    /// What the state is to be told; `None` when it knows.
    fn pending_update(&self, state: &State, run: &Run) -> Option<Option<IdleInterval>> {
        let known = state.idleness(run);
        match (known, self.idle) {
            (None, None) => None,
            (Some(_), None) => Some(None),
            (None, Some(idle)) => Some(Some(idle)),
            (Some(known), Some(idle)) => {
                let mut updated = *known;
                updated.seen_until_us = idle.until_us;
                let is_due = state
                    .policy()
                    .idle
                    .due_action(&updated, run.justification.as_deref())
                    .is_some();
                (known.since_us != idle.since_us || is_due).then_some(Some(idle))
            }
        }
    }
}

/// What the devices of a run's live members show, when all of them were read after `last_us`.
fn observe(run: &Run, readings: &BTreeMap<DeviceId, Reading>, last_us: Option<u64>) -> Observation {
    let grants = run.live_ranks().flat_map(|member| &member.devices);
    let mut compute = Vec::new();
    for grant in grants {
        let Some(reading) = readings
            .get(&grant.device)
            .filter(|reading| last_us.is_none_or(|last_us| reading.at_us > last_us))
        else {
            return Observation::Unknown;
        };
        let (Some(used_percent), Some(used_mib)) = (reading.used_percent, reading.memory_used_mib)
        else {
            return Observation::Unknown;
        };
        if used_mib.saturating_mul(2) >= grant.memory_mib {
            return Observation::InUse;
        }
        if !used_percent.is_finite() {
            return Observation::Unknown;
        }
        compute.push(used_percent.max(0.0));
    }
    match compute.is_empty() {
        // A run without devices leaves none idle.
        true => Observation::Unknown,
        false => Observation::Compute(compute),
    }
}
