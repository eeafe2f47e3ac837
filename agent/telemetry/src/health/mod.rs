//! Detects node and GPU faults from samples, without I/O. The platform's policy decides how to react to them.
//!
//! Each fault message includes a remedy for the operator.

mod remedies;

use super::{DeviceCondition, DeviceSample, ForeignProcess, Quantity, Sample};
use crate::UnusableGpu;
use agent_core::{Key, Now};
use remedies::{FATAL_XIDS, LOOK_UP, REPLACE, RESTART, Remedy, reset_instructions};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `nvmlClocksThrottleReasonHwThermalSlowdown` and `…SwThermalSlowdown` of nvml.h.
const THERMAL_SLOWDOWN: u64 = 0x40 | 0x20;

/// How long a device fault stays reported after it was last seen, so that a flapping GPU does not keep getting runs.
const DEVICE_FAULT_HOLD_US: u64 = 60_000_000;
/// How long a node fault stays reported after it was last seen. Short, as the operator who fixed it is waiting.
const NODE_FAULT_HOLD_US: u64 = 5_000_000;
/// How long a non-platform process must use a GPU to be reported. An exiting run briefly looks like such a process.
const OFF_PLATFORM_GRACE_US: u64 = 5_000_000;
const XID_PREFIX: &str = "xid-";
const OFF_PLATFORM: &str = "off-platform";
/// Maximum number of processes that a fault message lists when a GPU is used outside the platform.
const MAX_NAMED_PROCESSES: usize = 3;
/// A workload's exit is blamed on a device fault only if it happens within this time of the fault.
const ATTRIBUTION_WINDOW_US: u64 = 60_000_000;

/// A fault of a node or of one of its devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// Device id, or `None` for a node-wide fault.
    pub device: Option<String>,
    /// Name of the fault in the policy.
    pub name: String,
    /// Description and remedy.
    pub words: String,
    /// Whether the fault kills any workload on the device.
    is_fatal: bool,
    /// Whether the device is unusable until it is reset.
    #[serde(default)]
    pub needs_reset: bool,
    /// Number of occurrences, or 0 for faults that are not counted.
    times: u64,
}

/// Node problems that a sample does not show. Each message includes a remedy.
#[derive(Debug, Clone, Copy, Default)]
pub struct NodeProblems<'a> {
    pub container_engine: Option<&'a str>,
    pub container_toolkit: Option<&'a str>,
    /// Reason why the node accepts no new runs.
    pub launches: Option<&'a str>,
    /// Killed processes that still hold a GPU.
    pub hung: &'a [HungProcess],
}

/// A GPU held by a killed process that is stuck in the kernel.
#[derive(Debug, Clone)]
pub struct HungProcess {
    pub device: String,
    pub key: Key,
    /// Pid of the run's root process.
    pub process: u32,
}

/// Returns all current faults. GPU processes not started by the platform are ignored if `is_exempt` accepts them.
fn detect_faults(
    sample: &Sample,
    problems: NodeProblems<'_>,
    is_exempt: impl Fn(&ForeignProcess) -> bool,
) -> Vec<Fault> {
    let mut faults: Vec<Fault> = sample.devices.iter().flat_map(device_faults).collect();
    let mut users_by_device = BTreeMap::<&str, Vec<String>>::new();
    for process in &sample.foreign {
        if process.is_computing && !is_exempt(process) {
            let description = format!("{} of {}", process.command, process.operating_system_user);
            users_by_device
                .entry(&process.device)
                .or_default()
                .push(description);
        }
    }
    for (device, mut description) in users_by_device {
        description.sort_unstable();
        description.dedup();
        let more = match description.len().saturating_sub(MAX_NAMED_PROCESSES) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        description.truncate(MAX_NAMED_PROCESSES);
        let message = format!(
            "in use outside the platform by {}{more}",
            description.join(", ")
        );
        faults.push(Fault::new(Some(device), OFF_PLATFORM, message));
    }
    for hung in problems.hung {
        let message = format!(
            "process {} of {} was killed but is stuck in the kernel and still holds the GPU: check dmesg and \
             restart the node",
            hung.process, hung.key
        );
        faults.push(Fault::new(Some(&hung.device), "driver", message));
    }
    let host = &sample.host;
    if let (Some(free_mib), Some(total_mib)) = (host.disk_free_mib, host.disk_total_mib)
        && host.is_disk_full()
    {
        let message = format!(
            "only {free_mib} of {total_mib} MiB are free on the disk with the agent's folder: free up space"
        );
        faults.push(Fault::new(None, "disk-full", message));
    } else if let Some(folder) = &sample.full_folder {
        let message = format!(
            "the disk with Docker's data folder {} is nearly full: free up space",
            folder.display()
        );
        faults.push(Fault::new(None, "disk-full", message));
    }
    let is_unknown = |device: &DeviceSample| device.condition == DeviceCondition::Unknown;
    if sample.devices.iter().any(is_unknown) {
        let message = "the NVIDIA driver is not responding, so GPU memory use is not monitored: see dmesg and nvidia-smi, \
         and restart the node if this persists";
        faults.push(Fault::new(None, "driver-hangs", message.to_owned()));
    }
    if sample.missing_devices > 0 {
        let describe = |gpu: &UnusableGpu| format!("{}: {}", gpu.what, gpu.remedy);
        let reason = match sample.unusable.is_empty() {
            true => "the driver does not list these GPUs: see dmesg and nvidia-smi".to_owned(),
            false => sample
                .unusable
                .iter()
                .map(describe)
                .collect::<Vec<_>>()
                .join("; "),
        };
        let message = format!(
            "{} GPUs of this node are unusable: {reason}. After fixing the cause, run: systemctl reload platform-agent",
            sample.missing_devices
        );
        faults.push(Fault::new(None, "missing-devices", message));
    }
    let others = [
        ("driver", sample.driver_problem.as_deref()),
        ("container-engine", problems.container_engine),
        ("container-toolkit", problems.container_toolkit),
        ("launches", problems.launches),
    ];
    let present = others
        .into_iter()
        .filter_map(|(name, reason)| Some((name, reason?)));
    faults.extend(present.map(|(name, reason)| Fault::new(None, name, reason.to_owned())));
    faults
}

fn device_faults(sample: &DeviceSample) -> Vec<Fault> {
    let mut faults = Vec::new();
    let device = Some(sample.device.as_str());
    // For a MIG instance, name its physical GPU, because only that can be reset.
    let board = sample.board.as_deref().unwrap_or(&sample.device);
    let fatal = |name: &str, message: String, times| Fault {
        is_fatal: true,
        needs_reset: true,
        times,
        ..Fault::new(device, name, message)
    };
    if sample.condition == DeviceCondition::Lost {
        faults.push(fatal(
            "off-bus",
            format!("the GPU fell off the bus: {RESTART}"),
            0,
        ));
    }
    if sample.condition == DeviceCondition::Unresponsive {
        let message = format!(
            "the GPU is not responding: see dmesg, and {}",
            reset_instructions(board)
        );
        faults.push(Fault::new(device, "silent", message));
    }
    let value = |quantity| sample.value(quantity).unwrap_or(0.0);
    if value(Quantity::RemapFailed) > 0.0 {
        let message = format!("memory row remapping failed: {REPLACE}");
        faults.push(Fault::new(device, "remap-failed", message));
    }
    if sample.lacks_process_memory {
        let message = "the driver does not report per-process memory, so the agent cannot enforce memory caps on this GPU: \
         allocate whole GPUs, or update the driver";
        faults.push(Fault::new(device, "memory-hidden", message.to_owned()));
    }
    if sample.lacks_fabric {
        let message = "the GPU has not joined the NVSwitch fabric, so CUDA fails (error 802, system not yet initialized): \
         start the nvidia-fabricmanager version that matches the driver, and see its log";
        faults.push(Fault::new(device, "driver", message.to_owned()));
    }
    if value(Quantity::UncorrectedErrors) > 0.0 {
        let message = format!(
            "the GPU had uncorrectable ECC errors: {} when it is idle",
            reset_instructions(board)
        );
        faults.push(Fault::new(device, "ecc", message));
    }
    if let Some(action) = Remedy::from_recovery_action(value(Quantity::RecoveryAction)) {
        let message = format!(
            "the driver requests recovery of the GPU: {}",
            action.instructions(board)
        );
        faults.push(Fault {
            needs_reset: true,
            ..Fault::new(device, "reset-pending", message)
        });
    } else if value(Quantity::RowsPending) > 0.0 || value(Quantity::PagesPending) > 0.0 {
        let message = format!(
            "the GPU has pending row remapping or page retirement: {} when it is idle",
            reset_instructions(board)
        );
        faults.push(Fault::new(device, "reset-pending", message));
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "only the lowest ten bits of the 64-bit mask are used"
    )]
    let throttled = value(Quantity::ThrottleReasons) as u64;
    if throttled & THERMAL_SLOWDOWN != 0 {
        let message = "the GPU is thermally throttled: check fans and airflow".to_owned();
        faults.push(Fault::new(device, "too-hot", message));
    }
    for (xid, times) in &sample.errors {
        let name = format!("{XID_PREFIX}{xid}");
        let entry = FATAL_XIDS.iter().find(|(number, ..)| number == xid);
        faults.push(match entry {
            Some((_, reason, remedy)) => Fault {
                needs_reset: *remedy != Remedy::Wait,
                ..fatal(
                    &name,
                    format!("{reason} (XID {xid}): {}", remedy.instructions(board)),
                    *times,
                )
            },
            None => Fault {
                times: *times,
                ..Fault::new(
                    device,
                    &name,
                    format!("the driver reported XID {xid}: {LOOK_UP}"),
                )
            },
        });
    }
    faults
}

impl Fault {
    fn new(device: Option<&str>, name: &str, message: String) -> Self {
        Self {
            device: device.map(str::to_owned),
            name: name.to_owned(),
            words: message,
            is_fatal: false,
            needs_reset: false,
            times: 0,
        }
    }

    fn is_same_as(&self, other: &Self) -> bool {
        (&self.device, &self.name) == (&other.device, &other.name)
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct TrackedFault {
    fault: Fault,
    /// Wall-clock time of the first detection, for display only.
    since_us: u64,
    /// CLOCK_BOOTTIME of the first detection. All durations use this monotonic clock.
    since_boottime_us: u64,
    /// Time of the latest occurrence, for a fault whose occurrences are counted.
    #[serde(default)]
    happened_boottime_us: u64,
    seen_boottime_us: u64,
    /// Whether the fault is reported. False during the grace period for GPU use outside the platform.
    is_told: bool,
}

impl TrackedFault {
    fn new(fault: Fault, now: Now) -> Self {
        Self {
            is_told: fault.name != OFF_PLATFORM,
            fault,
            since_us: now.wall_us,
            since_boottime_us: now.boottime_us,
            happened_boottime_us: now.boottime_us,
            seen_boottime_us: now.boottime_us,
        }
    }

    /// Returns whether `fault` is still the same incident as this one. A burst of errors counts as one incident.
    fn is_same_event(&self, fault: &Fault, now: Now) -> bool {
        let age_us = now.boottime_us.saturating_sub(self.since_boottime_us);
        self.fault.times == fault.times || (self.fault.times > 0 && age_us < DEVICE_FAULT_HOLD_US)
    }

    /// Returns how long the fault stays reported after it was last seen. The driver reports an XID (GPU error code)
    /// only once, so an XID fault stays until the node reboots or an operator clears it.
    fn hold_us(&self) -> u64 {
        match (self.is_told, &self.fault.device) {
            (false, _) => 0,
            (true, _) if self.fault.name.starts_with(XID_PREFIX) => u64::MAX,
            (true, Some(_)) => DEVICE_FAULT_HOLD_US,
            (true, None) => NODE_FAULT_HOLD_US,
        }
    }
}

/// The node's active faults and their start times. Persisted across agent restarts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Faults(Vec<TrackedFault>);

impl Faults {
    /// Prepares faults loaded from a previous agent. Resets error counts and marks each fault as just seen, because
    /// detecting it again can take several samples, e.g. while a user name is resolved.
    pub fn after_restart(mut self, now: Now) -> Self {
        for tracked in &mut self.0 {
            tracked.fault.times = 0;
            tracked.seen_boottime_us = now.boottime_us;
        }
        self
    }

    /// Updates the faults from a sample. Returns whether the reported faults changed.
    pub fn update(
        &mut self,
        sample: &Sample,
        problems: NodeProblems<'_>,
        is_exempt: impl Fn(&ForeignProcess) -> bool,
        now: Now,
    ) -> bool {
        let reported_before = self.reported().count();
        let mut changed = false;
        for fault in detect_faults(sample, problems, is_exempt) {
            let tracked = self
                .0
                .iter_mut()
                .find(|tracked| tracked.fault.is_same_as(&fault));
            match tracked {
                Some(tracked) if tracked.is_same_event(&fault, now) => {
                    if tracked.fault.times != fault.times {
                        tracked.fault.times = fault.times;
                        tracked.happened_boottime_us = now.boottime_us;
                    }
                    tracked.seen_boottime_us = now.boottime_us;
                    let lasted_us = now.boottime_us.saturating_sub(tracked.since_boottime_us);
                    tracked.is_told |= lasted_us >= OFF_PLATFORM_GRACE_US;
                }
                tracked => {
                    let new = TrackedFault::new(fault, now);
                    if new.is_told {
                        let (device, message) = (new.fault.device.as_deref(), &new.fault.words);
                        tracing::warn!(device, fault = new.fault.name, "{message}");
                        changed = true;
                    }
                    match tracked {
                        Some(tracked) => *tracked = new,
                        None => self.0.push(new),
                    }
                }
            }
        }
        let is_unresponsive = |device: &Option<String>| {
            let mut unresponsive = sample.devices.iter().filter(|sample| {
                use DeviceCondition::{Unknown, Unresponsive};
                matches!(sample.condition, Unknown | Unresponsive)
            });
            unresponsive.any(|sample| Some(&sample.device) == device.as_ref())
        };
        self.0.retain_mut(|tracked| {
            // Keep the faults of an unresponsive device active: missing readings do not mean that it has recovered.
            if is_unresponsive(&tracked.fault.device) {
                tracked.seen_boottime_us = now.boottime_us;
            }
            let unseen_us = now.boottime_us.saturating_sub(tracked.seen_boottime_us);
            unseen_us == 0 || unseen_us < tracked.hold_us()
        });
        changed || self.reported().count() != reported_before
    }

    /// Returns the faults to report, each with its wall-clock start time in microseconds.
    pub fn reported(&self) -> impl Iterator<Item = (&Fault, u64)> {
        let reported = self.0.iter().filter(|tracked| tracked.is_told);
        reported.map(|tracked| (&tracked.fault, tracked.since_us))
    }

    /// Returns a recent fatal fault of one of `devices` that would explain a workload's exit.
    pub fn explain(&self, devices: &[&str], now: Now) -> Option<String> {
        let is_cause = |tracked: &&TrackedFault| {
            tracked.fault.is_fatal
                && now.boottime_us.saturating_sub(tracked.happened_boottime_us)
                    < ATTRIBUTION_WINDOW_US
        };
        self.0.iter().filter(is_cause).find_map(|tracked| {
            let device = tracked.fault.device.as_deref()?;
            let message = &tracked.fault.words;
            devices
                .contains(&device)
                .then(|| format!("{device}: {message}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::HostSample;
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    fn at(seconds: u64) -> Now {
        Now {
            boottime_us: seconds * SECOND_US,
            wall_us: seconds * SECOND_US,
        }
    }

    fn device(condition: DeviceCondition) -> DeviceSample {
        DeviceSample {
            condition,
            ..DeviceSample::without_readings("GPU-1", condition)
        }
    }

    fn names(sample: &Sample) -> Vec<String> {
        let faults = detect_faults(sample, NodeProblems::default(), |process| {
            process.operating_system_user == "ana"
        });
        faults.into_iter().map(|fault| fault.name).collect()
    }

    fn node_sample(sample: DeviceSample) -> Sample {
        Sample {
            devices: vec![sample],
            ..Sample::default()
        }
    }

    #[test]
    fn maps_device_readings_to_faults() {
        use DeviceCondition::{Lost, Responsive, Unknown, Unresponsive};
        use Quantity::{
            PagesPending, RemapFailed, RowsPending, ThrottleReasons, UncorrectedErrors,
        };
        let with = |values: &[(Quantity, f64)], errors: &[(u64, u64)]| {
            node_sample(DeviceSample {
                values: values.iter().copied().collect(),
                errors: errors.iter().copied().collect(),
                ..device(Responsive)
            })
        };
        for (sample, expected) in [
            (with(&[], &[]), &[][..]),
            (node_sample(device(Unknown)), &["driver-hangs"]),
            (node_sample(device(Lost)), &["off-bus"]),
            (node_sample(device(Unresponsive)), &["silent"]),
            (with(&[(RemapFailed, 1.0)], &[]), &["remap-failed"]),
            (
                node_sample(DeviceSample {
                    lacks_process_memory: true,
                    ..device(Responsive)
                }),
                &["memory-hidden"],
            ),
            (
                node_sample(DeviceSample {
                    lacks_fabric: true,
                    ..device(Responsive)
                }),
                &["driver"],
            ),
            (with(&[(RemapFailed, 0.0), (RowsPending, 0.0)], &[]), &[]),
            (
                with(&[(UncorrectedErrors, 2.0), (RowsPending, 1.0)], &[]),
                &["ecc", "reset-pending"],
            ),
            (with(&[(PagesPending, 1.0)], &[]), &["reset-pending"]),
            // Idle and power-cap throttling are not thermal.
            (with(&[(ThrottleReasons, 5.0)], &[]), &[]),
            (with(&[(ThrottleReasons, 65.0)], &[]), &["too-hot"]),
            // A follow-up XID does not hide the original one.
            (with(&[], &[(45, 3), (79, 1)]), &["xid-45", "xid-79"]),
        ] {
            assert_eq!(names(&sample), expected, "{sample:?}");
        }
    }

    #[test]
    fn xid_errors_require_gpu_reset_according_to_nvidia_catalogue() {
        for (xid, needs_reset) in [
            (31, false),
            (94, false),
            (136, true),
            (155, true),
            (156, true),
        ] {
            let faults = device_faults(&DeviceSample {
                errors: BTreeMap::from([(xid, 1)]),
                ..device(DeviceCondition::Responsive)
            });
            assert_eq!(faults[0].needs_reset, needs_reset, "{xid}");
            let advice = faults[0].words.contains("nvidia-smi --gpu-reset");
            assert_eq!(advice, needs_reset, "{}", faults[0].words);
        }
    }

    #[test]
    fn advises_gpu_reset_or_node_restart_when_driver_asks_for_it() {
        for (action, advice) in [
            (0.0, None),
            (1.0, Some("--gpu-reset")),
            (2.0, Some("restart the node")),
            // The driver's "drain" recovery action needs no operator, so it is not reported.
            (3.0, None),
            (4.0, Some("--gpu-reset")),
        ] {
            let faults = device_faults(&DeviceSample {
                values: BTreeMap::from([
                    (Quantity::RecoveryAction, action),
                    (
                        Quantity::RowsPending,
                        if advice.is_some() { 1.0 } else { 0.0 },
                    ),
                ]),
                ..device(DeviceCondition::Responsive)
            });
            assert_eq!(faults.len(), usize::from(advice.is_some()), "{faults:?}");
            for fault in faults {
                assert!(
                    fault.needs_reset && fault.words.contains(advice.unwrap()),
                    "{fault:?}"
                );
            }
        }
    }

    #[test]
    fn reset_advice_names_the_physical_gpu() {
        let broken = |board: Option<&str>| DeviceSample {
            board: board.map(str::to_owned),
            errors: BTreeMap::from([(119, 1)]),
            ..device(DeviceCondition::Unresponsive)
        };
        for (board, named) in [(None, "GPU-1"), (Some("GPU-7"), "GPU-7")] {
            let faults = device_faults(&broken(board));
            assert_eq!(faults.len(), 2);
            for fault in faults {
                let command = format!("nvidia-smi --gpu-reset -i {named}, ");
                assert!(fault.words.contains(&command), "{}", fault.words);
            }
        }
    }

    #[test]
    fn graphics_and_exempt_processes_are_not_reported_as_outside_gpu_use() {
        let process = |user: &str, is_computing| ForeignProcess {
            device: "GPU-1".to_owned(),
            process: 41,
            operating_system_user: user.to_owned(),
            is_agent_user: false,
            command: "python".to_owned(),
            memory_mib: Some(500),
            is_computing,
        };
        let with = |process| Sample {
            foreign: vec![process],
            ..Sample::default()
        };
        assert_eq!(names(&with(process("ben", true))), ["off-platform"]);
        assert_eq!(names(&with(process("ben", false))), [""; 0]);
        assert_eq!(names(&with(process("ana", true))), [""; 0]);
    }

    #[test]
    fn reports_unusable_gpus_with_cause_and_remedy() {
        let message = |unusable: &[(&str, &str)]| {
            let unusable = unusable.iter().map(|(what, remedy)| UnusableGpu {
                what: (*what).to_owned(),
                remedy: (*remedy).to_owned(),
            });
            let sample = Sample {
                missing_devices: 2,
                unusable: unusable.collect(),
                ..Sample::default()
            };
            detect_faults(&sample, NodeProblems::default(), |_| false)[0]
                .words
                .clone()
        };
        let reported = message(&[("GPU 0 has fallen off the bus", "restart the node")]);
        assert!(
            reported.contains("GPU 0 has fallen off the bus: restart the node."),
            "{reported}"
        );
        assert!(message(&[]).contains("see dmesg"));
    }

    #[test]
    fn disk_is_full_when_free_space_is_below_five_percent_and_ten_gib() {
        for (free_mib, total_mib, is_full) in [
            (4, 100, true),
            (5, 100, false),
            (10_239, 4_000_000, true),
            (10_240, 4_000_000, false),
        ] {
            let sample = Sample {
                host: HostSample {
                    disk_free_mib: Some(free_mib),
                    disk_total_mib: Some(total_mib),
                    ..HostSample::default()
                },
                ..Sample::default()
            };
            assert_eq!(
                !names(&sample).is_empty(),
                is_full,
                "{free_mib} of {total_mib}"
            );
        }
    }

    #[test]
    fn rapidly_repeated_xid_error_is_reported_once() {
        let mut faults = Faults::default();
        let mut update = |errors: &[(u64, u64)], at_s: u64| {
            let sample = node_sample(DeviceSample {
                errors: errors.iter().copied().collect(),
                ..device(DeviceCondition::Responsive)
            });
            let changed = faults.update(&sample, NodeProblems::default(), |_| false, at(at_s));
            let since = faults.reported().map(|(_, since_us)| since_us / SECOND_US);
            (changed, since.collect::<Vec<_>>())
        };
        assert_eq!(update(&[], 1), (false, vec![]));
        assert_eq!(update(&[(79, 1)], 2), (true, vec![2]));
        assert_eq!(update(&[(79, 1)], 3), (false, vec![2]));
        assert_eq!(update(&[(79, 9)], 61), (false, vec![2]));
        assert_eq!(update(&[(79, 10)], 62), (true, vec![62]));
        // The fault must remain, even though a restarted agent does not receive the XID error again.
        assert_eq!(update(&[], 4_000), (false, vec![62]));
    }

    #[test]
    fn disk_full_fault_clears_within_seconds() {
        let mut faults = Faults::default();
        let mut update = |free_mib, at_s: u64| {
            let host = HostSample {
                disk_free_mib: Some(free_mib),
                disk_total_mib: Some(1_000),
                ..HostSample::default()
            };
            let sample = Sample {
                host,
                ..Sample::default()
            };
            faults.update(&sample, NodeProblems::default(), |_| false, at(at_s));
            faults.reported().count()
        };
        let reported = [(0, 1), (500, 5), (500, 6)].map(|(free_mib, at_s)| update(free_mib, at_s));
        assert_eq!(reported, [1, 1, 0]);
    }

    /// Returns a sample with `jobs` off-platform processes on one device.
    fn used_by(jobs: u32) -> Sample {
        let job = |number| ForeignProcess {
            device: "GPU-1".to_owned(),
            process: number,
            operating_system_user: "ben".to_owned(),
            is_agent_user: false,
            command: format!("job-{number}"),
            memory_mib: Some(500),
            is_computing: true,
        };
        Sample {
            foreign: (0..jobs).map(job).collect(),
            ..Sample::default()
        }
    }

    #[test]
    fn gpu_use_outside_platform_is_reported_after_grace_period() {
        let mut faults = Faults::default();
        let mut update = |jobs: u32, at_s: u64| {
            let changed =
                faults.update(&used_by(jobs), NodeProblems::default(), |_| false, at(at_s));
            let reported = faults.reported().map(|(fault, _)| fault.words.clone());
            (changed, reported.collect::<Vec<_>>())
        };
        // The grace period restarts if the process exits before it is reported.
        assert_eq!(update(1, 1), (false, vec![]));
        assert_eq!(update(0, 5), (false, vec![]));
        assert_eq!(update(9, 6), (false, vec![]));
        assert_eq!(update(9, 10), (false, vec![]));
        let message =
            "in use outside the platform by job-0 of ben, job-1 of ben, job-2 of ben and 6 more";
        assert_eq!(update(9, 11), (true, vec![message.to_owned()]));
        assert_eq!(update(9, 12), (false, vec![message.to_owned()]));
    }

    #[test]
    fn gpu_use_outside_platform_is_still_reported_after_agent_restart() {
        let mut faults = Faults::default();
        for at_s in [1, 6] {
            faults.update(&used_by(1), NodeProblems::default(), |_| false, at(at_s));
        }
        let mut faults = faults.after_restart(at(3_600));
        // The first sample omits the process because its user name is still being resolved.
        for (jobs, at_s) in [(0, 3_601), (1, 3_603), (0, 3_662)] {
            let changed =
                faults.update(&used_by(jobs), NodeProblems::default(), |_| false, at(at_s));
            assert_eq!((changed, faults.reported().count()), (false, 1), "{at_s}");
        }
        assert!(faults.update(&used_by(0), NodeProblems::default(), |_| false, at(3_663)));
    }

    #[test]
    fn fault_start_time_survives_driver_hang_and_agent_restart() {
        let with = |condition, throttled: f64| {
            node_sample(DeviceSample {
                values: BTreeMap::from([(Quantity::ThrottleReasons, throttled)]),
                ..device(condition)
            })
        };
        let broken = with(DeviceCondition::Responsive, 64.0);
        let unresponsive = with(DeviceCondition::Unknown, 0.0);
        let mut faults = Faults::default();
        let mut update = |restart: bool, sample: &Sample, now| {
            if restart {
                let persisted = serde_json::to_vec(&faults).unwrap();
                let persisted = serde_json::from_slice::<Faults>(&persisted).unwrap();
                faults = persisted.after_restart(now);
            }
            let changed = faults.update(sample, NodeProblems::default(), |_| false, now);
            let since = faults.reported().map(|(_, since_us)| since_us / SECOND_US);
            (changed, since.collect::<Vec<_>>())
        };
        assert_eq!(update(true, &broken, at(100)), (true, vec![100]));
        assert_eq!(update(true, &unresponsive, at(900)), (true, vec![100, 900]));
        assert_eq!(update(true, &broken, at(901)), (false, vec![100, 900]));
        assert_eq!(update(false, &broken, at(906)), (true, vec![100]));
        // Setting the wall clock back does not prolong the fault.
        let healthy = with(DeviceCondition::Responsive, 0.0);
        let set_back = |seconds| Now {
            wall_us: 0,
            ..at(seconds)
        };
        assert_eq!(update(false, &healthy, set_back(965)), (false, vec![100]));
        assert_eq!(update(false, &healthy, set_back(966)), (true, vec![]));
    }

    #[test]
    fn repeated_xid_after_agent_restart_is_reported() {
        let sample = |times| {
            node_sample(DeviceSample {
                errors: BTreeMap::from([(79, times)]),
                ..device(DeviceCondition::Responsive)
            })
        };
        let mut faults = Faults::default();
        assert!(faults.update(&sample(1), NodeProblems::default(), |_| false, at(1)));
        let mut faults = faults.after_restart(at(899));
        assert!(faults.update(&sample(1), NodeProblems::default(), |_| false, at(900)));
        assert!(!faults.update(&sample(1), NodeProblems::default(), |_| false, at(901)));
    }

    #[test]
    fn exits_within_one_minute_of_fatal_gpu_fault_are_attributed_to_it() {
        let mut faults = Faults::default();
        let sample = |errors: &[(u64, u64)]| {
            node_sample(DeviceSample {
                errors: errors.iter().copied().collect(),
                ..device(DeviceCondition::Responsive)
            })
        };
        faults.update(
            &sample(&[(31, 1)]),
            NodeProblems::default(),
            |_| false,
            at(1),
        );
        // XID 31 is an application error, so the exit is not attributed to the GPU.
        assert_eq!(faults.explain(&["GPU-1"], at(1)), None);
        faults.update(
            &sample(&[(31, 1), (79, 1)]),
            NodeProblems::default(),
            |_| false,
            at(2),
        );
        let mut contained = Faults::default();
        contained.update(
            &sample(&[(94, 1)]),
            NodeProblems::default(),
            |_| false,
            at(2),
        );
        assert!(contained.explain(&["GPU-1"], at(2)).is_some());
        assert!(contained.reported().all(|(fault, _)| !fault.needs_reset));
        let explained = faults.explain(&["GPU-0", "GPU-1"], at(3));
        assert!(
            explained.is_some_and(|reason| reason.starts_with("GPU-1: the GPU fell off the bus"))
        );
        assert_eq!(faults.explain(&["GPU-2"], at(3)), None);
        assert_eq!(faults.explain(&["GPU-1"], at(62)), None);
        // Another error in the same burst extends the time during which exits are attributed to the fault.
        contained.update(
            &sample(&[(94, 2)]),
            NodeProblems::default(),
            |_| false,
            at(50),
        );
        assert!(contained.explain(&["GPU-1"], at(70)).is_some());
    }

    #[test]
    fn gpu_held_by_hung_process_is_faulty() {
        let hung = [HungProcess {
            device: "GPU-1".to_owned(),
            key: "run-7-1-0".parse().unwrap(),
            process: 4711,
        }];
        let problems = NodeProblems {
            hung: &hung,
            ..NodeProblems::default()
        };
        let faults = detect_faults(&Sample::default(), problems, |_| false);
        let fault = (faults[0].device.as_deref(), faults[0].name.as_str());
        assert_eq!(fault, (Some("GPU-1"), "driver"));
        let message = &faults[0].words;
        assert!(
            message.starts_with("process 4711 of run-7-1-0 was killed"),
            "{message}"
        );
    }

    #[test]
    fn driver_disk_and_docker_problems_are_node_wide_faults() {
        let problems = NodeProblems {
            container_engine: Some("none answers"),
            container_toolkit: Some("it is too old"),
            ..NodeProblems::default()
        };
        let sample = Sample {
            driver_problem: Some("its versions differ".to_owned()),
            missing_devices: 1,
            full_folder: Some("/var/lib/docker".into()),
            ..Sample::default()
        };
        let faults = detect_faults(&sample, problems, |_| false);
        let reported = faults
            .iter()
            .map(|fault| (&fault.device, fault.name.as_str()));
        let expected = [
            "disk-full",
            "missing-devices",
            "driver",
            "container-engine",
            "container-toolkit",
        ]
        .map(|name| (&None, name));
        assert_eq!(reported.collect::<Vec<_>>(), expected);
        assert_eq!(faults[2].words, "its versions differ");
    }
}
