//! Readings of a node, its GPUs and the processes on them.

use super::host::HostSample;
use super::quantities::Quantity;
use crate::UnusableGpu;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Whether a device can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DeviceCondition {
    #[default]
    Responsive,
    /// The driver hangs, so the device's state is unknown.
    Unknown,
    /// The driver works, but this device does not respond.
    Unresponsive,
    /// The device has "fallen off the bus": the driver can no longer reach it over PCIe.
    Lost,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct DeviceSample {
    pub device: String,
    pub condition: DeviceCondition,
    /// UUID of the physical GPU, if the device is a MIG instance.
    pub board: Option<String>,
    /// Index of the physical GPU in NVML and `nvidia-smi`, if known.
    pub board_number: Option<u32>,
    /// Readings. Unsupported quantities are omitted rather than zero.
    pub values: BTreeMap<Quantity, f64>,
    /// How often each XID (NVIDIA driver error code) has occurred since the agent started.
    pub errors: BTreeMap<u64, u64>,
    /// Whether the driver fails to report per-process memory use.
    pub lacks_process_memory: bool,
    /// Whether the GPU has not joined its NVSwitch fabric, which prevents CUDA programs from starting.
    pub lacks_fabric: bool,
    /// Whether the GPU shares the host's memory.
    pub is_integrated: bool,
}

impl DeviceSample {
    pub(super) fn without_readings(device: &str, condition: DeviceCondition) -> Self {
        Self {
            device: device.to_owned(),
            condition,
            ..Self::default()
        }
    }

    pub fn value(&self, quantity: Quantity) -> Option<f64> {
        self.values.get(&quantity).copied()
    }
}

/// A GPU process that does not belong to any run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignProcess {
    pub device: String,
    pub process: u32,
    pub operating_system_user: String,
    pub is_agent_user: bool,
    pub command: String,
    /// GPU memory use, if the driver reports it.
    pub memory_mib: Option<u64>,
    /// True for a compute process, false for a graphics-only process such as a display server.
    pub is_computing: bool,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Sample {
    pub devices: Vec<DeviceSample>,
    pub host: HostSample,
    /// GPU processes outside the platform.
    pub foreign: Vec<ForeignProcess>,
    /// Driver problem that prevents GPU use, with its remedy.
    pub driver_problem: Option<String>,
    /// Number of installed GPUs that the driver does not expose, or that are in MIG mode without instances.
    pub missing_devices: usize,
    /// Known reasons for the missing GPUs.
    pub unusable: BTreeSet<UnusableGpu>,
    /// Docker's data folder, if its disk is nearly full.
    pub full_folder: Option<PathBuf>,
}

/// A process that the driver lists on a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GpuProcess {
    pub(super) device: String,
    pub(super) process: u32,
    /// GPU memory use, if the driver reports it.
    pub(super) memory_mib: Option<u64>,
    pub(super) is_computing: bool,
}
