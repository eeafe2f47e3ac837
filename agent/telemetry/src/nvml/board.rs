//! One physical GPU (board). Each has a worker thread, so that a hung call does not block queries to the others.

use super::super::quantities::Quantity;
use super::super::{DeviceCondition, DeviceSample};
use super::raw;
use crate::UnusableGpu;
use crate::model_names::shorten;
use crate::sample::GpuProcess;
use agent_core::{Device, DeviceTopology};
use agent_host::info;
use nvml_wrapper::Nvml;
use nvml_wrapper::enum_wrappers::device::{Clock, PcieUtilCounter};
use nvml_wrapper::enums::device::{SampleValue, UsedGpuMemory};
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::struct_wrappers::device::ProcessInfo;
use nvml_wrapper::structs::device::FieldId;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

/// Maximum delay between checks of whether a slow GPU responds quickly again.
const MAX_RECOVERY_DELAY: Duration = Duration::from_secs(10);

type BoardQuery<'nvml> = Box<dyn FnOnce(&Board<'nvml>) + Send + 'nvml>;

/// A physical GPU whose worker thread is still opening it through NVML.
pub(super) struct PendingBoard<'nvml> {
    queries: mpsc::Sender<BoardQuery<'nvml>>,
    opened: mpsc::Receiver<Result<Arc<Board<'nvml>>, NvmlError>>,
}

impl<'nvml> PendingBoard<'nvml> {
    /// Starts opening board `number`. `timeout` applies to later queries.
    pub(super) fn begin<'scope>(
        nvml: &'nvml Nvml,
        number: u32,
        timeout: Duration,
        scope: &'scope Scope<'scope, 'nvml>,
    ) -> Self {
        let (queries, query_receiver) = mpsc::channel::<BoardQuery<'nvml>>();
        let (open_result, opened) = mpsc::channel();
        let thread = thread::Builder::new().name(format!("nvml-{number}"));
        let spawned = thread.spawn_scoped(scope, move || {
            match Board::open(nvml, number, timeout).map(Arc::new) {
                Ok(board) => {
                    // Ignore send errors: if the caller has timed out, no queries follow.
                    let _ = open_result.send(Ok(Arc::clone(&board)));
                    for query in query_receiver {
                        query(&board);
                    }
                }
                Err(error) => {
                    let _ = open_result.send(Err(error));
                }
            }
        });
        if let Err(error) = spawned {
            tracing::warn!(number, %error, "failed to spawn the GPU worker thread");
        }
        Self { queries, opened }
    }

    /// Waits until the board is open or the deadline passes.
    pub(super) fn finish(self, deadline: Instant) -> Result<BoardWorker<'nvml>, NvmlError> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        match self.opened.recv_timeout(remaining) {
            Ok(Ok(board)) => Ok(BoardWorker {
                board,
                queries: self.queries,
                is_busy: Arc::default(),
            }),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(NvmlError::Timeout),
        }
    }
}

/// Handle to the thread that makes the NVML calls for one physical GPU.
pub(super) struct BoardWorker<'nvml> {
    pub(super) board: Arc<Board<'nvml>>,
    queries: mpsc::Sender<BoardQuery<'nvml>>,
    is_busy: Arc<AtomicBool>,
}

impl<'nvml> BoardWorker<'nvml> {
    pub(super) fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
    }

    /// Submits a query, or returns `None` if one is already in flight.
    pub(super) fn submit<T: Send + 'nvml>(
        &self,
        query: impl FnOnce(&Board<'nvml>) -> T + Send + 'nvml,
    ) -> Option<mpsc::Receiver<T>> {
        if self.is_busy.swap(true, Ordering::Relaxed) {
            return None;
        }
        let is_busy = Arc::clone(&self.is_busy);
        let (reply, response) = mpsc::channel();
        let query: BoardQuery<'nvml> = Box::new(move |board| {
            let started = Instant::now();
            let result = query(board);
            board.recover(started.elapsed());
            // Clear the flag before replying, because the reply may trigger the next query.
            is_busy.store(false, Ordering::Relaxed);
            // Ignore send errors: the caller may have timed out.
            let _ = reply.send(result);
        });
        self.queries.send(query).ok()?;
        Some(response)
    }
}

pub(super) struct Board<'nvml> {
    pub(super) number: u32,
    pub(super) uuid: String,
    pub(super) handle: nvml_wrapper::Device<'nvml>,
    /// Whether the GPU is split into MIG instances. Readings such as power then exist only for the whole GPU.
    is_mig: bool,
    /// Allocatable devices: the board itself, or its MIG instances.
    pub(super) devices: Vec<NvmlDevice<'nvml>>,
    /// Devices whose properties could not be read.
    pub(super) unusable: Vec<UnusableGpu>,
    timeout: Duration,
}

/// An allocatable device and its NVML handle.
pub(super) struct NvmlDevice<'nvml> {
    pub(super) device: Device,
    /// Whether the GPU shares the host's memory.
    pub(super) is_integrated: bool,
    /// MIG instance ids, or `None` for a whole board.
    pub(super) instance: Option<raw::MigInstance>,
    pub(super) handle: nvml_wrapper::Device<'nvml>,
}

impl<'nvml> Board<'nvml> {
    fn open(nvml: &'nvml Nvml, number: u32, timeout: Duration) -> Result<Self, NvmlError> {
        let handle = nvml.device_by_index(number)?;
        let uuid = handle.uuid()?;
        let is_mig = handle.mig_mode().is_ok_and(|mode| mode.current == 1);
        let handles: Vec<_> = if is_mig {
            // Skip MIG slots that cannot be opened, because empty slots are normal.
            let slots = 0..handle.mig_device_count().unwrap_or(0);
            let instances = slots.filter_map(|slot| handle.mig_device_by_index(slot).ok());
            instances.collect()
        } else {
            vec![nvml.device_by_index(number)?]
        };
        let mut unusable = Vec::new();
        let devices: Vec<NvmlDevice<'nvml>> = handles
            .into_iter()
            .filter_map(|handle| match describe(&handle) {
                Ok((device, is_integrated)) => Some(NvmlDevice {
                    device,
                    is_integrated,
                    instance: is_mig.then(|| raw::MigInstance::of(&handle)).flatten(),
                    handle,
                }),
                Err(error) => {
                    tracing::warn!(number, %error, "skipping device: failed to read its properties");
                    unusable.push(UnusableGpu::from_error(number, &error));
                    None
                }
            })
            .collect();
        Ok(Self {
            number,
            uuid,
            handle,
            is_mig,
            unusable,
            devices,
            timeout,
        })
    }

    pub(super) fn is_mig_without_instances(&self) -> bool {
        self.is_mig && self.devices.is_empty() && self.unusable.is_empty()
    }

    pub fn device(&self, id: &str) -> Option<&NvmlDevice<'nvml>> {
        self.devices.iter().find(|entry| entry.device.id == id)
    }

    /// After a slow query, probes with single calls until the board is fast again. A call to a failing board can take
    /// most of a minute and block the driver's other clients.
    fn recover(&self, mut took: Duration) {
        while took >= self.timeout {
            thread::sleep(took.min(MAX_RECOVERY_DELAY));
            let started = Instant::now();
            let _ = self.handle.memory_info();
            took = started.elapsed();
        }
    }

    /// Samples the board's devices and their processes.
    pub fn read(&self) -> Reading {
        let board_values = match self.is_mig {
            true => readings(&self.handle),
            false => BTreeMap::new(),
        };
        let sample = |entry: &NvmlDevice<'_>| {
            let mut sample = entry.sample(self.is_mig);
            if self.is_mig && sample.condition == DeviceCondition::Responsive {
                for (quantity, value) in board_values
                    .iter()
                    .filter(|(entry, _)| !entry.is_per_instance())
                {
                    sample.values.entry(*quantity).or_insert(*value);
                }
            }
            sample
        };
        let mut devices: Vec<DeviceSample> = self.devices.iter().map(sample).collect();
        let processes = self.processes(|_| true);
        let lacks_fabric = raw::lacks_fabric(&self.handle);
        for device in &mut devices {
            device.lacks_fabric = lacks_fabric;
            let mut on_device = processes
                .iter()
                .filter(|entry| entry.device == device.device);
            device.lacks_process_memory = on_device.any(|entry| entry.memory_mib.is_none());
        }
        Reading { devices, processes }
    }

    /// Returns the processes on the devices selected by `filter`.
    pub fn processes(&self, filter: impl Fn(&str) -> bool) -> Vec<GpuProcess> {
        let found = self.devices.iter().filter(|entry| filter(&entry.device.id));
        found.flat_map(NvmlDevice::processes).collect()
    }

    /// Limits a cgroup's use of a device's memory.
    pub fn limit(&self, device: &str, cgroup: &Path, limit_mib: u64) -> Result<(), String> {
        let found = self.device(device);
        let found = found.ok_or_else(|| format!("device {device} not found"))?;
        raw::limit_memory(&found.handle, cgroup, limit_mib << 20).map_err(|error| error.to_string())
    }
}

impl NvmlDevice<'_> {
    /// Samples the device, omitting unsupported readings.
    fn sample(&self, is_mig_instance: bool) -> DeviceSample {
        use crate::Quantity as Q;
        let handle = &self.handle;
        let without = |condition| DeviceSample::without_readings(&self.device.id, condition);
        let memory = handle.memory_info();
        if matches!(memory, Err(NvmlError::GpuLost)) {
            return without(DeviceCondition::Lost);
        }
        let mut values = readings(handle);
        if memory.is_err() && values.is_empty() {
            // Every call failed. Report a physical GPU as lost if the driver cannot find it by UUID. Do not do so for
            // a MIG instance, which may only have been repartitioned.
            let known = handle.nvml().device_by_uuid(self.device.id.as_str());
            return without(match known {
                Err(NvmlError::NotFound | NvmlError::GpuLost) if !is_mig_instance => {
                    DeviceCondition::Lost
                }
                _ => DeviceCondition::Unresponsive,
            });
        }
        let memory = memory.ok();
        let mib = |of: fn(&nvml_wrapper::struct_wrappers::device::MemoryInfo) -> u64| {
            memory.as_ref().map(|memory| (of(memory) >> 20) as f64)
        };
        let memory_values = [
            (Q::MemoryTotal, mib(|memory| memory.total)),
            (Q::MemoryUsed, mib(|memory| memory.used)),
            (Q::MemoryReserved, mib(|memory| memory.reserved)),
            (Q::MemoryFree, mib(|memory| memory.free)),
        ];
        let memory_values = memory_values.into_iter();
        values.extend(memory_values.filter_map(|(quantity, value)| Some((quantity, value?))));
        DeviceSample {
            values,
            is_integrated: self.is_integrated,
            ..without(DeviceCondition::Responsive)
        }
    }

    fn processes(&self) -> Vec<GpuProcess> {
        let mut found = self.process_usage();
        let known_bytes = found.values().filter_map(|(memory, _)| *memory).sum();
        let mut unknown = found.values_mut().filter(|(memory, _)| memory.is_none());
        // If only one process has unknown usage and the process list is unchanged, it gets the unaccounted memory.
        if let (Some((memory, _)), None) = (unknown.next(), unknown.next()) {
            let used = self.handle.memory_info().ok().map(|memory| memory.used);
            let rest = used.map(|used| used.saturating_sub(known_bytes));
            *memory = rest;
            if !self.process_usage().keys().eq(found.keys()) {
                found = self.process_usage();
            }
        }
        found
            .into_iter()
            .map(|(process, (bytes, is_computing))| GpuProcess {
                device: self.device.id.clone(),
                process,
                memory_mib: bytes.map(|bytes| bytes >> 20),
                is_computing,
            })
            .collect()
    }

    /// Returns, by PID, the memory use in bytes and whether the process is a compute process. Memory is counted once
    /// even if a process appears in several of the compute, MPS and graphics lists.
    fn process_usage(&self) -> BTreeMap<u32, (Option<u64>, bool)> {
        let lists = [
            (raw::COMPUTE, true),
            (raw::MPS, true),
            (raw::GRAPHICS, false),
        ];
        let mut by_process = BTreeMap::<u32, (Option<u64>, bool)>::new();
        for (list, is_computing) in lists {
            let processes = raw::processes(&self.handle, list);
            for process in processes.into_iter().flatten() {
                let (memory, computes) = by_process.entry(process.pid).or_default();
                *memory = (*memory).max(memory_bytes(&process));
                *computes |= is_computing;
            }
        }
        by_process
    }
}

/// Reads all supported quantities except memory use.
fn readings(handle: &nvml_wrapper::Device<'_>) -> BTreeMap<Quantity, f64> {
    use crate::Quantity as Q;
    let rates = handle.utilization_rates().ok();
    let to_f64 = |value: Result<u32, NvmlError>| value.ok().map(f64::from);
    let links = raw::nvlink_bytes(handle);
    // Use the PCIe throughput that the driver measures over 20 ms. Its 32-bit byte counter wraps too fast.
    let pcie =
        |direction| to_f64(handle.pcie_throughput(direction)).map(|kilobytes| kilobytes * 1_000.0);
    let mut values: BTreeMap<Q, f64> = [
        (Q::Utilization, rates.as_ref().map(|rates| rates.gpu.into())),
        (
            Q::MemoryUtilization,
            rates.as_ref().map(|rates| rates.memory.into()),
        ),
        (
            Q::Power,
            to_f64(handle.power_usage()).map(|milliwatts| milliwatts / 1_000.0),
        ),
        (Q::Temperature, raw::temperature(handle).ok()),
        (Q::SmClock, to_f64(handle.clock_info(Clock::SM))),
        (Q::MemoryClock, to_f64(handle.clock_info(Clock::Memory))),
        (
            Q::ThrottleReasons,
            raw::clock_event_reasons(handle)
                .ok()
                .map(|reasons| reasons as f64),
        ),
        (Q::NvlinkSent, links.map(|(sent, _)| sent as f64)),
        (
            Q::NvlinkReceived,
            links.map(|(_, received)| received as f64),
        ),
        (Q::PcieSent, pcie(PcieUtilCounter::Send)),
        (Q::PcieReceived, pcie(PcieUtilCounter::Receive)),
    ]
    .into_iter()
    .filter_map(|(quantity, value)| Some((quantity, value?)))
    .collect();
    values.extend(fields(handle));
    values
}

fn fields(handle: &nvml_wrapper::Device<'_>) -> Vec<(Quantity, f64)> {
    let requested: Vec<(Quantity, FieldId)> = Quantity::ALL
        .iter()
        .filter_map(|info| Some((info.quantity, FieldId(info.field?))))
        .collect();
    let fields: Vec<FieldId> = requested
        .iter()
        .map(|(_, field)| FieldId(field.0))
        .collect();
    let results = handle.field_values_for(&fields).unwrap_or_default();
    requested
        .into_iter()
        .zip(results)
        .filter_map(|((quantity, _), result)| {
            let value = match result.ok()?.value.ok()? {
                SampleValue::F64(value) => value,
                SampleValue::U32(value) => value.into(),
                SampleValue::U64(value) => value as f64,
                SampleValue::I64(value) => value as f64,
            };
            Some((quantity, value))
        })
        .collect()
}

fn memory_bytes(process: &ProcessInfo) -> Option<u64> {
    match process.used_gpu_memory {
        UsedGpuMemory::Used(bytes) => Some(bytes),
        UsedGpuMemory::Unavailable => None,
    }
}

/// Reads a device's properties, except index and topology, and whether it is integrated. An integrated GPU shares the
/// host's memory, and `nvmlDeviceGetMemoryInfo_v2` returns "not supported" for it.
fn describe(handle: &nvml_wrapper::Device<'_>) -> Result<(Device, bool), NvmlError> {
    let (memory_mib, is_integrated) = match handle.memory_info() {
        Ok(memory) => (memory.total >> 20, false),
        Err(NvmlError::NotSupported) => (info::detect().memory_mib, true),
        Err(error) => return Err(error),
    };
    let device = Device {
        id: handle.uuid()?,
        index: 0,
        model: shorten(&handle.name()?, memory_mib),
        memory_mib,
        simulated: false,
        wiring: DeviceTopology::default(),
    };
    Ok((device, is_integrated))
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Reading {
    pub(crate) devices: Vec<DeviceSample>,
    pub(crate) processes: Vec<GpuProcess>,
}
