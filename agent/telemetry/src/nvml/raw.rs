//! Direct NVML calls that `nvml-wrapper` does not provide.

#![allow(unsafe_code, reason = "FFI calls into NVML")]

use nvml_wrapper::Device;
use nvml_wrapper::enum_wrappers::device::TemperatureSensor;
use nvml_wrapper::error::{NvmlError, nvml_try};
use nvml_wrapper::event::EventSet;
use nvml_wrapper::struct_wrappers::device::ProcessInfo;
use nvml_wrapper_sys::bindings::{
    NVML_GPU_FABRIC_STATE_COMPLETED, NVML_GPU_FABRIC_STATE_IN_PROGRESS,
    NVML_GPU_FABRIC_STATE_NOT_STARTED,
    field_id::{NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_RX, NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_TX},
    nvmlDevice_t, nvmlEventData_t, nvmlFieldValue_t, nvmlGpuFabricInfo_v2_t,
    nvmlGpuFabricInfo_v3_t, nvmlProcessInfo_t, nvmlReturn_enum_NVML_ERROR_INSUFFICIENT_SIZE,
    nvmlReturn_enum_NVML_SUCCESS, nvmlReturn_t, nvmlTemperature_t,
    nvmlTemperatureSensors_enum_NVML_TEMPERATURE_GPU,
};
use std::ffi::{CString, c_char, c_uint, c_ulonglong};
use std::path::Path;
use std::ptr;

/// Compares two device handles without calling the driver.
pub(super) fn is_same(one: &Device<'_>, other: &Device<'_>) -> bool {
    // SAFETY: the handles are only compared, never dereferenced.
    unsafe { one.handle() == other.handle() }
}

/// The GPU instance id and compute instance id of a MIG device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MigInstance {
    gpu: c_uint,
    compute: c_uint,
}

/// Wildcard instance id.
const ANY: c_uint = c_uint::MAX;

impl MigInstance {
    /// Returns the device's MIG instance ids, or `None` if it is not a MIG instance.
    pub(super) fn of(device: &Device<'_>) -> Option<Self> {
        let library = device.nvml().lib();
        let gpu = library.nvmlDeviceGetGpuInstanceId.as_ref().ok()?;
        let compute = library.nvmlDeviceGetComputeInstanceId.as_ref().ok()?;
        let mut found = Self { gpu: 0, compute: 0 };
        // SAFETY: each call writes one integer through a valid pointer.
        unsafe {
            nvml_try(gpu(device.handle(), &raw mut found.gpu)).ok()?;
            nvml_try(compute(device.handle(), &raw mut found.compute)).ok()?;
        }
        Some(found)
    }

    /// Returns whether this instance equals, or is part of, the instance named in an event.
    pub(super) fn is_within(self, named: Self) -> bool {
        named.gpu == self.gpu && (named.compute == ANY || named.compute == self.compute)
    }
}

pub(super) struct XidEvent<'nvml> {
    pub(super) board: Device<'nvml>,
    /// The XID (NVIDIA's GPU error code), or 999 if the driver does not know the error.
    pub(super) xid: u64,
    /// The MIG instance that the error is confined to, if any. `nvml-wrapper` omits this field.
    pub(super) instance: Option<MigInstance>,
}

/// Returns the next pending XID event, or `Timeout` if there is none. The event set must subscribe only to XIDs.
pub(super) fn next_xid_event<'nvml>(
    events: &EventSet<'nvml>,
) -> Result<XidEvent<'nvml>, NvmlError> {
    let call = events.nvml.lib().nvmlEventSetWait_v2.as_ref();
    let call = call.map_err(|error| NvmlError::FailedToLoadSymbol(error.to_string()))?;
    // SAFETY: the struct is valid when zeroed, and holds a device handle of this library after a successful call.
    unsafe {
        let mut event: nvmlEventData_t = std::mem::zeroed();
        nvml_try(call(events.handle(), &raw mut event, 0))?;
        Ok(XidEvent {
            board: Device::new(event.device, events.nvml),
            xid: event.eventData,
            instance: (event.gpuInstanceId != ANY).then_some(MigInstance {
                gpu: event.gpuInstanceId,
                compute: event.computeInstanceId,
            }),
        })
    }
}

/// Reads the temperature in degrees Celsius. Drivers before 570 have only the deprecated call.
pub(super) fn temperature(device: &Device<'_>) -> Result<f64, NvmlError> {
    let Ok(call) = &device.nvml().lib().nvmlDeviceGetTemperatureV else {
        return device.temperature(TemperatureSensor::Gpu).map(f64::from);
    };
    let mut reading = nvmlTemperature_t {
        version: size_of::<nvmlTemperature_t>() as c_uint | (1 << 24),
        sensorType: nvmlTemperatureSensors_enum_NVML_TEMPERATURE_GPU,
        temperature: 0,
    };
    // SAFETY: the struct declares its version and outlives the call.
    unsafe { nvml_try(call(device.handle(), &raw mut reading))? };
    Ok(reading.temperature.into())
}

/// Reads the `nvmlClocksEventReasons` bit mask. Drivers before 535 have only the deprecated name of the call.
pub(super) fn clock_event_reasons(device: &Device<'_>) -> Result<u64, NvmlError> {
    let library = device.nvml().lib();
    let call = library.nvmlDeviceGetCurrentClocksEventReasons.as_ref();
    let call = call.or(library.nvmlDeviceGetCurrentClocksThrottleReasons.as_ref());
    let call = call.map_err(|error| NvmlError::FailedToLoadSymbol(error.to_string()))?;
    let mut reasons = 0;
    // SAFETY: the call writes one integer through a valid pointer.
    unsafe { nvml_try(call(device.handle(), &raw mut reasons))? };
    Ok(reasons)
}

/// One of the driver's per-device process lists, identified by its NVML function name without the version suffix.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProcessList(&'static str);

pub(super) const COMPUTE: ProcessList = ProcessList("nvmlDeviceGetComputeRunningProcesses");
pub(super) const MPS: ProcessList = ProcessList("nvmlDeviceGetMPSComputeRunningProcesses");
pub(super) const GRAPHICS: ProcessList = ProcessList("nvmlDeviceGetGraphicsRunningProcesses");

type GetProcesses =
    unsafe extern "C" fn(nvmlDevice_t, *mut c_uint, *mut nvmlProcessInfo_t) -> nvmlReturn_t;

/// Spare capacity for processes that start between the count call and the list call.
const SPARE_PROCESS_SLOTS: c_uint = 5;

/// Returns the processes in one of a device's process lists.
///
/// `nvml-wrapper` always calls the `_v3` function. In drivers 535.43 to 535.86 that function writes larger entries,
/// which overruns the buffer and corrupts every pid but the first, and 535.98 lacks it. So `_v2` is called on drivers
/// before 535.104, the first to export `nvmlDeviceGetRunningProcessDetailList` (see each driver's nvml.h at
/// <https://github.com/NVIDIA/nvidia-settings>).
pub(super) fn processes(
    device: &Device<'_>,
    list: ProcessList,
) -> Result<Vec<ProcessInfo>, NvmlError> {
    let library = device.nvml().lib();
    let version = match library.nvmlDeviceGetRunningProcessDetailList {
        Ok(_) => 3,
        Err(_) => 2,
    };
    let name = format!("{}_v{version}\0", list.0);
    // SAFETY: the signature matches nvml.h, and `count` is the buffer's length.
    unsafe {
        let call = library.__library.get::<GetProcesses>(name.as_bytes());
        let call = call.map_err(|error| NvmlError::FailedToLoadSymbol(error.to_string()))?;
        let mut count = 0;
        let status = call(device.handle(), &raw mut count, ptr::null_mut());
        if status != nvmlReturn_enum_NVML_ERROR_INSUFFICIENT_SIZE {
            return nvml_try(status).map(|()| Vec::new());
        }
        count += SPARE_PROCESS_SLOTS;
        let mut found: Vec<nvmlProcessInfo_t> = vec![std::mem::zeroed(); count as usize];
        nvml_try(call(device.handle(), &raw mut count, found.as_mut_ptr()))?;
        found.truncate(count as usize);
        Ok(found.into_iter().map(ProcessInfo::from).collect())
    }
}

/// Returns the bytes sent and received over all NVLinks since driver load. `nvml-wrapper` reads only the first link.
pub(super) fn nvlink_bytes(device: &Device<'_>) -> Option<(u64, u64)> {
    let call = device.nvml().lib().nvmlDeviceGetFieldValues.as_ref().ok()?;
    // SAFETY: the structs are valid when zeroed, and the count matches the array's length.
    let values = unsafe {
        let mut values: [nvmlFieldValue_t; 2] = std::mem::zeroed();
        values[0].fieldId = NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_TX;
        values[1].fieldId = NVML_FI_DEV_NVLINK_THROUGHPUT_DATA_RX;
        for value in &mut values {
            // The maximum scope id requests the sum over all links.
            value.scopeId = c_uint::MAX;
        }
        nvml_try(call(device.handle(), 2, values.as_mut_ptr())).ok()?;
        values
    };
    let bytes = |value: &nvmlFieldValue_t| {
        nvml_try(value.nvmlReturn).ok()?;
        // SAFETY: NVML returns both fields as `unsigned long long`, in KiB.
        Some(unsafe { value.value.ullVal }.saturating_mul(1024))
    };
    Some((bytes(&values[0])?, bytes(&values[1])?))
}

/// Version tags of `nvmlGpuFabricInfo_v3` and `_v2`, which is a prefix of v3. Drivers before 580 support only v2, and
/// later ones deprecate it (<https://docs.nvidia.com/deploy/nvml-api/change-log.html>).
const FABRIC_INFO_VERSIONS: [c_uint; 2] = [
    size_of::<nvmlGpuFabricInfo_v3_t>() as c_uint | (3 << 24),
    size_of::<nvmlGpuFabricInfo_v2_t>() as c_uint | (2 << 24),
];

/// Returns whether NVSwitch fabric registration is pending or failed. False without NVSwitch or before driver 550.
pub(super) fn lacks_fabric(board: &Device<'_>) -> bool {
    let Ok(call) = &board.nvml().lib().nvmlDeviceGetGpuFabricInfoV else {
        return false;
    };
    let query = |version: c_uint| {
        // SAFETY: the struct is valid when zeroed, fits either version, and declares its version.
        unsafe {
            let mut info: nvmlGpuFabricInfo_v3_t = std::mem::zeroed();
            info.version = version;
            let status = call(board.handle(), (&raw mut info).cast());
            (status == nvmlReturn_enum_NVML_SUCCESS).then_some(info)
        }
    };
    let Some(info) = FABRIC_INFO_VERSIONS.into_iter().find_map(query) else {
        return false;
    };
    match u32::from(info.state) {
        NVML_GPU_FABRIC_STATE_NOT_STARTED | NVML_GPU_FABRIC_STATE_IN_PROGRESS => true,
        NVML_GPU_FABRIC_STATE_COMPLETED => info.status != nvmlReturn_enum_NVML_SUCCESS,
        _ => false,
    }
}

/// `nvmlSetMemoryLimits_v1_t`
/// (<https://docs.nvidia.com/deploy/nvml-api/api/structnvmlSetMemoryLimits__v1__t.html>).
#[repr(C)]
struct MemoryLimits {
    cgroup: *const c_char,
    soft_bytes: c_ulonglong,
    hard_bytes: c_ulonglong,
}

type SetMemoryLimits = unsafe extern "C" fn(nvmlDevice_t, *mut MemoryLimits) -> nvmlReturn_t;

const SET_MEMORY_LIMITS: &[u8] = b"nvmlDeviceSetMemoryLimits_v1\0";

/// Returns whether the driver supports cgroup memory limits (615 or later).
pub(super) fn supports_memory_limits(device: &Device<'_>) -> bool {
    // SAFETY: the signature matches nvml.h.
    unsafe {
        let library = &device.nvml().lib().__library;
        library.get::<SetMemoryLimits>(SET_MEMORY_LIMITS).is_ok()
    }
}

/// Sets a hard limit on a cgroup's use of device memory. The cgroup needs the `dmem` controller if the kernel has it.
///
/// No soft limit is set. The driver adds it to all ancestor cgroups and releases it only if it is zeroed before the
/// cgroup is removed, which is impossible for a container that exits on its own
/// (<https://docs.nvidia.com/deploy/mps/latest/mpsv3-memory-partitioning.html>).
pub(super) fn limit_memory(
    device: &Device<'_>,
    cgroup: &Path,
    limit_bytes: u64,
) -> Result<(), NvmlError> {
    let cgroup = CString::new(cgroup.as_os_str().as_encoded_bytes())?;
    let mut limits = MemoryLimits {
        cgroup: cgroup.as_ptr(),
        soft_bytes: 0,
        hard_bytes: limit_bytes,
    };
    // SAFETY: the signature matches nvml.h, and the struct outlives the call.
    unsafe {
        let library = &device.nvml().lib().__library;
        let call = library
            .get::<SetMemoryLimits>(SET_MEMORY_LIMITS)
            .map_err(|error| NvmlError::FailedToLoadSymbol(error.to_string()))?;
        nvml_try(call(device.handle(), &raw mut limits))
    }
}
