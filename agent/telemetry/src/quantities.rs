//! GPU metrics, named as in the DCGM exporter so that existing dashboards work
//! (<https://docs.nvidia.com/datacenter/dcgm/latest/dcgm-api/dcgm-api-field-ids.html>).

use nvml_wrapper::sys_exports::field_id as field;

/// A GPU metric. Units are listed in [`Quantity::ALL`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Quantity {
    /// Share of time during which the GPU was executing a kernel.
    Utilization,
    /// Share of time during which memory was read or written.
    MemoryUtilization,
    MemoryTotal,
    MemoryUsed,
    MemoryReserved,
    MemoryFree,
    Power,
    /// Energy since the driver was loaded.
    Energy,
    Temperature,
    MemoryTemperature,
    SmClock,
    MemoryClock,
    /// Bits of `nvmlClocksThrottleReasons`.
    ThrottleReasons,
    LastXid,
    /// Corrected ECC errors since the driver was loaded.
    CorrectedErrors,
    /// Uncorrectable ECC errors since the driver was loaded.
    UncorrectedErrors,
    LifetimeCorrectedErrors,
    /// Uncorrectable ECC errors over the device's lifetime.
    LifetimeUncorrectedErrors,
    /// GPU memory pages taken out of use because of corrected ECC errors.
    PagesRetiredCorrected,
    /// GPU memory pages taken out of use because of uncorrectable ECC errors.
    PagesRetiredUncorrected,
    /// GPU memory pages that will be taken out of use at the next driver reload.
    PagesPending,
    /// GPU memory rows replaced by spare rows because of corrected ECC errors.
    RowsRemappedCorrected,
    /// GPU memory rows replaced by spare rows because of uncorrectable ECC errors.
    RowsRemappedUncorrected,
    /// Whether faulty GPU memory rows are waiting to be replaced at the next GPU reset.
    RowsPending,
    RemapFailed,
    /// Recovery action requested by the driver, as `nvmlDeviceGpuRecoveryAction_t`.
    RecoveryAction,
    PcieReplays,
    /// PCIe transmit rate.
    PcieSent,
    PcieReceived,
    /// Transmit rate over all NVLinks.
    NvlinkSent,
    /// Receive rate over all NVLinks.
    NvlinkReceived,
}

/// Metadata of a [`Quantity`].
#[derive(Debug, Clone, Copy)]
pub struct QuantityInfo {
    pub quantity: Quantity,
    /// Metric name in DCGM exporter releases before 4.9.0.
    pub name: &'static str,
    pub help: &'static str,
    /// Whether the metric is a counter rather than a gauge.
    pub is_counter: bool,
    /// Field id, if the value is part of the batched `nvmlDeviceGetFieldValues` call.
    pub(crate) field: Option<u32>,
}

const fn gauge(quantity: Quantity, name: &'static str, help: &'static str) -> QuantityInfo {
    QuantityInfo {
        quantity,
        name,
        help,
        is_counter: false,
        field: None,
    }
}

const fn field(
    quantity: Quantity,
    name: &'static str,
    help: &'static str,
    is_counter: bool,
    field: u32,
) -> QuantityInfo {
    QuantityInfo {
        quantity,
        name,
        help,
        is_counter,
        field: Some(field),
    }
}

type UnitConversion = fn(f64) -> f64;

impl Quantity {
    /// Cumulative driver counters that are reported as per-second rates.
    pub(crate) const TRAFFIC: [Self; 2] = [Self::NvlinkSent, Self::NvlinkReceived];

    /// Returns whether each MIG instance has its own value, rather than inheriting that of its physical GPU.
    pub(crate) fn is_per_instance(self) -> bool {
        matches!(self, Self::Utilization | Self::MemoryUtilization)
    }

    /// Returns the metric name and unit conversion for DCGM exporter 4.9.0 and later, or `None` if the metric was not
    /// renamed (<https://github.com/NVIDIA/dcgm-exporter/releases>).
    pub(crate) fn renamed(self) -> Option<(&'static str, UnitConversion)> {
        let same = |value| value;
        let ratio = |percent| percent / 100.0;
        let bytes = |mib| mib * 1_048_576.0;
        let hertz = |megahertz| megahertz * 1_000_000.0;
        let joules = |millijoules| millijoules / 1_000.0;
        let renamed: (_, UnitConversion) = match self {
            Self::Utilization => ("DCGM_FI_DEV_GPU_UTIL_RATIO", ratio),
            Self::MemoryUtilization => ("DCGM_FI_DEV_MEMORY_UTIL_RATIO", ratio),
            Self::MemoryTotal => ("DCGM_FI_DEV_FB_CAPACITY_BYTES", bytes),
            Self::MemoryUsed => ("DCGM_FI_DEV_FB_USED_BYTES", bytes),
            Self::MemoryReserved => ("DCGM_FI_DEV_FB_RESERVED_BYTES", bytes),
            Self::MemoryFree => ("DCGM_FI_DEV_FB_FREE_BYTES", bytes),
            Self::Power => ("DCGM_FI_DEV_BOARD_POWER_WATTS", same),
            Self::Energy => ("DCGM_FI_DEV_GPU_ENERGY_JOULES_TOTAL", joules),
            Self::Temperature => ("DCGM_FI_DEV_GPU_TEMP_CELSIUS", same),
            Self::MemoryTemperature => ("DCGM_FI_DEV_MEMORY_TEMP_CELSIUS", same),
            Self::SmClock => ("DCGM_FI_DEV_SM_CLOCK_HERTZ", hertz),
            Self::MemoryClock => ("DCGM_FI_DEV_MEMORY_CLOCK_HERTZ", hertz),
            Self::LastXid => ("DCGM_FI_DEV_XID_ERROR", same),
            Self::PagesRetiredCorrected => ("DCGM_FI_DEV_PAGE_RETIRED_SBE_TOTAL", same),
            Self::PagesRetiredUncorrected => ("DCGM_FI_DEV_PAGE_RETIRED_DBE_TOTAL", same),
            Self::PagesPending => ("DCGM_FI_DEV_PAGE_RETIRED_PENDING", same),
            Self::RowsRemappedCorrected => ("DCGM_FI_DEV_ROW_REMAP_CORRECTABLE_TOTAL", same),
            Self::RowsRemappedUncorrected => ("DCGM_FI_DEV_ROW_REMAP_UNCORRECTABLE_TOTAL", same),
            Self::RemapFailed => ("DCGM_FI_DEV_ROW_REMAP_FAILED", same),
            Self::PcieReplays => ("DCGM_FI_DEV_PCIE_REPLAY_TOTAL", same),
            Self::PcieSent => ("DCGM_FI_PROF_PCIE_TX_BYTES_PER_SECOND", same),
            Self::PcieReceived => ("DCGM_FI_PROF_PCIE_RX_BYTES_PER_SECOND", same),
            Self::NvlinkSent => ("DCGM_FI_PROF_NVLINK_TX_BYTES_PER_SECOND", same),
            Self::NvlinkReceived => ("DCGM_FI_PROF_NVLINK_RX_BYTES_PER_SECOND", same),
            Self::ThrottleReasons
            | Self::CorrectedErrors
            | Self::UncorrectedErrors
            | Self::LifetimeCorrectedErrors
            | Self::LifetimeUncorrectedErrors
            | Self::RowsPending
            | Self::RecoveryAction => return None,
        };
        Some(renamed)
    }

    /// Metadata of every quantity, in declaration order.
    pub const ALL: [QuantityInfo; 31] = {
        use Quantity as Q;
        [
            gauge(
                Q::Utilization,
                "DCGM_FI_DEV_GPU_UTIL",
                "GPU utilization, percent",
            ),
            gauge(
                Q::MemoryUtilization,
                "DCGM_FI_DEV_MEM_COPY_UTIL",
                "Memory bandwidth utilization, percent",
            ),
            gauge(Q::MemoryTotal, "DCGM_FI_DEV_FB_TOTAL", "Total memory, MiB"),
            gauge(Q::MemoryUsed, "DCGM_FI_DEV_FB_USED", "Memory in use, MiB"),
            gauge(
                Q::MemoryReserved,
                "DCGM_FI_DEV_FB_RESERVED",
                "Memory reserved by the driver, MiB",
            ),
            gauge(Q::MemoryFree, "DCGM_FI_DEV_FB_FREE", "Free memory, MiB"),
            gauge(Q::Power, "DCGM_FI_DEV_POWER_USAGE", "Power drawn, W"),
            field(
                Q::Energy,
                "DCGM_FI_DEV_TOTAL_ENERGY_CONSUMPTION",
                "Energy since the driver was loaded, mJ",
                true,
                field::NVML_FI_DEV_TOTAL_ENERGY_CONSUMPTION,
            ),
            gauge(
                Q::Temperature,
                "DCGM_FI_DEV_GPU_TEMP",
                "Temperature of the core, degrees Celsius",
            ),
            field(
                Q::MemoryTemperature,
                "DCGM_FI_DEV_MEMORY_TEMP",
                "Temperature of the memory, degrees Celsius",
                false,
                field::NVML_FI_DEV_MEMORY_TEMP,
            ),
            gauge(
                Q::SmClock,
                "DCGM_FI_DEV_SM_CLOCK",
                "Clock of the multiprocessors, MHz",
            ),
            gauge(
                Q::MemoryClock,
                "DCGM_FI_DEV_MEM_CLOCK",
                "Clock of the memory, MHz",
            ),
            gauge(
                Q::ThrottleReasons,
                "DCGM_FI_DEV_CLOCKS_EVENT_REASONS",
                "Clock throttle reasons, bit mask of nvmlClocksThrottleReasons",
            ),
            gauge(
                Q::LastXid,
                "DCGM_FI_DEV_XID_ERRORS",
                "The last XID error that was seen",
            ),
            field(
                Q::CorrectedErrors,
                "DCGM_FI_DEV_ECC_SBE_VOL_TOTAL",
                "Corrected ECC errors since the driver was loaded",
                true,
                field::NVML_FI_DEV_ECC_SBE_VOL_TOTAL,
            ),
            field(
                Q::UncorrectedErrors,
                "DCGM_FI_DEV_ECC_DBE_VOL_TOTAL",
                "Uncorrectable ECC errors since the driver was loaded",
                true,
                field::NVML_FI_DEV_ECC_DBE_VOL_TOTAL,
            ),
            field(
                Q::LifetimeCorrectedErrors,
                "DCGM_FI_DEV_ECC_SBE_AGG_TOTAL",
                "Corrected ECC errors over the device's lifetime",
                true,
                field::NVML_FI_DEV_ECC_SBE_AGG_TOTAL,
            ),
            field(
                Q::LifetimeUncorrectedErrors,
                "DCGM_FI_DEV_ECC_DBE_AGG_TOTAL",
                "Uncorrectable ECC errors over the device's lifetime",
                true,
                field::NVML_FI_DEV_ECC_DBE_AGG_TOTAL,
            ),
            field(
                Q::PagesRetiredCorrected,
                "DCGM_FI_DEV_RETIRED_SBE",
                "Pages retired because of corrected ECC errors",
                true,
                field::NVML_FI_DEV_RETIRED_SBE,
            ),
            field(
                Q::PagesRetiredUncorrected,
                "DCGM_FI_DEV_RETIRED_DBE",
                "Pages retired because of uncorrectable ECC errors",
                true,
                field::NVML_FI_DEV_RETIRED_DBE,
            ),
            field(
                Q::PagesPending,
                "DCGM_FI_DEV_RETIRED_PENDING",
                "Pages pending retirement at the next driver reload",
                false,
                field::NVML_FI_DEV_RETIRED_PENDING,
            ),
            field(
                Q::RowsRemappedCorrected,
                "DCGM_FI_DEV_CORRECTABLE_REMAPPED_ROWS",
                "Rows remapped because of corrected ECC errors",
                true,
                field::NVML_FI_DEV_REMAPPED_COR,
            ),
            field(
                Q::RowsRemappedUncorrected,
                "DCGM_FI_DEV_UNCORRECTABLE_REMAPPED_ROWS",
                "Rows remapped because of uncorrectable ECC errors",
                true,
                field::NVML_FI_DEV_REMAPPED_UNC,
            ),
            field(
                Q::RowsPending,
                "DCGM_FI_DEV_ROW_REMAP_PENDING",
                "Whether row remapping is pending until the next reset",
                false,
                field::NVML_FI_DEV_REMAPPED_PENDING,
            ),
            field(
                Q::RemapFailed,
                "DCGM_FI_DEV_ROW_REMAP_FAILURE",
                "Whether row remapping has failed",
                false,
                field::NVML_FI_DEV_REMAPPED_FAILURE,
            ),
            field(
                Q::RecoveryAction,
                "DCGM_FI_DEV_GPU_RECOVERY_ACTION",
                "Recovery action requested by the driver: none (0), GPU reset (1), node reboot (2)",
                false,
                field::NVML_FI_DEV_GET_GPU_RECOVERY_ACTION,
            ),
            field(
                Q::PcieReplays,
                "DCGM_FI_DEV_PCIE_REPLAY_COUNTER",
                "PCIe packet replays",
                true,
                field::NVML_FI_DEV_PCIE_REPLAY_COUNTER,
            ),
            gauge(
                Q::PcieSent,
                "DCGM_FI_PROF_PCIE_TX_BYTES",
                "PCIe transmit rate, bytes per second",
            ),
            gauge(
                Q::PcieReceived,
                "DCGM_FI_PROF_PCIE_RX_BYTES",
                "PCIe receive rate, bytes per second",
            ),
            gauge(
                Q::NvlinkSent,
                "DCGM_FI_PROF_NVLINK_TX_BYTES",
                "NVLink transmit rate, bytes per second",
            ),
            gauge(
                Q::NvlinkReceived,
                "DCGM_FI_PROF_NVLINK_RX_BYTES",
                "NVLink receive rate, bytes per second",
            ),
        ]
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantity_table_is_ordered_and_names_are_unique() {
        for (position, info) in Quantity::ALL.iter().enumerate() {
            assert_eq!(info.quantity as usize, position, "{}", info.name);
            let renamed = |one: &QuantityInfo| Some(one.quantity.renamed()?.0);
            let names = Quantity::ALL.iter();
            let names = names
                .flat_map(|one| [Some(one.name), renamed(one)])
                .flatten();
            for name in [Some(info.name), renamed(info)].into_iter().flatten() {
                let same = names.clone().filter(|other| *other == name);
                assert_eq!(same.count(), 1, "{name}");
            }
        }
    }
}
