//! What is wrong with this node and its devices, told as facts: what follows of them is the platform's policy. Pure.
//!
//! Words say what a person does about each.

mod remedies;

use super::{DeviceCondition, DeviceSample, ForeignProcess, Quantity, Sample};
use crate::Unusable;
use agent_core::{Key, Now};
use remedies::{ERRORS, LOOK_UP, REPLACE, RESTART, Remedy, reset};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `nvmlClocksThrottleReasonHwThermalSlowdown` and `…SwThermalSlowdown` of nvml.h.
const SLOWED_BY_HEAT: u64 = 0x40 | 0x20;

/// How long a device's fault that comes and goes is told of after it was last seen: runs must not be sent to and fro.
const LINGERS_US: u64 = 60_000_000;
/// The same of the node's own faults. Somebody mended them, and waits.
const OF_NODE_LINGERS_US: u64 = 5_000_000;
/// A process that ends holds its device a little longer than its run: one that is still there after this is no run's.
const USED_FOR_US: u64 = 5_000_000;
/// Before the number of a critical error.
const ERROR: &str = "xid-";
const OFF_PLATFORM: &str = "off-platform";
/// Who uses a device beside the platform is told by so many names.
const NAMED: usize = 3;
/// What a device did is the cause of an end that comes so long after it at most.
const EXPLAINS_US: u64 = 60_000_000;

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// Device id; absent: the node as a whole.
    pub device: Option<String>,
    /// As the policy calls it.
    pub name: String,
    /// What was seen, and what to do.
    pub words: String,
    /// Whether it ends what runs on the device, whatever that does.
    is_fatal: bool,
    /// Nothing more can run on the device before it has been restarted.
    #[serde(default)]
    pub needs_reset: bool,
    /// How often it was seen, where that is counted.
    times: u64,
}

/// What is wrong with the node beside what a sample shows, with what to do.
#[derive(Debug, Clone, Copy, Default)]
pub struct Troubles<'a> {
    /// Where it takes containers alone.
    pub container_engine: Option<&'a str>,
    /// By which containers get their devices.
    pub container_toolkit: Option<&'a str>,
    /// Why the node takes no new runs.
    pub launches: Option<&'a str>,
    /// Killed processes that still hold a GPU.
    pub hung: &'a [Hung],
}

/// A device that is held by a run that was killed and hangs in the kernel.
#[derive(Debug, Clone)]
pub struct Hung {
    /// The id of the GPU.
    pub device: String,
    /// The attempt that holds the GPU.
    pub key: Key,
    /// The first of the run's processes.
    pub process: u32,
}

/// Everything that a sample shows. `is_own` says of a process beside the platform whether it is its user's own affair.
fn seen(
    sample: &Sample,
    troubles: Troubles<'_>,
    is_own: impl Fn(&ForeignProcess) -> bool,
) -> Vec<Fault> {
    let mut faults: Vec<Fault> = sample.devices.iter().flat_map(of_device).collect();
    let mut taken = BTreeMap::<&str, Vec<String>>::new();
    for process in &sample.foreign {
        if process.is_computing && !is_own(process) {
            let who = format!("{} of {}", process.command, process.operating_system_user);
            taken.entry(&process.device).or_default().push(who);
        }
    }
    for (device, mut who) in taken {
        who.sort_unstable();
        who.dedup();
        let more = match who.len().saturating_sub(NAMED) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        who.truncate(NAMED);
        let words = format!(
            "it is used beside the platform, by {}{more}",
            who.join(", ")
        );
        faults.push(Fault::new(Some(device), OFF_PLATFORM, words));
    }
    for hung in troubles.hung {
        let words = format!(
            "process {} of {} was killed, and hangs in the kernel with all that it holds: restart the node, and see dmesg",
            hung.process, hung.key
        );
        faults.push(Fault::new(Some(&hung.device), "driver", words));
    }
    let host = &sample.host;
    if let (Some(free_mib), Some(total_mib)) = (host.disk_free_mib, host.disk_total_mib)
        && host.is_disk_full()
    {
        let words = format!(
            "{free_mib} MiB are free of the disk with the agent's folder, which has {total_mib}: make room there"
        );
        faults.push(Fault::new(None, "disk-full", words));
    } else if let Some(folder) = &sample.full_folder {
        let words = format!(
            "the disk with {} is nearly full, where the container engine keeps its data: make room there",
            folder.display()
        );
        faults.push(Fault::new(None, "disk-full", words));
    }
    let is_unknown = |device: &DeviceSample| device.condition == DeviceCondition::Unknown;
    if sample.devices.iter().any(is_unknown) {
        let words = "the NVIDIA driver does not answer, and nobody watches how much memory of its GPUs runs hold: see \
                     dmesg and nvidia-smi, and restart the node if it lasts";
        faults.push(Fault::new(None, "driver-hangs", words.to_owned()));
    }
    if sample.missing_devices > 0 {
        let each = |one: &Unusable| format!("{}: {}", one.what, one.remedy);
        let why = match sample.unusable.is_empty() {
            true => "the driver does not offer them: see dmesg and nvidia-smi".to_owned(),
            false => sample
                .unusable
                .iter()
                .map(each)
                .collect::<Vec<_>>()
                .join("; "),
        };
        let words = format!(
            "{} GPUs of this node are of no use: {why}. Then: systemctl reload platform-agent",
            sample.missing_devices
        );
        faults.push(Fault::new(None, "missing-devices", words));
    }
    let others = [
        ("driver", sample.driver_trouble.as_deref()),
        ("container-engine", troubles.container_engine),
        ("container-toolkit", troubles.container_toolkit),
        ("launches", troubles.launches),
    ];
    let in_trouble = others
        .into_iter()
        .filter_map(|(name, why)| Some((name, why?)));
    faults.extend(in_trouble.map(|(name, why)| Fault::new(None, name, why.to_owned())));
    faults
}

fn of_device(sample: &DeviceSample) -> Vec<Fault> {
    let mut faults = Vec::new();
    let device = Some(sample.device.as_str());
    // A MIG instance is reset with all of its board.
    let board = sample.board.as_deref().unwrap_or(&sample.device);
    let fatal = |name: &str, words: String, times| Fault {
        is_fatal: true,
        needs_reset: true,
        times,
        ..Fault::new(device, name, words)
    };
    if sample.condition == DeviceCondition::Lost {
        faults.push(fatal(
            "off-bus",
            format!("it fell off the bus: {RESTART}"),
            0,
        ));
    }
    if sample.condition == DeviceCondition::Silent {
        let words = format!(
            "it does not answer the driver: see dmesg, and {}",
            reset(board)
        );
        faults.push(Fault::new(device, "silent", words));
    }
    let value = |quantity| sample.value(quantity).unwrap_or(0.0);
    if value(Quantity::RemapFailed) > 0.0 {
        let words = format!("a row of its memory could not be replaced: {REPLACE}");
        faults.push(Fault::new(device, "remap-failed", words));
    }
    if sample.hides_memory {
        let words = "the driver does not tell how much of its memory each program holds, so watching does not see \
                     whether runs that share it keep to their parts: give them whole GPUs, or update the driver";
        faults.push(Fault::new(device, "memory-hidden", words.to_owned()));
    }
    if sample.lacks_fabric {
        let words = "it is not joined to the node's NVSwitches, and CUDA fails there (error 802, system not yet \
                     initialized): start nvidia-fabricmanager, of the driver's very version, and see its log";
        faults.push(Fault::new(device, "driver", words.to_owned()));
    }
    if value(Quantity::UncorrectedErrors) > 0.0 {
        let words = format!(
            "its memory had errors that ECC could not mend: {} when nothing runs there",
            reset(board)
        );
        faults.push(Fault::new(device, "ecc", words));
    }
    if let Some(asked) = Remedy::asked_for(value(Quantity::RecoveryAction)) {
        let words = format!("the driver asks for its recovery: {}", asked.words(board));
        faults.push(Fault {
            needs_reset: true,
            ..Fault::new(device, "reset-pending", words)
        });
    } else if value(Quantity::RowsPending) > 0.0 || value(Quantity::PagesPending) > 0.0 {
        let words = format!(
            "parts of its memory wait to be replaced: {} when nothing runs there",
            reset(board)
        );
        faults.push(Fault::new(device, "reset-pending", words));
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a mask of 64 bits, of which the lowest ten are used"
    )]
    let throttled = value(Quantity::ThrottleReasons) as u64;
    if throttled & SLOWED_BY_HEAT != 0 {
        let words = "it is slowed down, for it is too hot: look at fans and air".to_owned();
        faults.push(Fault::new(device, "too-hot", words));
    }
    for (xid, times) in &sample.errors {
        let name = format!("{ERROR}{xid}");
        let known = ERRORS.iter().find(|(number, ..)| number == xid);
        faults.push(match known {
            Some((_, why, remedy)) => Fault {
                needs_reset: *remedy != Remedy::Wait,
                ..fatal(
                    &name,
                    format!("{why} (XID {xid}): {}", remedy.words(board)),
                    *times,
                )
            },
            None => Fault {
                times: *times,
                ..Fault::new(
                    device,
                    &name,
                    format!("the driver told of XID {xid}: {LOOK_UP}"),
                )
            },
        });
    }
    faults
}

impl Fault {
    fn new(device: Option<&str>, name: &str, words: String) -> Self {
        Self {
            device: device.map(str::to_owned),
            name: name.to_owned(),
            words,
            is_fatal: false,
            needs_reset: false,
            times: 0,
        }
    }

    fn is_same_as(&self, other: &Self) -> bool {
        (&self.device, &self.name) == (&other.device, &other.name)
    }
}

/// A fault, and since when it is there.
#[derive(Debug, Serialize, Deserialize)]
struct Known {
    fault: Fault,
    /// For people.
    since_us: u64,
    /// By the clock that nobody sets, as is all that is reckoned with.
    since_boottime_us: u64,
    /// When it last happened, where that is counted.
    #[serde(default)]
    happened_boottime_us: u64,
    seen_boottime_us: u64,
    /// Not before it has lasted, where something much like it passes by itself.
    is_told: bool,
}

impl Known {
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

    /// Whether this is the event that is known, and no new one: errors come in bursts.
    fn is_same_event(&self, fault: &Fault, now: Now) -> bool {
        let known_for_us = now.boottime_us.saturating_sub(self.since_boottime_us);
        self.fault.times == fault.times || (self.fault.times > 0 && known_for_us < LINGERS_US)
    }

    /// How long it is told of after it was last seen. What the driver tells of once stays, whoever has heard it: that is
    /// mended by a restart, or somebody says that it is.
    fn lingers_us(&self) -> u64 {
        match (self.is_told, &self.fault.device) {
            (false, _) => 0,
            (true, _) if self.fault.name.starts_with(ERROR) => u64::MAX,
            (true, Some(_)) => LINGERS_US,
            (true, None) => OF_NODE_LINGERS_US,
        }
    }
}

/// What is wrong now, and since when. An agent that starts anew goes on with what the last one knew.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Faults(Vec<Known>);

impl Faults {
    /// What an agent before us knew. Errors are counted anew, and nobody has looked since it wrote this down: what is still
    /// wrong may take more than one look to be seen, as who a stranger is.
    pub fn of_before(mut self, now: Now) -> Self {
        for known in &mut self.0 {
            known.fault.times = 0;
            known.seen_boottime_us = now.boottime_us;
        }
        self
    }

    /// Takes in what a sample shows. Whether there is news to tell.
    pub fn look(
        &mut self,
        sample: &Sample,
        troubles: Troubles<'_>,
        is_own: impl Fn(&ForeignProcess) -> bool,
        now: Now,
    ) -> bool {
        let told_before = self.told().count();
        let mut is_news = false;
        for fault in seen(sample, troubles, is_own) {
            let known = self
                .0
                .iter_mut()
                .find(|known| known.fault.is_same_as(&fault));
            match known {
                Some(known) if known.is_same_event(&fault, now) => {
                    if known.fault.times != fault.times {
                        known.fault.times = fault.times;
                        known.happened_boottime_us = now.boottime_us;
                    }
                    known.seen_boottime_us = now.boottime_us;
                    let lasted_us = now.boottime_us.saturating_sub(known.since_boottime_us);
                    known.is_told |= lasted_us >= USED_FOR_US;
                }
                known => {
                    let new = Known::new(fault, now);
                    if new.is_told {
                        let (device, words) = (new.fault.device.as_deref(), &new.fault.words);
                        tracing::warn!(device, fault = new.fault.name, "{words}");
                        is_news = true;
                    }
                    match known {
                        Some(known) => *known = new,
                        None => self.0.push(new),
                    }
                }
            }
        }
        let is_silent = |device: &Option<String>| {
            let mut silent = sample.devices.iter().filter(|sample| {
                use DeviceCondition::{Silent, Unknown};
                matches!(sample.condition, Unknown | Silent)
            });
            silent.any(|sample| Some(&sample.device) == device.as_ref())
        };
        self.0.retain_mut(|known| {
            // A driver that hangs shows nothing, which is no sign that all is well.
            if is_silent(&known.fault.device) {
                known.seen_boottime_us = now.boottime_us;
            }
            let unseen_us = now.boottime_us.saturating_sub(known.seen_boottime_us);
            unseen_us == 0 || unseen_us < known.lingers_us()
        });
        is_news || self.told().count() != told_before
    }

    /// What the coordinator is to hear of, with the wall clock's time since when.
    pub fn told(&self) -> impl Iterator<Item = (&Fault, u64)> {
        let told = self.0.iter().filter(|known| known.is_told);
        told.map(|known| (&known.fault, known.since_us))
    }

    /// Why whoever held these devices has just ended, if one of them ended them.
    pub fn explain(&self, devices: &[&str], now: Now) -> Option<String> {
        let is_cause = |known: &&Known| {
            known.fault.is_fatal
                && now.boottime_us.saturating_sub(known.happened_boottime_us) < EXPLAINS_US
        };
        self.0.iter().filter(is_cause).find_map(|known| {
            let device = known.fault.device.as_deref()?;
            let words = &known.fault.words;
            devices
                .contains(&device)
                .then(|| format!("{device}: {words}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::HostSample;
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    /// Both clocks, so long after they began.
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
        let faults = seen(sample, Troubles::default(), |process| {
            process.operating_system_user == "ana"
        });
        faults.into_iter().map(|fault| fault.name).collect()
    }

    fn of(sample: DeviceSample) -> Sample {
        Sample {
            devices: vec![sample],
            ..Sample::default()
        }
    }

    #[test]
    fn a_device_is_told_with_all_that_befell_it_and_one_that_hangs_with_nothing() {
        use DeviceCondition::{Answers, Lost, Silent, Unknown};
        use Quantity::{
            PagesPending, RemapFailed, RowsPending, ThrottleReasons, UncorrectedErrors,
        };
        let with = |values: &[(Quantity, f64)], errors: &[(u64, u64)]| {
            of(DeviceSample {
                values: values.iter().copied().collect(),
                errors: errors.iter().copied().collect(),
                ..device(Answers)
            })
        };
        for (sample, expected) in [
            (with(&[], &[]), &[][..]),
            (of(device(Unknown)), &["driver-hangs"]),
            (of(device(Lost)), &["off-bus"]),
            (of(device(Silent)), &["silent"]),
            (with(&[(RemapFailed, 1.0)], &[]), &["remap-failed"]),
            (
                of(DeviceSample {
                    hides_memory: true,
                    ..device(Answers)
                }),
                &["memory-hidden"],
            ),
            (
                of(DeviceSample {
                    lacks_fabric: true,
                    ..device(Answers)
                }),
                &["driver"],
            ),
            (with(&[(RemapFailed, 0.0), (RowsPending, 0.0)], &[]), &[]),
            (
                with(&[(UncorrectedErrors, 2.0), (RowsPending, 1.0)], &[]),
                &["ecc", "reset-pending"],
            ),
            (with(&[(PagesPending, 1.0)], &[]), &["reset-pending"]),
            // Idle and held to its power are no heat.
            (with(&[(ThrottleReasons, 5.0)], &[]), &[]),
            (with(&[(ThrottleReasons, 65.0)], &[]), &["too-hot"]),
            // What follows an error does not hide it.
            (with(&[], &[(45, 3), (79, 1)]), &["xid-45", "xid-79"]),
        ] {
            assert_eq!(names(&sample), expected, "{sample:?}");
        }
    }

    #[test]
    fn an_error_after_which_nvidia_asks_for_a_reset_keeps_runs_away_until_there_was_one() {
        for (xid, needs_reset) in [
            (31, false),
            (94, false),
            (136, true),
            (155, true),
            (156, true),
        ] {
            let faults = of_device(&DeviceSample {
                errors: BTreeMap::from([(xid, 1)]),
                ..device(DeviceCondition::Answers)
            });
            assert_eq!(faults[0].needs_reset, needs_reset, "{xid}");
            let advice = faults[0].words.contains("nvidia-smi --gpu-reset");
            assert_eq!(advice, needs_reset, "{}", faults[0].words);
        }
    }

    #[test]
    fn what_the_driver_asks_for_after_any_error_is_told() {
        for (action, advice) in [
            (0.0, None),
            (1.0, Some("--gpu-reset")),
            (2.0, Some("restart the node")),
            // What is to be drained can go on by itself.
            (3.0, None),
            (4.0, Some("--gpu-reset")),
        ] {
            let faults = of_device(&DeviceSample {
                values: BTreeMap::from([
                    (Quantity::RecoveryAction, action),
                    (
                        Quantity::RowsPending,
                        if advice.is_some() { 1.0 } else { 0.0 },
                    ),
                ]),
                ..device(DeviceCondition::Answers)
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
    fn the_advice_to_reset_a_device_names_its_board_as_the_driver_does() {
        let broken = |board: Option<&str>| DeviceSample {
            board: board.map(str::to_owned),
            errors: BTreeMap::from([(119, 1)]),
            ..device(DeviceCondition::Silent)
        };
        for (board, named) in [(None, "GPU-1"), (Some("GPU-7"), "GPU-7")] {
            let faults = of_device(&broken(board));
            assert_eq!(faults.len(), 2);
            for fault in faults {
                let command = format!("nvidia-smi --gpu-reset -i {named}, ");
                assert!(fault.words.contains(&command), "{}", fault.words);
            }
        }
    }

    #[test]
    fn a_device_is_taken_by_strangers_who_compute_and_not_by_a_screen_or_its_owner() {
        let process = |user: &str, is_computing| ForeignProcess {
            device: "GPU-1".to_owned(),
            process: 41,
            operating_system_user: user.to_owned(),
            is_of_own_user: false,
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
    fn gpus_that_runs_cannot_have_are_told_with_why_and_what_to_do() {
        let words = |unusable: &[(&str, &str)]| {
            let unusable = unusable.iter().map(|(what, remedy)| Unusable {
                what: (*what).to_owned(),
                remedy: (*remedy).to_owned(),
            });
            let sample = Sample {
                missing_devices: 2,
                unusable: unusable.collect(),
                ..Sample::default()
            };
            seen(&sample, Troubles::default(), |_| false)[0]
                .words
                .clone()
        };
        let told = words(&[("GPU 0 has fallen off the bus", "restart the node")]);
        assert!(
            told.contains("GPU 0 has fallen off the bus: restart the node."),
            "{told}"
        );
        assert!(words(&[]).contains("see dmesg"));
    }

    #[test]
    fn a_disk_is_nearly_full_by_its_size_and_a_large_one_by_what_a_run_needs() {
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
    fn a_fault_is_news_when_it_comes_or_goes_for_good_or_happens_again() {
        let mut faults = Faults::default();
        let mut look = |errors: &[(u64, u64)], at_s: u64| {
            let sample = of(DeviceSample {
                errors: errors.iter().copied().collect(),
                ..device(DeviceCondition::Answers)
            });
            let is_news = faults.look(&sample, Troubles::default(), |_| false, at(at_s));
            let since = faults.told().map(|(_, since_us)| since_us / SECOND_US);
            (is_news, since.collect::<Vec<_>>())
        };
        assert_eq!(look(&[], 1), (false, vec![]));
        assert_eq!(look(&[(79, 1)], 2), (true, vec![2]));
        assert_eq!(look(&[(79, 1)], 3), (false, vec![2]));
        assert_eq!(look(&[(79, 9)], 61), (false, vec![2]));
        assert_eq!(look(&[(79, 10)], 62), (true, vec![62]));
        // Whoever begins anew hears nothing of it, and it is as broken as before.
        assert_eq!(look(&[], 4_000), (false, vec![62]));
    }

    #[test]
    fn a_node_whose_disk_has_room_again_is_well_within_seconds() {
        let mut faults = Faults::default();
        let mut look = |free_mib, at_s: u64| {
            let host = HostSample {
                disk_free_mib: Some(free_mib),
                disk_total_mib: Some(1_000),
                ..HostSample::default()
            };
            let sample = Sample {
                host,
                ..Sample::default()
            };
            faults.look(&sample, Troubles::default(), |_| false, at(at_s));
            faults.told().count()
        };
        let told = [(0, 1), (500, 5), (500, 6)].map(|(free_mib, at_s)| look(free_mib, at_s));
        assert_eq!(told, [1, 1, 0]);
    }

    /// With so many programs of a stranger on a device.
    fn used_by(jobs: u32) -> Sample {
        let job = |number| ForeignProcess {
            device: "GPU-1".to_owned(),
            process: number,
            operating_system_user: "ben".to_owned(),
            is_of_own_user: false,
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
    fn a_stranger_who_stays_is_told_of_and_the_last_of_an_ended_run_is_not() {
        let mut faults = Faults::default();
        let mut look = |jobs: u32, at_s: u64| {
            let is_news = faults.look(&used_by(jobs), Troubles::default(), |_| false, at(at_s));
            let told = faults.told().map(|(fault, _)| fault.words.clone());
            (is_news, told.collect::<Vec<_>>())
        };
        // Gone before it was told of, it begins anew.
        assert_eq!(look(1, 1), (false, vec![]));
        assert_eq!(look(0, 5), (false, vec![]));
        assert_eq!(look(9, 6), (false, vec![]));
        assert_eq!(look(9, 10), (false, vec![]));
        let words = "it is used beside the platform, by job-0 of ben, job-1 of ben, job-2 of ben and 6 more";
        assert_eq!(look(9, 11), (true, vec![words.to_owned()]));
        assert_eq!(look(9, 12), (false, vec![words.to_owned()]));
    }

    #[test]
    fn a_stranger_keeps_a_device_while_an_agent_that_starts_anew_asks_who_that_is() {
        let mut faults = Faults::default();
        for at_s in [1, 6] {
            faults.look(&used_by(1), Troubles::default(), |_| false, at(at_s));
        }
        let mut faults = faults.of_before(at(3_600));
        // Its user's name comes from a directory, and is not there at the first look.
        for (jobs, at_s) in [(0, 3_601), (1, 3_603), (0, 3_662)] {
            let is_news = faults.look(&used_by(jobs), Troubles::default(), |_| false, at(at_s));
            assert_eq!((is_news, faults.told().count()), (false, 1), "{at_s}");
        }
        assert!(faults.look(&used_by(0), Troubles::default(), |_| false, at(3_663)));
    }

    #[test]
    fn a_driver_that_hangs_and_an_agent_that_starts_anew_make_no_old_fault_new() {
        let with = |condition, throttled: f64| {
            of(DeviceSample {
                values: BTreeMap::from([(Quantity::ThrottleReasons, throttled)]),
                ..device(condition)
            })
        };
        let broken = with(DeviceCondition::Answers, 64.0);
        let silent = with(DeviceCondition::Unknown, 0.0);
        let mut faults = Faults::default();
        let mut look = |is_anew: bool, sample: &Sample, now| {
            if is_anew {
                let kept = serde_json::to_vec(&faults).unwrap();
                let kept = serde_json::from_slice::<Faults>(&kept).unwrap();
                faults = kept.of_before(now);
            }
            let is_news = faults.look(sample, Troubles::default(), |_| false, now);
            let since = faults.told().map(|(_, since_us)| since_us / SECOND_US);
            (is_news, since.collect::<Vec<_>>())
        };
        assert_eq!(look(true, &broken, at(100)), (true, vec![100]));
        assert_eq!(look(true, &silent, at(900)), (true, vec![100, 900]));
        assert_eq!(look(true, &broken, at(901)), (false, vec![100, 900]));
        assert_eq!(look(false, &broken, at(906)), (true, vec![100]));
        // Somebody sets the clock back: that makes it last no longer.
        let well = with(DeviceCondition::Answers, 0.0);
        let set_back = |seconds| Now {
            wall_us: 0,
            ..at(seconds)
        };
        assert_eq!(look(false, &well, set_back(965)), (false, vec![100]));
        assert_eq!(look(false, &well, set_back(966)), (true, vec![]));
    }

    #[test]
    fn an_error_that_happens_again_after_the_agent_began_anew_is_news() {
        let sample = |times| {
            of(DeviceSample {
                errors: BTreeMap::from([(79, times)]),
                ..device(DeviceCondition::Answers)
            })
        };
        let mut faults = Faults::default();
        assert!(faults.look(&sample(1), Troubles::default(), |_| false, at(1)));
        let mut faults = faults.of_before(at(899));
        assert!(faults.look(&sample(1), Troubles::default(), |_| false, at(900)));
        assert!(!faults.look(&sample(1), Troubles::default(), |_| false, at(901)));
    }

    #[test]
    fn what_befell_a_device_explains_the_end_of_who_held_it_for_a_minute() {
        let mut faults = Faults::default();
        let sample = |errors: &[(u64, u64)]| {
            of(DeviceSample {
                errors: errors.iter().copied().collect(),
                ..device(DeviceCondition::Answers)
            })
        };
        faults.look(&sample(&[(31, 1)]), Troubles::default(), |_| false, at(1));
        // A program's own mistake.
        assert_eq!(faults.explain(&["GPU-1"], at(1)), None);
        faults.look(
            &sample(&[(31, 1), (79, 1)]),
            Troubles::default(),
            |_| false,
            at(2),
        );
        let mut contained = Faults::default();
        contained.look(&sample(&[(94, 1)]), Troubles::default(), |_| false, at(2));
        assert!(contained.explain(&["GPU-1"], at(2)).is_some());
        assert!(contained.told().all(|(fault, _)| !fault.needs_reset));
        let explained = faults.explain(&["GPU-0", "GPU-1"], at(3));
        assert!(explained.is_some_and(|why| why.starts_with("GPU-1: it fell off the bus")));
        assert_eq!(faults.explain(&["GPU-2"], at(3)), None);
        assert_eq!(faults.explain(&["GPU-1"], at(62)), None);
        // Another one of the same burst.
        contained.look(&sample(&[(94, 2)]), Troubles::default(), |_| false, at(50));
        assert!(contained.explain(&["GPU-1"], at(70)).is_some());
    }

    #[test]
    fn a_device_that_a_killed_run_still_holds_is_in_trouble() {
        let hung = [Hung {
            device: "GPU-1".to_owned(),
            key: "run-7-1-0".parse().unwrap(),
            process: 4711,
        }];
        let troubles = Troubles {
            hung: &hung,
            ..Troubles::default()
        };
        let faults = seen(&Sample::default(), troubles, |_| false);
        let fault = (faults[0].device.as_deref(), faults[0].name.as_str());
        assert_eq!(fault, (Some("GPU-1"), "driver"));
        let words = &faults[0].words;
        assert!(
            words.starts_with("process 4711 of run-7-1-0 was killed"),
            "{words}"
        );
    }

    #[test]
    fn programs_of_the_node_that_cannot_be_used_are_faults_of_all_of_it() {
        let troubles = Troubles {
            container_engine: Some("none answers"),
            container_toolkit: Some("it is too old"),
            ..Troubles::default()
        };
        let sample = Sample {
            driver_trouble: Some("its versions differ".to_owned()),
            missing_devices: 1,
            full_folder: Some("/var/lib/docker".into()),
            ..Sample::default()
        };
        let faults = seen(&sample, troubles, |_| false);
        let told = faults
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
        assert_eq!(told.collect::<Vec<_>>(), expected);
        assert_eq!(faults[2].words, "its versions differ");
    }
}
