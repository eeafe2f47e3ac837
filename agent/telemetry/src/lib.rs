//! What this node has and how busy it is: devices (NVML or simulated), host, foreign processes.
//!
//! Calls block (NVML does), so the supervisor makes them from a blocking thread.

mod cuda_indices;
pub mod health;
pub mod host;
mod model_names;
mod nvml;
pub mod off_platform;
pub mod ownership;
pub mod process_tree;
pub mod prometheus;
mod quantities;
mod sample;
mod simulated;
mod topology;
mod unusable;
pub mod window;

pub use cuda_indices::CudaIndices;
pub use host::HostSample;
pub use quantities::Quantity;
pub use sample::{DeviceCondition, DeviceSample, ForeignProcess, Sample};
pub use simulated::{SimulatedDevices, SimulatedDevicesError};
pub use unusable::Unusable;

use agent_core::{Device, HeldMemory, Key, MemoryCap};
use agent_host::cgroups::{DEVICE_MEMORY, TREE, hand_on};
use agent_host::info::has_unified_control_groups;
use host::Host;
use nvml::{NoDevices, NvmlThread};
use ownership::{Once, ProcFolder, Processes, Users, owner};
use platform_transport::Backoff;
use sample::Observed;
use simulated::readings;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// A driver's own numbers are averages over up to a second.
const READ_DRIVER_EVERY: Duration = Duration::from_secs(1);
/// The coordinator hears of so much at once: a thousand nodes must not keep it busy with temperatures.
const TELL_EVERY: Duration = Duration::from_secs(10);
const READ_FILE_EVERY: Duration = Duration::from_millis(500);
/// After the start of a node its driver may be late by minutes, and it may be installed by hand much later.
const FIRST_LOOK_FOR_MORE: Duration = Duration::from_secs(5);
const LONGEST_WITHOUT_LOOK: Duration = Duration::from_secs(600);

/// Where the devices of this node come from.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum DeviceSource {
    /// NVML where its library loads, else none.
    #[default]
    Auto,
    /// No devices, even where there are some.
    None,
    /// Made-up ones, marked so everywhere.
    Simulated {
        /// Like ones together.
        groups: Vec<SimulatedDevices>,
        /// A file that says how much they are used, read anew for each sample; absent: nothing is said.
        readings: Option<PathBuf>,
    },
}

/// Reads the node.
pub trait Telemetry: Send + Sync + 'static {
    /// The node's devices; the same list for the life of the agent.
    fn devices(&self) -> Vec<Device>;

    /// CUDA's index of each device.
    fn cuda_indices(&self) -> CudaIndices;

    /// Of the driver and the CUDA that it brings, for people; empty without one.
    fn driver_version(&self) -> String;

    /// Whether the driver offers devices that were not there when it was opened; absent: none is missing. Blocks for as
    /// long as opening it.
    fn offers_more(&self) -> Option<bool>;

    /// How often it is worth reading.
    fn sample_every(&self) -> Duration;

    /// How often it is worth telling the coordinator.
    fn tell_every(&self) -> Duration;

    /// One reading. `ours` are the root processes of live members: they, their descendants and their
    /// process groups are ours, every other process on a device is foreign.
    fn sample(&self, ours: &[(Key, u32)]) -> Sample;

    /// How a device keeps a workload to a part of its memory; simulated ones do not.
    fn memory_cap(&self, device: &str) -> Option<MemoryCap>;

    /// How much memory of these devices our members hold; none while that is not known.
    fn held_memory(
        &self,
        ours: &[(Key, u32)],
        devices: BTreeSet<String>,
    ) -> Option<Vec<HeldMemory>>;

    /// Has the driver hold a control group to so much memory of a device.
    ///
    /// # Errors
    ///
    /// In words, why it does not.
    fn limit_memory(
        &self,
        device: &str,
        control_group: &Path,
        limit_mib: u64,
    ) -> Result<(), String>;
}

/// Opens the node's devices. Blocks for as long as the driver needs, at most half a minute.
/// The free space is told of the disk with `folder`. Who `remembers` which devices there were, in that folder, believes in
/// them while the driver does not say.
pub fn open(
    source: &DeviceSource,
    node: &str,
    folder: &Path,
    remembers: bool,
) -> Arc<dyn Telemetry> {
    let devices = match source {
        DeviceSource::Auto => match NvmlThread::open(remembers.then_some(folder)) {
            Ok(nvml) => Devices::Real(Box::new(nvml)),
            Err(mut none) => {
                none.missing = none.missing.max(nvml::boards_in_machine());
                Devices::None(none)
            }
        },
        DeviceSource::None => Devices::None(NoDevices::default()),
        DeviceSource::Simulated { groups, readings } => Devices::Simulated {
            devices: simulated::devices(node, groups),
            readings: readings.clone(),
        },
    };
    let cuda_indices = match &devices {
        Devices::Real(nvml) => CudaIndices::new(nvml.cuda_indices()),
        Devices::None(_) | Devices::Simulated { .. } => CudaIndices::default(),
    };
    Arc::new(NodeTelemetry {
        cuda_indices,
        devices,
        host: Host::open(folder),
        users: Users::read(),
        folder: folder.to_owned(),
    })
}

/// Calls `found` once a driver that was late offers devices. Ends with the telemetry.
pub fn await_devices(telemetry: &Arc<dyn Telemetry>, found: fn()) {
    let telemetry = Arc::downgrade(telemetry);
    thread::spawn(move || {
        let backoff = Backoff::new(FIRST_LOOK_FOR_MORE, LONGEST_WITHOUT_LOOK);
        for retries in 0.. {
            thread::sleep(backoff.delay(retries));
            let offers_more = telemetry.upgrade().and_then(|now| now.offers_more());
            match offers_more {
                Some(true) => {
                    tracing::info!("the driver offers devices that were not there before");
                    return found();
                }
                Some(false) => {}
                None => return,
            }
        }
    });
}

#[derive(Debug)]
enum Devices {
    None(NoDevices),
    Simulated {
        devices: Vec<Device>,
        readings: Option<PathBuf>,
    },
    Real(Box<NvmlThread>),
}

/// The telemetry of this node.
#[derive(Debug)]
struct NodeTelemetry {
    devices: Devices,
    cuda_indices: CudaIndices,
    host: Host,
    users: Users,
    /// Where it is written down which devices there are.
    folder: PathBuf,
}

impl Telemetry for NodeTelemetry {
    fn devices(&self) -> Vec<Device> {
        match &self.devices {
            Devices::None(_) => Vec::new(),
            Devices::Simulated { devices, .. } => devices.clone(),
            Devices::Real(nvml) => nvml.devices().to_vec(),
        }
    }

    fn cuda_indices(&self) -> CudaIndices {
        self.cuda_indices.clone()
    }

    fn driver_version(&self) -> String {
        match &self.devices {
            Devices::Real(nvml) => nvml.driver_version().to_owned(),
            Devices::None(none) => none.driver_version.clone(),
            Devices::Simulated { .. } => String::new(),
        }
    }

    fn offers_more(&self) -> Option<bool> {
        match &self.devices {
            Devices::None(none) => (none.trouble.is_some() || none.missing > 0).then(|| {
                let opened = || NvmlThread::open(Some(&self.folder));
                !NvmlThread::is_stuck() && opened().is_ok_and(|nvml| nvml.trouble().is_none())
            }),
            Devices::Simulated { .. } => None,
            Devices::Real(nvml) => (nvml.missing() > 0).then(|| nvml.offers_more()),
        }
    }

    fn sample_every(&self) -> Duration {
        match &self.devices {
            // Who writes the file watches what comes of it.
            Devices::Simulated {
                readings: Some(_), ..
            } => READ_FILE_EVERY,
            _ => READ_DRIVER_EVERY,
        }
    }

    fn tell_every(&self) -> Duration {
        match &self.devices {
            Devices::Simulated {
                readings: Some(_), ..
            } => READ_FILE_EVERY,
            _ => TELL_EVERY,
        }
    }

    fn sample(&self, ours: &[(Key, u32)]) -> Sample {
        let (devices, foreign) = match &self.devices {
            Devices::None(_) => (Vec::new(), Vec::new()),
            Devices::Simulated { devices, readings } => {
                let told = readings.as_deref().map(readings::read).unwrap_or_default();
                let sample = |device: &Device| readings::sample(device, &told);
                (devices.iter().map(sample).collect(), Vec::new())
            }
            Devices::Real(nvml) => match nvml.read() {
                Some(reading) => {
                    let roots = ours.iter().map(|(_, root)| *root).collect();
                    let foreign = foreign(
                        reading.processes,
                        &roots,
                        &Once::of(&ProcFolder),
                        &self.users,
                    );
                    (reading.devices, foreign)
                }
                None => {
                    let unknown = |device: &Device| {
                        DeviceSample::without_readings(&device.id, DeviceCondition::Unknown)
                    };
                    (nvml.devices().iter().map(unknown).collect(), Vec::new())
                }
            },
        };
        let sample = Sample {
            devices,
            host: self.host.read(),
            foreign,
            driver_trouble: match &self.devices {
                Devices::None(none) => none.trouble.clone(),
                Devices::Simulated { .. } => None,
                Devices::Real(nvml) => nvml.trouble(),
            },
            missing_devices: match &self.devices {
                Devices::None(none) => none.missing,
                Devices::Simulated { .. } => 0,
                Devices::Real(nvml) => nvml.missing(),
            },
            unusable: match &self.devices {
                Devices::None(none) => none.unusable.clone(),
                Devices::Simulated { .. } => BTreeSet::new(),
                Devices::Real(nvml) => nvml.unusable().clone(),
            },
            full_folder: None,
        };
        self.cuda_indices.update(&sample);
        sample
    }

    fn memory_cap(&self, device: &str) -> Option<MemoryCap> {
        match &self.devices {
            Devices::Real(nvml) => nvml.memory_caps().get(device).map(|cap| match cap {
                // The driver speaks of the one tree for all, which older systems do not have.
                MemoryCap::ControlGroup if !has_unified_control_groups() => MemoryCap::Watch,
                cap => *cap,
            }),
            Devices::None(_) | Devices::Simulated { .. } => None,
        }
    }

    fn held_memory(
        &self,
        ours: &[(Key, u32)],
        devices: BTreeSet<String>,
    ) -> Option<Vec<HeldMemory>> {
        match &self.devices {
            Devices::Real(nvml) => {
                Some(held(nvml.processes(devices)?, ours, &Once::of(&ProcFolder)))
            }
            Devices::None(_) | Devices::Simulated { .. } => None,
        }
    }

    fn limit_memory(
        &self,
        device: &str,
        control_group: &Path,
        limit_mib: u64,
    ) -> Result<(), String> {
        match &self.devices {
            Devices::Real(nvml) => {
                // Engines hand it on to their containers, and service managers do not know it yet.
                hand_on(Path::new(TREE), control_group, &[DEVICE_MEMORY]);
                nvml.limit(device.to_owned(), control_group.into(), limit_mib)
            }
            Devices::None(_) | Devices::Simulated { .. } => {
                Err("it is not a real device".to_owned())
            }
        }
    }
}

/// The server of NVIDIA's Multi-Process Service is on a device for others, who are seen there themselves. The kernel
/// cuts names at 15 bytes.
const MPS_SERVER: &str = "nvidia-cuda-mps";

/// Those of the observed processes that belong to none of our members.
fn foreign(
    observed: Vec<Observed>,
    roots: &BTreeSet<u32>,
    processes: &dyn Processes,
    users: &Users,
) -> Vec<ForeignProcess> {
    observed
        .into_iter()
        .filter(|seen| owner(seen.process, roots, processes).is_none())
        .filter_map(|seen| {
            let process = processes.process(seen.process)?;
            let operating_system_user = users.name(process.user_id)?;
            (process.command != MPS_SERVER).then(|| ForeignProcess {
                device: seen.device,
                process: seen.process,
                operating_system_user,
                is_of_own_user: process.user_id == rustix::process::geteuid().as_raw(),
                command: process.command,
                memory_mib: seen.memory_mib,
                is_computing: seen.is_computing,
            })
        })
        .collect()
}

/// What the observed processes of our members hold, in sum for each member and device.
fn held(
    observed: Vec<Observed>,
    ours: &[(Key, u32)],
    processes: &dyn Processes,
) -> Vec<HeldMemory> {
    let keys: BTreeMap<u32, Key> = ours.iter().map(|(key, root)| (*root, *key)).collect();
    let roots = keys.keys().copied().collect();
    let mut sums = BTreeMap::<(Key, String), u64>::new();
    for seen in observed {
        let root = owner(seen.process, &roots, processes);
        if let Some(key) = root.and_then(|root| keys.get(&root)) {
            *sums.entry((*key, seen.device)).or_default() += seen.memory_mib.unwrap_or(0);
        }
    }
    sums.into_iter()
        .map(|((key, device), memory_mib)| HeldMemory {
            key,
            device,
            memory_mib,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_is_not_ours_is_told_with_its_user_and_command() {
        let observed = |process| Observed {
            device: "GPU-1".to_owned(),
            process,
            memory_mib: Some(512),
            is_computing: true,
        };
        let own = std::process::id();
        let gone = u32::MAX;
        let users = Users::read();
        let seen = foreign(
            vec![observed(own), observed(gone)],
            &BTreeSet::new(),
            &ProcFolder,
            &users,
        );
        assert_eq!(seen.len(), 1);
        assert_eq!((seen[0].process, seen[0].memory_mib), (own, Some(512)));
        assert!(!seen[0].command.is_empty() && !seen[0].operating_system_user.is_empty());
        assert!(seen[0].is_of_own_user);
        let ours = BTreeSet::from([own]);
        assert!(foreign(vec![observed(own)], &ours, &ProcFolder, &users).is_empty());
    }

    #[test]
    fn the_server_through_which_runs_share_a_device_is_nobodys_use_of_it() {
        struct Named(&'static str);
        impl Processes for Named {
            fn process(&self, _: u32) -> Option<ownership::Process> {
                Some(ownership::Process {
                    parent: 1,
                    group: 7,
                    user_id: 0,
                    command: self.0.to_owned(),
                })
            }

            fn mark(&self, _: u32) -> Option<Vec<u8>> {
                None
            }
        }
        let seen = |command| {
            let observed = Observed {
                device: "GPU-1".to_owned(),
                process: 7,
                memory_mib: Some(30),
                is_computing: true,
            };
            let roots = BTreeSet::new();
            foreign(vec![observed], &roots, &Named(command), &Users::read()).len()
        };
        assert_eq!([seen("python"), seen("nvidia-cuda-mps")], [1, 0]);
    }

    #[test]
    fn simulated_devices_have_a_sample_without_a_single_made_up_reading() {
        let source = DeviceSource::Simulated {
            groups: vec!["2xT4".parse().unwrap()],
            readings: None,
        };
        let telemetry = open(&source, "rig", Path::new("/"), false);
        assert_eq!(telemetry.devices().len(), 2);
        let sample = telemetry.sample(&[]);
        assert_eq!(sample.devices.len(), 2);
        assert_eq!(sample.devices[0].device, "SIM-rig-0");
        assert!(sample.devices.iter().all(|device| device.values.is_empty()));
        assert!(sample.host.memory_used_mib > 0);
        assert_eq!(telemetry.driver_version(), "");
        assert!(
            telemetry
                .devices()
                .iter()
                .all(|device| telemetry.memory_cap(&device.id).is_none())
        );
    }
}
