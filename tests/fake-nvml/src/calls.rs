//! The exported NVML functions: initialisation, system and device queries, NVLink, MIG and events. They follow NVIDIA's
//! API reference (<https://docs.nvidia.com/deploy/nvml-api/api/group__nvmlDeviceQueries.html>).
//!
//! A device handle is an integer. The upper bits hold the 1-based board index. The lowest byte holds the 1-based MIG
//! instance index, or 0 for the board itself.

#![allow(
    non_snake_case,
    non_upper_case_globals,
    clippy::missing_safety_doc,
    reason = "the names and the contract are those of nvml.h"
)]

use crate::instance::{folder as folder_of_library, next_event, script};
use crate::script::{Board, Process, Script, Slice};
use nvml_wrapper_sys::bindings::*;
use std::ffi::{CStr, c_char, c_int, c_uint, c_ulonglong};
use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Number of NVML event sets created so far, and thus the newest set's ID. Sets up to ID `FAILED_SETS` always fail.
static SETS: AtomicUsize = AtomicUsize::new(0);
static FAILED_SETS: AtomicUsize = AtomicUsize::new(0);

type NvmlResult = Result<(), nvmlReturn_t>;

const OK: nvmlReturn_t = nvmlReturn_enum_NVML_SUCCESS;
const INVALID: nvmlReturn_t = nvmlReturn_enum_NVML_ERROR_INVALID_ARGUMENT;
const NOT_SUPPORTED: nvmlReturn_t = nvmlReturn_enum_NVML_ERROR_NOT_SUPPORTED;
const NOT_FOUND: nvmlReturn_t = nvmlReturn_enum_NVML_ERROR_NOT_FOUND;
const TOO_SMALL: nvmlReturn_t = nvmlReturn_enum_NVML_ERROR_INSUFFICIENT_SIZE;

/// `NVML_NVLINK_MAX_LINKS` of nvml.h since driver 590.
const MAX_LINKS: c_uint = 36;
/// Interval at which a deliberately blocked NVML call rereads `script.json`.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// `NVML_VALUE_NOT_AVAILABLE`, reported when a process's memory usage is unknown.
const UNAVAILABLE: c_ulonglong = c_ulonglong::MAX;
/// `gpuInstanceId` for a process outside MIG or a board-wide error.
const NO_INSTANCE: c_uint = c_uint::MAX;

/// Hangs or fails if `script.json` says so for `call`. Otherwise runs `handler`.
fn respond(call: &str, handler: impl FnOnce(&Script) -> NvmlResult) -> nvmlReturn_t {
    respond_with_target(call, None, handler)
}

/// Like `respond`, but also hangs if `script.json` says so for the GPU `target`.
fn respond_with_target(
    call: &str,
    target: Option<nvmlDevice_t>,
    handler: impl FnOnce(&Script) -> NvmlResult,
) -> nvmlReturn_t {
    let hangs = |script: &Script| {
        let board = target.and_then(|target| script.devices.get(board_of(target)));
        script.hangs.contains(call) || board.is_some_and(|board| board.hangs.contains(call))
    };
    let mut script = script();
    while hangs(&script) {
        std::thread::sleep(POLL_INTERVAL);
        script = crate::instance::script();
    }
    if let Some(error) = script.fails.get(call) {
        return *error;
    }
    match handler(&script) {
        Ok(()) => OK,
        Err(error) => error,
    }
}

/// The physical GPU or MIG instance that an NVML device handle refers to.
struct Device<'a> {
    board: &'a Board,
    slice: Option<&'a Slice>,
}

impl Device<'_> {
    fn processes(&self) -> &[Process] {
        self.slice
            .map_or(&self.board.processes, |slice| &slice.processes)
    }

    /// Returns a measurement that only physical GPUs have, or `NOT_SUPPORTED` if it is absent or this is a MIG
    /// instance.
    fn reading<T>(&self, value: Option<T>) -> Result<T, nvmlReturn_t> {
        value.filter(|_| self.slice.is_none()).ok_or(NOT_SUPPORTED)
    }
}

fn handle(board: usize, slice: usize) -> nvmlDevice_t {
    (((board + 1) << 8) | slice) as nvmlDevice_t
}

fn board_of(device: nvmlDevice_t) -> usize {
    (device as usize >> 8).wrapping_sub(1)
}

fn device<'a>(script: &'a Script, target: nvmlDevice_t) -> Result<Device<'a>, nvmlReturn_t> {
    let board = script.devices.get(board_of(target)).ok_or(INVALID)?;
    let slice = match target as usize & 0xff {
        0 => None,
        position => Some(
            board
                .slices
                .as_ref()
                .and_then(|slices| slices.get(position - 1))
                .ok_or(INVALID)?,
        ),
    };
    Ok(Device { board, slice })
}

fn respond_for_device(
    call: &str,
    target: nvmlDevice_t,
    handler: impl FnOnce(&Device<'_>) -> NvmlResult,
) -> nvmlReturn_t {
    respond_with_target(call, Some(target), |script| {
        let device = device(script, target)?;
        if device.board.is_lost {
            return Err(nvmlReturn_enum_NVML_ERROR_GPU_IS_LOST);
        }
        match device.board.fails.get(call) {
            Some(error) => Err(*error),
            None => handler(&device),
        }
    })
}

/// `NVML_STRUCT_VERSION` of nvml.h.
const fn struct_version<T>(version: c_uint) -> c_uint {
    size_of::<T>() as c_uint | (version << 24)
}

/// SAFETY: `out` must be null or valid for writes, as NVML requires of its callers.
unsafe fn write_out<T>(out: *mut T, value: T) -> NvmlResult {
    if out.is_null() {
        return Err(INVALID);
    }
    unsafe { out.write(value) };
    Ok(())
}

/// SAFETY: `out` must be null or valid for writing `length` bytes.
unsafe fn write_c_string(out: *mut c_char, length: c_uint, text: &str) -> NvmlResult {
    if out.is_null() {
        return Err(INVALID);
    }
    if text.len() >= length as usize {
        return Err(TOO_SMALL);
    }
    unsafe {
        std::ptr::copy_nonoverlapping(text.as_ptr().cast(), out, text.len());
        out.add(text.len()).write(0);
    }
    Ok(())
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlInit_v2() -> nvmlReturn_t {
    respond("nvmlInit_v2", |_| Ok(()))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlShutdown() -> nvmlReturn_t {
    OK
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlSystemGetDriverVersion(
    version: *mut c_char,
    length: c_uint,
) -> nvmlReturn_t {
    respond("nvmlSystemGetDriverVersion", |script| unsafe {
        write_c_string(version, length, &script.driver_version)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlSystemGetCudaDriverVersion_v2(version: *mut c_int) -> nvmlReturn_t {
    respond("nvmlSystemGetCudaDriverVersion_v2", |script| unsafe {
        write_out(version, script.cuda_version)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetCount_v2(count: *mut c_uint) -> nvmlReturn_t {
    respond("nvmlDeviceGetCount_v2", |script| unsafe {
        write_out(count, script.devices.len() as c_uint)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetHandleByIndex_v2(
    index: c_uint,
    out: *mut nvmlDevice_t,
) -> nvmlReturn_t {
    let target = handle(index as usize, 0);
    respond_for_device("nvmlDeviceGetHandleByIndex_v2", target, |_| unsafe {
        write_out(out, target)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetHandleByUUID(
    uuid: *const c_char,
    out: *mut nvmlDevice_t,
) -> nvmlReturn_t {
    respond("nvmlDeviceGetHandleByUUID", |script| {
        if uuid.is_null() {
            return Err(INVALID);
        }
        // SAFETY: the caller passes a NUL-terminated string.
        let uuid = unsafe { CStr::from_ptr(uuid) }.to_bytes();
        let boards = script.devices.iter().enumerate();
        let mut all = boards.flat_map(|(index, board)| {
            let slices = board.slices.iter().flatten().zip(1..);
            let own = std::iter::once((board.uuid.as_bytes(), handle(index, 0)));
            own.chain(
                slices
                    .map(move |(slice, position)| (slice.uuid.as_bytes(), handle(index, position))),
            )
        });
        let (_, device) = all.find(|(own, _)| *own == uuid).ok_or(NOT_FOUND)?;
        if script.devices[board_of(device)].is_lost {
            return Err(nvmlReturn_enum_NVML_ERROR_GPU_IS_LOST);
        }
        unsafe { write_out(out, device) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetUUID(
    target: nvmlDevice_t,
    uuid: *mut c_char,
    length: c_uint,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetUUID", target, |device| {
        let own = device.slice.map_or(&device.board.uuid, |slice| &slice.uuid);
        unsafe { write_c_string(uuid, length, own) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetName(
    target: nvmlDevice_t,
    name: *mut c_char,
    length: c_uint,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetName", target, |device| {
        let own = match device.slice {
            Some(slice) => format!("{} MIG {}", device.board.name, slice.profile),
            None => device.board.name.clone(),
        };
        unsafe { write_c_string(name, length, &own) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetPciInfo_v3(
    target: nvmlDevice_t,
    out: *mut nvmlPciInfo_t,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetPciInfo_v3", target, |device| {
        let bus_id = device.reading(Some(&device.board.bus_id))?;
        unsafe { write_out(out, pci_info(bus_id)) }
    })
}

fn pci_info(bus_id: &str) -> nvmlPciInfo_t {
    // SAFETY: all zeros is a valid value of this struct.
    let mut info: nvmlPciInfo_t = unsafe { std::mem::zeroed() };
    let capacity = info.busId.len() - 1;
    for (position, byte) in info.busId.iter_mut().take(capacity).zip(bus_id.bytes()) {
        *position = byte as c_char;
    }
    info
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMemoryInfo_v2(
    request: nvmlDevice_t,
    out: *mut nvmlMemory_v2_t,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetMemoryInfo_v2", request, |device| {
        if device.board.is_integrated {
            return Err(NOT_SUPPORTED);
        }
        // SAFETY: the caller passes null or a valid pointer.
        let request = unsafe { out.as_ref() }.ok_or(INVALID)?;
        if request.version != struct_version::<nvmlMemory_v2_t>(2) {
            return Err(nvmlReturn_enum_NVML_ERROR_ARGUMENT_VERSION_MISMATCH);
        }
        let sum = |processes: &[Process]| -> u64 {
            processes
                .iter()
                .filter_map(|process| process.memory_mib)
                .sum()
        };
        let (total, used, reserved) = match device.slice {
            Some(slice) => (slice.memory_mib, sum(&slice.processes), 0),
            None => {
                let board = device.board;
                let used = board.memory_used_mib.unwrap_or(sum(&board.processes));
                (board.memory_mib, used, board.memory_reserved_mib)
            }
        };
        let bytes = |mib: u64| mib << 20;
        let info = nvmlMemory_v2_t {
            version: request.version,
            total: bytes(total),
            reserved: bytes(reserved),
            free: bytes(total.saturating_sub(used + reserved)),
            used: bytes(used),
        };
        unsafe { write_out(out, info) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetUtilizationRates(
    target: nvmlDevice_t,
    out: *mut nvmlUtilization_t,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetUtilizationRates", target, |device| {
        let rates = nvmlUtilization_t {
            gpu: device.reading(device.board.utilization_percent)?,
            memory: device.board.memory_utilization_percent.unwrap_or(0),
        };
        unsafe { write_out(out, rates) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetPowerUsage(
    target: nvmlDevice_t,
    milliwatts: *mut c_uint,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetPowerUsage", target, |device| unsafe {
        write_out(milliwatts, device.reading(device.board.power_milliwatts)?)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetTemperature(
    target: nvmlDevice_t,
    sensor: nvmlTemperatureSensors_t,
    celsius: *mut c_uint,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetTemperature", target, |device| {
        if sensor != nvmlTemperatureSensors_enum_NVML_TEMPERATURE_GPU {
            return Err(INVALID);
        }
        unsafe { write_out(celsius, device.reading(device.board.temperature_celsius)?) }
    })
}

/// Replaces `nvmlDeviceGetTemperature` since driver 570.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetTemperatureV(
    target: nvmlDevice_t,
    out: *mut nvmlTemperature_t,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetTemperatureV", target, |device| {
        // SAFETY: the caller passes null or a valid pointer.
        let info = unsafe { out.as_mut() }.ok_or(INVALID)?;
        if info.version != struct_version::<nvmlTemperature_t>(1) {
            return Err(nvmlReturn_enum_NVML_ERROR_ARGUMENT_VERSION_MISMATCH);
        }
        if info.sensorType != nvmlTemperatureSensors_enum_NVML_TEMPERATURE_GPU {
            return Err(INVALID);
        }
        let celsius = device.reading(device.board.temperature_celsius)?;
        info.temperature = celsius.try_into().map_err(|_| INVALID)?;
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetClockInfo(
    target: nvmlDevice_t,
    kind: nvmlClockType_t,
    mhz: *mut c_uint,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetClockInfo", target, |device| {
        let clock = match kind {
            nvmlClockType_enum_NVML_CLOCK_SM => device.board.sm_clock_mhz,
            nvmlClockType_enum_NVML_CLOCK_MEM => device.board.memory_clock_mhz,
            _ => None,
        };
        unsafe { write_out(mhz, device.reading(clock)?) }
    })
}

/// Replaces `nvmlDeviceGetCurrentClocksThrottleReasons` since driver 535.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetCurrentClocksEventReasons(
    target: nvmlDevice_t,
    reasons: *mut c_ulonglong,
) -> nvmlReturn_t {
    respond_for_device(
        "nvmlDeviceGetCurrentClocksEventReasons",
        target,
        |device| unsafe { write_out(reasons, device.reading(device.board.throttle_reasons)?) },
    )
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetCurrentClocksThrottleReasons(
    target: nvmlDevice_t,
    reasons: *mut c_ulonglong,
) -> nvmlReturn_t {
    respond_for_device(
        "nvmlDeviceGetCurrentClocksThrottleReasons",
        target,
        |device| unsafe { write_out(reasons, device.reading(device.board.throttle_reasons)?) },
    )
}

/// Reports PCIe throughput in KB/s.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetPcieThroughput(
    target: nvmlDevice_t,
    counter: nvmlPcieUtilCounter_t,
    kilobytes: *mut c_uint,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetPcieThroughput", target, |device| {
        let rate = match counter {
            nvmlPcieUtilCounter_enum_NVML_PCIE_UTIL_TX_BYTES => device.board.pcie_sent,
            nvmlPcieUtilCounter_enum_NVML_PCIE_UTIL_RX_BYTES => device.board.pcie_received,
            _ => return Err(INVALID),
        };
        unsafe { write_out(kilobytes, device.reading(rate)?) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetFieldValues(
    target: nvmlDevice_t,
    count: c_int,
    values: *mut nvmlFieldValue_t,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetFieldValues", target, |device| {
        let count = usize::try_from(count).ok().filter(|count| *count > 0);
        let (Some(count), false) = (count, values.is_null()) else {
            return Err(INVALID);
        };
        // SAFETY: the caller passes an array of `count` elements.
        for value in unsafe { std::slice::from_raw_parts_mut(values, count) } {
            match device.reading(device.board.fields.get(&value.fieldId)) {
                Ok(known) => {
                    value.nvmlReturn = OK;
                    value.valueType = nvmlValueType_enum_NVML_VALUE_TYPE_UNSIGNED_LONG_LONG;
                    value.value.ullVal = *known;
                }
                Err(error) => value.nvmlReturn = error,
            }
        }
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetNvLinkState(
    target: nvmlDevice_t,
    link: c_uint,
    is_active: *mut nvmlEnableState_t,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetNvLinkState", target, |device| {
        if link >= MAX_LINKS {
            return Err(INVALID);
        }
        let links = device.reading(Some(&device.board.links).filter(|links| !links.is_empty()))?;
        let is_up = links.get(link as usize).is_some_and(|end| !end.is_empty());
        unsafe { write_out(is_active, nvmlEnableState_t::from(is_up)) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetNvLinkRemotePciInfo_v2(
    target: nvmlDevice_t,
    link: c_uint,
    out: *mut nvmlPciInfo_t,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetNvLinkRemotePciInfo_v2", target, |device| {
        let end = device.board.links.get(link as usize).ok_or(INVALID)?;
        unsafe { write_out(out, pci_info(end)) }
    })
}

/// Available since driver 550, and not for MIG instances. The oldest accepted struct version, 2, is deprecated.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetGpuFabricInfoV(
    target: nvmlDevice_t,
    out: *mut nvmlGpuFabricInfo_v2_t,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetGpuFabricInfoV", target, |device| {
        // SAFETY: the caller passes null or a valid pointer, and both struct versions share this prefix.
        let info = unsafe { out.as_mut() }.ok_or(INVALID)?;
        let versions = [
            struct_version::<nvmlGpuFabricInfo_v2_t>(2),
            struct_version::<nvmlGpuFabricInfo_v3_t>(3),
        ];
        let is_known = |version: &c_uint| {
            let only = device.board.fabric_version;
            *version == info.version && only.is_none_or(|only| version >> 24 == only)
        };
        if !versions.iter().any(is_known) {
            return Err(nvmlReturn_enum_NVML_ERROR_ARGUMENT_VERSION_MISMATCH);
        }
        info.state = device.reading(Some(device.board.fabric_state))?;
        info.status = device.board.fabric_status;
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetTopologyCommonAncestor(
    one: nvmlDevice_t,
    other: nvmlDevice_t,
    level: *mut nvmlGpuTopologyLevel_t,
) -> nvmlReturn_t {
    respond("nvmlDeviceGetTopologyCommonAncestor", |script| {
        let (one, other) = (device(script, one)?.board, device(script, other)?.board);
        let share = |of: fn(&Board) -> Option<u32>| Some(of(one)? == of(other)?);
        let common_level = match (
            share(|board| board.pcie_switch),
            share(|board| board.numa_node),
        ) {
            (Some(true), _) => nvmlGpuLevel_enum_NVML_TOPOLOGY_SINGLE,
            (_, Some(true)) => nvmlGpuLevel_enum_NVML_TOPOLOGY_NODE,
            (None, None) => return Err(NOT_SUPPORTED),
            _ => nvmlGpuLevel_enum_NVML_TOPOLOGY_SYSTEM,
        };
        unsafe { write_out(level, common_level) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMigMode(
    target: nvmlDevice_t,
    current: *mut c_uint,
    pending: *mut c_uint,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetMigMode", target, |device| {
        let mode = c_uint::from(device.board.slices.is_some());
        unsafe {
            write_out(current, mode)?;
            write_out(pending, mode)
        }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMaxMigDeviceCount(
    target: nvmlDevice_t,
    count: *mut c_uint,
) -> nvmlReturn_t {
    // A board always has seven MIG slots, however many are in use.
    respond_for_device("nvmlDeviceGetMaxMigDeviceCount", target, |_| unsafe {
        write_out(count, 7)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMigDeviceHandleByIndex(
    target: nvmlDevice_t,
    index: c_uint,
    out: *mut nvmlDevice_t,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetMigDeviceHandleByIndex", target, |device| {
        let slices = device.board.slices.as_ref().ok_or(NOT_SUPPORTED)?;
        slices.get(index as usize).ok_or(NOT_FOUND)?;
        unsafe { write_out(out, handle(board_of(target), index as usize + 1)) }
    })
}

/// Reports the 1-based slot index as the ID. Each GPU instance has one compute instance.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetGpuInstanceId(
    target: nvmlDevice_t,
    number: *mut c_uint,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetGpuInstanceId", target, |device| {
        device.slice.ok_or(INVALID)?;
        unsafe { write_out(number, (target as usize & 0xff) as c_uint) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetComputeInstanceId(
    target: nvmlDevice_t,
    number: *mut c_uint,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetComputeInstanceId", target, |device| {
        device.slice.ok_or(INVALID)?;
        unsafe { write_out(number, 0) }
    })
}

/// Exports a function that lists the processes matching a predicate.
macro_rules! process_list {
    (extern "C" fn $call:ident($which:expr)) => {
        #[unsafe(no_mangle)]
        pub unsafe extern "C" fn $call(
            asked: nvmlDevice_t,
            count: *mut c_uint,
            infos: *mut nvmlProcessInfo_t,
        ) -> nvmlReturn_t {
            unsafe { processes(stringify!($call), asked, $which, count, infos) }
        }
    };
}

process_list!(extern "C" fn nvmlDeviceGetComputeRunningProcesses_v2(|one| !one.by_mps));
process_list!(extern "C" fn nvmlDeviceGetComputeRunningProcesses_v3(|one| !one.by_mps));
process_list!(extern "C" fn nvmlDeviceGetGraphicsRunningProcesses_v2(|one| one.draws));
process_list!(extern "C" fn nvmlDeviceGetGraphicsRunningProcesses_v3(|one| one.draws));
process_list!(extern "C" fn nvmlDeviceGetMPSComputeRunningProcesses_v2(|one| one.by_mps));
process_list!(extern "C" fn nvmlDeviceGetMPSComputeRunningProcesses_v3(|one| one.by_mps));

/// Driver releases whose `_v3` process queries write a larger struct, according to their nvml.h.
const LONG_PROCESS_INFO: [&str; 3] = ["535.43.", "535.54.", "535.86."];

/// SAFETY: `infos` must be valid for writing `*count` elements.
unsafe fn processes(
    call: &str,
    target: nvmlDevice_t,
    predicate: fn(&Process) -> bool,
    count: *mut c_uint,
    infos: *mut nvmlProcessInfo_t,
) -> nvmlReturn_t {
    let version = script().driver_version.clone();
    let is_long = call.ends_with("_v3")
        && LONG_PROCESS_INFO
            .iter()
            .any(|release| version.starts_with(release));
    respond_for_device(call, target, |device| {
        if count.is_null() {
            return Err(INVALID);
        }
        let matching: Vec<&Process> = device
            .processes()
            .iter()
            .filter(|one| predicate(one))
            .collect();
        let capacity = unsafe { count.replace(matching.len() as c_uint) } as usize;
        if capacity < matching.len() {
            return Err(TOO_SMALL);
        }
        for (position, process) in matching.into_iter().enumerate() {
            let info = nvmlProcessInfo_t {
                pid: process.process,
                usedGpuMemory: process.memory_mib.map_or(UNAVAILABLE, |mib| mib << 20),
                gpuInstanceId: NO_INSTANCE,
                computeInstanceId: NO_INSTANCE,
            };
            if is_long {
                let info = nvmlProcessDetail_v1_t {
                    pid: info.pid,
                    usedGpuMemory: info.usedGpuMemory,
                    gpuInstanceId: info.gpuInstanceId,
                    computeInstanceId: info.computeInstanceId,
                    usedGpuCcProtectedMemory: 0,
                };
                unsafe { write_out(infos.cast::<nvmlProcessDetail_v1_t>().add(position), info)? };
            } else {
                unsafe { write_out(infos.add(position), info)? };
            }
        }
        Ok(())
    })
}

/// Never called. The agent uses this symbol's presence to detect driver 535.104 or later.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetRunningProcessDetailList(
    _target: nvmlDevice_t,
    _list: *mut nvmlProcessDetailList_t,
) -> nvmlReturn_t {
    NOT_SUPPORTED
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetSupportedEventTypes(
    target: nvmlDevice_t,
    types: *mut c_ulonglong,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceGetSupportedEventTypes", target, |_| unsafe {
        write_out(types, c_ulonglong::from(nvmlEventTypeXidCriticalError))
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlEventSetCreate(set: *mut nvmlEventSet_t) -> nvmlReturn_t {
    respond("nvmlEventSetCreate", |_| {
        let number = SETS.fetch_add(1, Ordering::Relaxed) + 1;
        unsafe { write_out(set, number as nvmlEventSet_t) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlEventSetFree(_set: nvmlEventSet_t) -> nvmlReturn_t {
    OK
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceRegisterEvents(
    target: nvmlDevice_t,
    _types: c_ulonglong,
    _set: nvmlEventSet_t,
) -> nvmlReturn_t {
    respond_for_device("nvmlDeviceRegisterEvents", target, |_| Ok(()))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlEventSetWait_v2(
    set: nvmlEventSet_t,
    out: *mut nvmlEventData_t,
    timeout_ms: c_uint,
) -> nvmlReturn_t {
    let deadline = Instant::now() + Duration::from_millis(timeout_ms.into());
    let status = respond("nvmlEventSetWait_v2", |_| {
        if set as usize <= FAILED_SETS.load(Ordering::Relaxed) {
            return Err(nvmlReturn_enum_NVML_ERROR_GPU_IS_LOST);
        }
        loop {
            if let Some(event) = next_event() {
                let event = nvmlEventData_t {
                    device: handle(event.device, 0),
                    eventType: nvmlEventTypeXidCriticalError.into(),
                    eventData: event.xid,
                    gpuInstanceId: event.slice.map_or(NO_INSTANCE, |position| position + 1),
                    computeInstanceId: event.slice.map_or(NO_INSTANCE, |_| 0),
                };
                return unsafe { write_out(out, event) };
            }
            if Instant::now() >= deadline {
                return Err(nvmlReturn_enum_NVML_ERROR_TIMEOUT);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    });
    if !matches!(status, OK | nvmlReturn_enum_NVML_ERROR_TIMEOUT) {
        FAILED_SETS.fetch_max(set as usize, Ordering::Relaxed);
    }
    status
}

/// `nvmlSetMemoryLimits_v1_t`, which the generated types do not have yet.
#[repr(C)]
pub struct MemoryLimits {
    /// Absolute path of the cgroup.
    cgroup: *const c_char,
    soft_bytes: c_ulonglong,
    hard_bytes: c_ulonglong,
}

/// Limits a cgroup's GPU memory. Needs driver 615, root, a GPU with dedicated memory, and the `dmem` controller if the
/// kernel has it. A soft limit is also reserved in ancestor cgroups until it is reset to zero. See
/// [`crate::Driver::leaked_bytes`] and <https://docs.nvidia.com/deploy/mps/latest/mpsv3-memory-partitioning.html>.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceSetMemoryLimits_v1(
    target: nvmlDevice_t,
    limits: *const MemoryLimits,
) -> nvmlReturn_t {
    let has_dmem = script().has_dmem;
    respond_for_device("nvmlDeviceSetMemoryLimits_v1", target, |device| {
        let uuid = device.reading(Some(&device.board.uuid))?;
        if device.board.is_integrated {
            return Err(NOT_SUPPORTED);
        }
        // SAFETY: the caller passes null or a valid struct with a NUL-terminated path.
        let (cgroup, limits) = unsafe {
            let limits = limits.as_ref().ok_or(INVALID)?;
            (CStr::from_ptr(limits.cgroup), limits)
        };
        let cgroup = cgroup.to_str().map_err(|_| INVALID)?;
        let folder = std::path::Path::new(cgroup);
        let needed = if has_dmem { "dmem.max" } else { "cgroup.procs" };
        if !folder.join(needed).exists() {
            return Err(NOT_FOUND);
        }
        if limits.soft_bytes > limits.hard_bytes {
            return Err(INVALID);
        }
        let line = serde_json::json!({
            "device": uuid, "control_group": cgroup, "soft_bytes": limits.soft_bytes,
            "hard_bytes": limits.hard_bytes,
        });
        let file = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(folder_of_library().join(crate::LIMITS));
        file.and_then(|mut file| writeln!(file, "{line}"))
            .map_err(|_| nvmlReturn_enum_NVML_ERROR_OPERATING_SYSTEM)
    })
}
