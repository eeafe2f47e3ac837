//! Readings of a node, its GPUs and the processes on them.

use super::host::HostSample;
use super::quantities::Quantity;
use crate::UnusableGpu;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Whether a device can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DeviceCondition {
    /// It answers.
    #[default]
    Responsive,
    /// The driver hangs: nothing is known of it.
    Unknown,
    /// The driver speaks of others, and this one does not answer.
    Unresponsive,
    /// It has fallen off the bus.
    Lost,
}

/// One reading of one device.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct DeviceSample {
    /// Device id.
    pub device: String,
    /// Whether it could be read.
    pub condition: DeviceCondition,
    /// UUID of the board that it is cut from; absent: it is one.
    pub board: Option<String>,
    /// Its board's number, as the driver and `nvidia-smi` count; absent: not known.
    pub board_number: Option<u32>,
    /// What was read. What the device does not support is absent, never zero.
    pub values: BTreeMap<Quantity, f64>,
    /// Critical errors (XID) that the driver told of since the agent began, and how often.
    pub errors: BTreeMap<u64, u64>,
    /// The driver does not tell how much of its memory each program there holds.
    pub lacks_process_memory: bool,
    /// It is not joined to the NVSwitches that it hangs on, and programs do not start there.
    pub lacks_fabric: bool,
    /// It has the machine's memory, and none of its own.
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

    /// One of its readings.
    pub fn value(&self, quantity: Quantity) -> Option<f64> {
        self.values.get(&quantity).copied()
    }
}

/// A process on one of our devices that belongs to no attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignProcess {
    /// Device id.
    pub device: String,
    /// Process id.
    pub process: u32,
    /// Its user's name.
    pub operating_system_user: String,
    /// Whether the agent is the same user's.
    pub is_agent_user: bool,
    /// Its command, short.
    pub command: String,
    /// On the device; absent: the driver does not tell.
    pub memory_mib: Option<u64>,
    /// It computes there; else it only draws, as a screen does.
    pub is_computing: bool,
}

/// One reading of the node.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Sample {
    /// Each device.
    pub devices: Vec<DeviceSample>,
    /// The machine.
    pub host: HostSample,
    /// Off-platform use.
    pub foreign: Vec<ForeignProcess>,
    /// Why programs cannot use the devices that there should be, and what to do.
    pub driver_problem: Option<String>,
    /// Boards that are in the machine, and that the driver does not offer or that are to be cut and are not.
    pub missing_devices: usize,
    /// Why, as far as the driver says.
    pub unusable: BTreeSet<UnusableGpu>,
    /// Where the container engine keeps what it has, if that disk is nearly full.
    pub full_folder: Option<PathBuf>,
}

/// A process that a device shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GpuProcess {
    pub(super) device: String,
    pub(super) process: u32,
    /// Absent: the driver does not tell.
    pub(super) memory_mib: Option<u64>,
    pub(super) is_computing: bool,
}
