//! The calls themselves, one for each symbol, as NVIDIA's API reference describes them: initialisation, system and
//! device queries, NVLink, MIG, events (<https://docs.nvidia.com/deploy/nvml-api/api/group__nvmlDeviceQueries.html>
//! and its neighbours).
//!
//! A handle is a number: the board from 1 in the upper bits, and in the lowest byte 0 for the board itself or its MIG
//! instance from 1.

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

/// How many event sets there were, by which they are told apart, and how many of them have failed: for good.
static SETS: AtomicUsize = AtomicUsize::new(0);
static FAILED_SETS: AtomicUsize = AtomicUsize::new(0);

/// An error is its `nvmlReturn_t`.
type Answer = Result<(), nvmlReturn_t>;

const OK: nvmlReturn_t = nvmlReturn_enum_NVML_SUCCESS;
const INVALID: nvmlReturn_t = nvmlReturn_enum_NVML_ERROR_INVALID_ARGUMENT;
const NOT_SUPPORTED: nvmlReturn_t = nvmlReturn_enum_NVML_ERROR_NOT_SUPPORTED;
const NOT_FOUND: nvmlReturn_t = nvmlReturn_enum_NVML_ERROR_NOT_FOUND;
const TOO_SMALL: nvmlReturn_t = nvmlReturn_enum_NVML_ERROR_INSUFFICIENT_SIZE;

/// `NVML_NVLINK_MAX_LINKS` of nvml.h since driver 590.
const MOST_LINKS: c_uint = 36;
/// How often a call that hangs, or waits, looks at the script.
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// What the driver says where it knows no memory of a process: `NVML_VALUE_NOT_AVAILABLE`.
const UNAVAILABLE: c_ulonglong = c_ulonglong::MAX;
/// `gpuInstanceId` of a process outside MIG, and of an error of a whole board.
const NO_INSTANCE: c_uint = c_uint::MAX;

/// Answers a call as the script says, after it has hung for as long as the script says.
fn answer(call: &str, with: impl FnOnce(&Script) -> Answer) -> nvmlReturn_t {
    answer_about(call, None, with)
}

/// The same of a call that may hang for one board alone.
fn answer_about(
    call: &str,
    asked: Option<nvmlDevice_t>,
    with: impl FnOnce(&Script) -> Answer,
) -> nvmlReturn_t {
    let hangs = |script: &Script| {
        let board = asked.and_then(|asked| script.devices.get(board_of(asked)));
        script.hangs.contains(call) || board.is_some_and(|board| board.hangs.contains(call))
    };
    let mut script = script();
    while hangs(&script) {
        std::thread::sleep(LOOK_EVERY);
        script = crate::instance::script();
    }
    if let Some(error) = script.fails.get(call) {
        return *error;
    }
    match with(&script) {
        Ok(()) => OK,
        Err(error) => error,
    }
}

/// The device that a call is about.
struct Device<'a> {
    board: &'a Board,
    slice: Option<&'a Slice>,
}

impl Device<'_> {
    fn processes(&self) -> &[Process] {
        self.slice
            .map_or(&self.board.processes, |slice| &slice.processes)
    }

    /// A reading of the whole board: an instance has none.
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

fn device<'a>(script: &'a Script, asked: nvmlDevice_t) -> Result<Device<'a>, nvmlReturn_t> {
    let board = script.devices.get(board_of(asked)).ok_or(INVALID)?;
    let slice = match asked as usize & 0xff {
        0 => None,
        place => Some(
            board
                .slices
                .as_ref()
                .and_then(|slices| slices.get(place - 1))
                .ok_or(INVALID)?,
        ),
    };
    Ok(Device { board, slice })
}

fn answer_of(
    call: &str,
    asked: nvmlDevice_t,
    with: impl FnOnce(&Device<'_>) -> Answer,
) -> nvmlReturn_t {
    answer_about(call, Some(asked), |script| {
        let device = device(script, asked)?;
        if device.board.is_lost {
            return Err(nvmlReturn_enum_NVML_ERROR_GPU_IS_LOST);
        }
        match device.board.fails.get(call) {
            Some(error) => Err(*error),
            None => with(&device),
        }
    })
}

/// `NVML_STRUCT_VERSION` of nvml.h.
const fn version_of<T>(version: c_uint) -> c_uint {
    size_of::<T>() as c_uint | (version << 24)
}

/// SAFETY: `place` is null or may be written, as every call of NVML asks of its caller.
unsafe fn put<T>(place: *mut T, value: T) -> Answer {
    if place.is_null() {
        return Err(INVALID);
    }
    unsafe { place.write(value) };
    Ok(())
}

/// SAFETY: `place` is null or has room for `length` bytes.
unsafe fn put_text(place: *mut c_char, length: c_uint, text: &str) -> Answer {
    if place.is_null() {
        return Err(INVALID);
    }
    if text.len() >= length as usize {
        return Err(TOO_SMALL);
    }
    unsafe {
        std::ptr::copy_nonoverlapping(text.as_ptr().cast(), place, text.len());
        place.add(text.len()).write(0);
    }
    Ok(())
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlInit_v2() -> nvmlReturn_t {
    answer("nvmlInit_v2", |_| Ok(()))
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
    answer("nvmlSystemGetDriverVersion", |script| unsafe {
        put_text(version, length, &script.driver_version)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlSystemGetCudaDriverVersion_v2(version: *mut c_int) -> nvmlReturn_t {
    answer("nvmlSystemGetCudaDriverVersion_v2", |script| unsafe {
        put(version, script.cuda_version)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetCount_v2(count: *mut c_uint) -> nvmlReturn_t {
    answer("nvmlDeviceGetCount_v2", |script| unsafe {
        put(count, script.devices.len() as c_uint)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetHandleByIndex_v2(
    index: c_uint,
    found: *mut nvmlDevice_t,
) -> nvmlReturn_t {
    let asked = handle(index as usize, 0);
    answer_of("nvmlDeviceGetHandleByIndex_v2", asked, |_| unsafe {
        put(found, asked)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetHandleByUUID(
    uuid: *const c_char,
    found: *mut nvmlDevice_t,
) -> nvmlReturn_t {
    answer("nvmlDeviceGetHandleByUUID", |script| {
        if uuid.is_null() {
            return Err(INVALID);
        }
        // SAFETY: the caller's text ends with a zero.
        let uuid = unsafe { CStr::from_ptr(uuid) }.to_bytes();
        let boards = script.devices.iter().enumerate();
        let mut all = boards.flat_map(|(index, board)| {
            let slices = board.slices.iter().flatten().zip(1..);
            let own = std::iter::once((board.uuid.as_bytes(), handle(index, 0)));
            own.chain(
                slices.map(move |(slice, place)| (slice.uuid.as_bytes(), handle(index, place))),
            )
        });
        let (_, device) = all.find(|(own, _)| *own == uuid).ok_or(NOT_FOUND)?;
        if script.devices[board_of(device)].is_lost {
            return Err(nvmlReturn_enum_NVML_ERROR_GPU_IS_LOST);
        }
        unsafe { put(found, device) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetUUID(
    asked: nvmlDevice_t,
    uuid: *mut c_char,
    length: c_uint,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetUUID", asked, |device| {
        let own = device.slice.map_or(&device.board.uuid, |slice| &slice.uuid);
        unsafe { put_text(uuid, length, own) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetName(
    asked: nvmlDevice_t,
    name: *mut c_char,
    length: c_uint,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetName", asked, |device| {
        let own = match device.slice {
            Some(slice) => format!("{} MIG {}", device.board.name, slice.profile),
            None => device.board.name.clone(),
        };
        unsafe { put_text(name, length, &own) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetPciInfo_v3(
    asked: nvmlDevice_t,
    found: *mut nvmlPciInfo_t,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetPciInfo_v3", asked, |device| {
        let bus_id = device.reading(Some(&device.board.bus_id))?;
        unsafe { put(found, address(bus_id)) }
    })
}

fn address(bus_id: &str) -> nvmlPciInfo_t {
    // SAFETY: all of the structure may be zero.
    let mut info: nvmlPciInfo_t = unsafe { std::mem::zeroed() };
    let room = info.busId.len() - 1;
    for (place, byte) in info.busId.iter_mut().take(room).zip(bus_id.bytes()) {
        *place = byte as c_char;
    }
    info
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMemoryInfo_v2(
    asked: nvmlDevice_t,
    found: *mut nvmlMemory_v2_t,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetMemoryInfo_v2", asked, |device| {
        if device.board.is_integrated {
            return Err(NOT_SUPPORTED);
        }
        // SAFETY: the caller's structure.
        let asked = unsafe { found.as_ref() }.ok_or(INVALID)?;
        if asked.version != version_of::<nvmlMemory_v2_t>(2) {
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
            version: asked.version,
            total: bytes(total),
            reserved: bytes(reserved),
            free: bytes(total.saturating_sub(used + reserved)),
            used: bytes(used),
        };
        unsafe { put(found, info) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetUtilizationRates(
    asked: nvmlDevice_t,
    found: *mut nvmlUtilization_t,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetUtilizationRates", asked, |device| {
        let rates = nvmlUtilization_t {
            gpu: device.reading(device.board.utilization_percent)?,
            memory: device.board.memory_utilization_percent.unwrap_or(0),
        };
        unsafe { put(found, rates) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetPowerUsage(
    asked: nvmlDevice_t,
    milliwatts: *mut c_uint,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetPowerUsage", asked, |device| unsafe {
        put(milliwatts, device.reading(device.board.power_milliwatts)?)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetTemperature(
    asked: nvmlDevice_t,
    sensor: nvmlTemperatureSensors_t,
    celsius: *mut c_uint,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetTemperature", asked, |device| {
        if sensor != nvmlTemperatureSensors_enum_NVML_TEMPERATURE_GPU {
            return Err(INVALID);
        }
        unsafe { put(celsius, device.reading(device.board.temperature_celsius)?) }
    })
}

/// The same since driver 570.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetTemperatureV(
    asked: nvmlDevice_t,
    found: *mut nvmlTemperature_t,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetTemperatureV", asked, |device| {
        // SAFETY: the caller's structure.
        let info = unsafe { found.as_mut() }.ok_or(INVALID)?;
        if info.version != version_of::<nvmlTemperature_t>(1) {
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
    asked: nvmlDevice_t,
    kind: nvmlClockType_t,
    mhz: *mut c_uint,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetClockInfo", asked, |device| {
        let clock = match kind {
            nvmlClockType_enum_NVML_CLOCK_SM => device.board.sm_clock_mhz,
            nvmlClockType_enum_NVML_CLOCK_MEM => device.board.memory_clock_mhz,
            _ => None,
        };
        unsafe { put(mhz, device.reading(clock)?) }
    })
}

/// The same since driver 535.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetCurrentClocksEventReasons(
    asked: nvmlDevice_t,
    reasons: *mut c_ulonglong,
) -> nvmlReturn_t {
    answer_of(
        "nvmlDeviceGetCurrentClocksEventReasons",
        asked,
        |device| unsafe { put(reasons, device.reading(device.board.throttle_reasons)?) },
    )
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetCurrentClocksThrottleReasons(
    asked: nvmlDevice_t,
    reasons: *mut c_ulonglong,
) -> nvmlReturn_t {
    answer_of(
        "nvmlDeviceGetCurrentClocksThrottleReasons",
        asked,
        |device| unsafe { put(reasons, device.reading(device.board.throttle_reasons)?) },
    )
}

/// Measured by the driver, in kilobytes a second.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetPcieThroughput(
    asked: nvmlDevice_t,
    way: nvmlPcieUtilCounter_t,
    kilobytes: *mut c_uint,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetPcieThroughput", asked, |device| {
        let rate = match way {
            nvmlPcieUtilCounter_enum_NVML_PCIE_UTIL_TX_BYTES => device.board.pcie_sent,
            nvmlPcieUtilCounter_enum_NVML_PCIE_UTIL_RX_BYTES => device.board.pcie_received,
            _ => return Err(INVALID),
        };
        unsafe { put(kilobytes, device.reading(rate)?) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetFieldValues(
    asked: nvmlDevice_t,
    count: c_int,
    values: *mut nvmlFieldValue_t,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetFieldValues", asked, |device| {
        let count = usize::try_from(count).ok().filter(|count| *count > 0);
        let (Some(count), false) = (count, values.is_null()) else {
            return Err(INVALID);
        };
        // SAFETY: the caller has room for so many.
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
    asked: nvmlDevice_t,
    link: c_uint,
    is_active: *mut nvmlEnableState_t,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetNvLinkState", asked, |device| {
        if link >= MOST_LINKS {
            return Err(INVALID);
        }
        let links = device.reading(Some(&device.board.links).filter(|links| !links.is_empty()))?;
        let is_there = links.get(link as usize).is_some_and(|end| !end.is_empty());
        unsafe { put(is_active, nvmlEnableState_t::from(is_there)) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetNvLinkRemotePciInfo_v2(
    asked: nvmlDevice_t,
    link: c_uint,
    found: *mut nvmlPciInfo_t,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetNvLinkRemotePciInfo_v2", asked, |device| {
        let end = device.board.links.get(link as usize).ok_or(INVALID)?;
        unsafe { put(found, address(end)) }
    })
}

/// Since driver 550, for boards only. The second version of the structure, which was its first, is to go.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetGpuFabricInfoV(
    asked: nvmlDevice_t,
    found: *mut nvmlGpuFabricInfo_v2_t,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetGpuFabricInfoV", asked, |device| {
        // SAFETY: the caller's structure, which begins so in both versions.
        let info = unsafe { found.as_mut() }.ok_or(INVALID)?;
        let versions = [
            version_of::<nvmlGpuFabricInfo_v2_t>(2),
            version_of::<nvmlGpuFabricInfo_v3_t>(3),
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
    answer("nvmlDeviceGetTopologyCommonAncestor", |script| {
        let (one, other) = (device(script, one)?.board, device(script, other)?.board);
        let share = |of: fn(&Board) -> Option<u32>| Some(of(one)? == of(other)?);
        let found = match (
            share(|board| board.pcie_switch),
            share(|board| board.numa_node),
        ) {
            (Some(true), _) => nvmlGpuLevel_enum_NVML_TOPOLOGY_SINGLE,
            (_, Some(true)) => nvmlGpuLevel_enum_NVML_TOPOLOGY_NODE,
            (None, None) => return Err(NOT_SUPPORTED),
            _ => nvmlGpuLevel_enum_NVML_TOPOLOGY_SYSTEM,
        };
        unsafe { put(level, found) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMigMode(
    asked: nvmlDevice_t,
    current: *mut c_uint,
    pending: *mut c_uint,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetMigMode", asked, |device| {
        let mode = c_uint::from(device.board.slices.is_some());
        unsafe {
            put(current, mode)?;
            put(pending, mode)
        }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMaxMigDeviceCount(
    asked: nvmlDevice_t,
    count: *mut c_uint,
) -> nvmlReturn_t {
    // A board has places for seven, whatever is in them.
    answer_of("nvmlDeviceGetMaxMigDeviceCount", asked, |_| unsafe {
        put(count, 7)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMigDeviceHandleByIndex(
    asked: nvmlDevice_t,
    index: c_uint,
    found: *mut nvmlDevice_t,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetMigDeviceHandleByIndex", asked, |device| {
        let slices = device.board.slices.as_ref().ok_or(NOT_SUPPORTED)?;
        slices.get(index as usize).ok_or(NOT_FOUND)?;
        unsafe { put(found, handle(board_of(asked), index as usize + 1)) }
    })
}

/// A GPU instance has the number of its place, from 1, and one compute instance.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetGpuInstanceId(
    asked: nvmlDevice_t,
    number: *mut c_uint,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetGpuInstanceId", asked, |device| {
        device.slice.ok_or(INVALID)?;
        unsafe { put(number, (asked as usize & 0xff) as c_uint) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetComputeInstanceId(
    asked: nvmlDevice_t,
    number: *mut c_uint,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetComputeInstanceId", asked, |device| {
        device.slice.ok_or(INVALID)?;
        unsafe { put(number, 0) }
    })
}

/// Exports a call that lists the processes for which the closure answers true.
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

/// Drivers whose version 3 of these calls fills a longer structure, by nvml.h of each release.
const LONG_PROCESS_INFO: [&str; 3] = ["535.43.", "535.54.", "535.86."];

/// SAFETY: `infos` has room for `count`.
unsafe fn processes(
    call: &str,
    asked: nvmlDevice_t,
    which: fn(&Process) -> bool,
    count: *mut c_uint,
    infos: *mut nvmlProcessInfo_t,
) -> nvmlReturn_t {
    let version = script().driver_version.clone();
    let is_long = call.ends_with("_v3")
        && LONG_PROCESS_INFO
            .iter()
            .any(|release| version.starts_with(release));
    answer_of(call, asked, |device| {
        if count.is_null() {
            return Err(INVALID);
        }
        let found: Vec<&Process> = device.processes().iter().filter(|one| which(one)).collect();
        let room = unsafe { count.replace(found.len() as c_uint) } as usize;
        if room < found.len() {
            return Err(TOO_SMALL);
        }
        for (place, process) in found.into_iter().enumerate() {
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
                unsafe { put(infos.cast::<nvmlProcessDetail_v1_t>().add(place), info)? };
            } else {
                unsafe { put(infos.add(place), info)? };
            }
        }
        Ok(())
    })
}

/// The agent does not call it, and tells by its presence that the driver is 535.104 or later.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetRunningProcessDetailList(
    _asked: nvmlDevice_t,
    _list: *mut nvmlProcessDetailList_t,
) -> nvmlReturn_t {
    NOT_SUPPORTED
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetSupportedEventTypes(
    asked: nvmlDevice_t,
    types: *mut c_ulonglong,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceGetSupportedEventTypes", asked, |_| unsafe {
        put(types, c_ulonglong::from(nvmlEventTypeXidCriticalError))
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlEventSetCreate(set: *mut nvmlEventSet_t) -> nvmlReturn_t {
    answer("nvmlEventSetCreate", |_| {
        let number = SETS.fetch_add(1, Ordering::Relaxed) + 1;
        unsafe { put(set, number as nvmlEventSet_t) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlEventSetFree(_set: nvmlEventSet_t) -> nvmlReturn_t {
    OK
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceRegisterEvents(
    asked: nvmlDevice_t,
    _types: c_ulonglong,
    _set: nvmlEventSet_t,
) -> nvmlReturn_t {
    answer_of("nvmlDeviceRegisterEvents", asked, |_| Ok(()))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlEventSetWait_v2(
    set: nvmlEventSet_t,
    found: *mut nvmlEventData_t,
    timeout_ms: c_uint,
) -> nvmlReturn_t {
    let until = Instant::now() + Duration::from_millis(timeout_ms.into());
    let told = answer("nvmlEventSetWait_v2", |_| {
        if set as usize <= FAILED_SETS.load(Ordering::Relaxed) {
            return Err(nvmlReturn_enum_NVML_ERROR_GPU_IS_LOST);
        }
        loop {
            if let Some(event) = next_event() {
                let event = nvmlEventData_t {
                    device: handle(event.device, 0),
                    eventType: nvmlEventTypeXidCriticalError.into(),
                    eventData: event.xid,
                    gpuInstanceId: event.slice.map_or(NO_INSTANCE, |place| place + 1),
                    computeInstanceId: event.slice.map_or(NO_INSTANCE, |_| 0),
                };
                return unsafe { put(found, event) };
            }
            if Instant::now() >= until {
                return Err(nvmlReturn_enum_NVML_ERROR_TIMEOUT);
            }
            std::thread::sleep(LOOK_EVERY);
        }
    });
    if !matches!(told, OK | nvmlReturn_enum_NVML_ERROR_TIMEOUT) {
        FAILED_SETS.fetch_max(set as usize, Ordering::Relaxed);
    }
    told
}

/// `nvmlSetMemoryLimits_v1_t`, which the generated types do not have yet.
#[repr(C)]
pub struct MemoryLimits {
    /// Full path of a control group's folder.
    control_group: *const c_char,
    soft_bytes: c_ulonglong,
    hard_bytes: c_ulonglong,
}

/// Since driver 615, for whole boards with memory of their own, as root. By NVIDIA's guide a group needs the kernel's
/// controller where there is one, and what a soft limit reserves is added to the groups above until it is set to zero
/// (<https://docs.nvidia.com/deploy/mps/latest/mpsv3-memory-partitioning.html>): [`crate::Driver::kept_bytes`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceSetMemoryLimits_v1(
    asked: nvmlDevice_t,
    limits: *const MemoryLimits,
) -> nvmlReturn_t {
    let has_dmem = script().has_dmem;
    answer_of("nvmlDeviceSetMemoryLimits_v1", asked, |device| {
        let uuid = device.reading(Some(&device.board.uuid))?;
        if device.board.is_integrated {
            return Err(NOT_SUPPORTED);
        }
        // SAFETY: the caller's structure, with a text that ends with a zero.
        let (control_group, limits) = unsafe {
            let limits = limits.as_ref().ok_or(INVALID)?;
            (CStr::from_ptr(limits.control_group), limits)
        };
        let control_group = control_group.to_str().map_err(|_| INVALID)?;
        let folder = std::path::Path::new(control_group);
        let needed = if has_dmem { "dmem.max" } else { "cgroup.procs" };
        if !folder.join(needed).exists() {
            return Err(NOT_FOUND);
        }
        if limits.soft_bytes > limits.hard_bytes {
            return Err(INVALID);
        }
        let line = serde_json::json!({
            "device": uuid, "control_group": control_group, "soft_bytes": limits.soft_bytes,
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
