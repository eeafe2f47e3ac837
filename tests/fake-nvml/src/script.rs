//! Schema of `script.json`, in which a test defines the library's responses.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// Driver and GPU state of the simulated machine.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Script {
    /// The value that `nvmlSystemGetDriverVersion` returns.
    pub driver_version: String,
    /// The value that `nvmlSystemGetCudaDriverVersion_v2` returns, such as 13000 for CUDA 13.0.
    pub cuda_version: i32,
    /// Physical GPUs, by index.
    pub devices: Vec<Board>,
    /// NVML functions that hang until the test removes them from this list.
    pub hangs: BTreeSet<String>,
    /// NVML functions that fail for every device, each with the `nvmlReturn_t` error that it returns.
    pub fails: BTreeMap<String, u32>,
    /// Events in delivery order. Each is delivered once.
    pub events: Vec<Event>,
    /// Whether the kernel's `dmem` controller (Linux 6.14+) accounts for device memory instead of the driver.
    pub has_dmem: bool,
}

impl Default for Script {
    fn default() -> Self {
        Self {
            driver_version: "580.95.05".to_owned(),
            cuda_version: 13_000,
            devices: Vec::new(),
            hangs: BTreeSet::new(),
            fails: BTreeMap::new(),
            events: Vec::new(),
            has_dmem: false,
        }
    }
}

/// A physical GPU. Readings that are `None` are reported as not supported.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Board {
    /// UUID of the form `GPU-…`.
    pub uuid: String,
    /// Product name.
    pub name: String,
    /// PCI address, such as `00000000:17:00.0`.
    pub bus_id: String,
    /// Whether the GPU uses host memory. If so, memory queries are not supported.
    pub is_integrated: bool,
    pub memory_mib: u64,
    /// Memory in use. Defaults to the sum over `processes`.
    pub memory_used_mib: Option<u64>,
    /// Memory reserved by the driver.
    pub memory_reserved_mib: u64,
    /// Compute utilisation.
    pub utilization_percent: Option<u32>,
    /// Memory bandwidth utilisation.
    pub memory_utilization_percent: Option<u32>,
    pub power_milliwatts: Option<u32>,
    /// Core temperature.
    pub temperature_celsius: Option<u32>,
    /// Streaming multiprocessor clock rate.
    pub sm_clock_mhz: Option<u32>,
    pub memory_clock_mhz: Option<u32>,
    /// Bits of `nvmlClocksThrottleReasons`.
    pub throttle_reasons: Option<u64>,
    /// PCIe transmit rate in KB/s.
    pub pcie_sent: Option<u32>,
    /// PCIe receive rate in KB/s.
    pub pcie_received: Option<u32>,
    /// Field values by `NVML_FI_DEV_…` ID.
    pub fields: BTreeMap<u32, u64>,
    /// Whether the GPU has fallen off the bus, so that every call fails with `NVML_ERROR_GPU_IS_LOST`.
    pub is_lost: bool,
    /// NVML functions that hang on this GPU until the test removes them from this list.
    pub hangs: BTreeSet<String>,
    /// NVML functions that fail on this GPU, each with the `nvmlReturn_t` error that it returns.
    pub fails: BTreeMap<String, u32>,
    /// Processes using this GPU.
    pub processes: Vec<Process>,
    /// MIG instances by slot, or `None` if MIG is disabled.
    pub slices: Option<Vec<Slice>>,
    /// Remote PCI address of each NVLink. An empty string means that the link is down.
    pub links: Vec<String>,
    /// The only `nvmlGpuFabricInfoV_t` version accepted. `None` accepts versions 2 and 3.
    pub fabric_version: Option<u32>,
    /// `nvmlGpuFabricState_t`: 0 without NVSwitches, 3 once fabric registration has completed.
    pub fabric_state: u8,
    /// Result of fabric registration, as an `nvmlReturn_t`.
    pub fabric_status: u32,
    /// Id of the GPU's PCIe switch. GPUs with the same id share a switch.
    pub pcie_switch: Option<u32>,
    /// Id of the GPU's NUMA node.
    pub numa_node: Option<u32>,
}

/// A MIG instance.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Slice {
    /// UUID of the form `MIG-…`.
    pub uuid: String,
    /// MIG profile, such as `1g.10gb`.
    pub profile: String,
    pub memory_mib: u64,
    /// Processes using the instance.
    pub processes: Vec<Process>,
}

/// A process on a device.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Process {
    /// Host PID.
    pub process: u32,
    /// Device memory in use, or `None` if the driver cannot report it.
    pub memory_mib: Option<u64>,
    /// Whether the process is also listed as a graphics process.
    pub draws: bool,
    /// Whether the process is an MPS client.
    pub by_mps: bool,
}

/// A critical XID error.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Event {
    /// Index of the affected GPU in the script's `devices`.
    pub device: usize,
    /// Zero-based slot of the affected MIG instance, or `None` for a board-wide error.
    pub slice: Option<u32>,
    /// XID error code.
    pub xid: u64,
}
