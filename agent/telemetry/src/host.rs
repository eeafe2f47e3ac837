//! The host itself: processor, memory and network through sysinfo, and the disk that the agent writes to.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use sysinfo::{Networks, System};

/// One reading of the machine.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct HostSample {
    /// Of all cores.
    pub cpu_percent: f64,
    /// In use.
    pub memory_used_mib: u64,
    /// What is left for us of the disk with the agent's folder; absent: it cannot be asked.
    pub disk_free_mib: Option<u64>,
    /// What that disk holds in all, as far as it is ours to use; absent: it cannot be asked.
    pub disk_total_mib: Option<u64>,
    /// Received by all interfaces but the loopback since the machine started.
    pub network_received_bytes: u64,
    /// Sent by them.
    pub network_sent_bytes: u64,
}

/// A disk is nearly full with less than a twentieth free, and less than this: a package and an environment take some
/// gigabytes.
const MIN_FREE_MIB: u64 = 10 * 1024;

impl HostSample {
    /// What a disk says that has this folder, and nothing else.
    fn from_disk(folder: &Path) -> Self {
        let disk = rustix::fs::statvfs(folder).ok();
        let mib = |blocks: u64, size: u64| blocks.saturating_mul(size) >> 20;
        Self {
            disk_free_mib: disk.as_ref().map(|disk| mib(disk.f_bavail, disk.f_frsize)),
            // What is kept for root is neither free nor used for anybody else.
            disk_total_mib: disk.as_ref().map(|disk| {
                let reserved = disk.f_bfree.saturating_sub(disk.f_bavail);
                mib(disk.f_blocks.saturating_sub(reserved), disk.f_frsize)
            }),
            ..Self::default()
        }
    }

    /// Whether the agent takes no more runs for the disk's sake.
    pub fn is_disk_full(&self) -> bool {
        let total_mib = self.disk_total_mib.unwrap_or(u64::MAX);
        let free_mib = self.disk_free_mib.unwrap_or(u64::MAX);
        free_mib < MIN_FREE_MIB.min(total_mib / 20)
    }
}

/// Whether the disk with this folder is nearly full.
pub fn is_disk_full(folder: &Path) -> bool {
    HostSample::from_disk(folder).is_disk_full()
}

/// Keeps the last reading, because processor use is a difference between two.
#[derive(Debug)]
pub(super) struct HostSampler {
    /// Absent where the system gives no readings.
    system: Option<Mutex<(System, Networks)>>,
    folder: PathBuf,
}

impl HostSampler {
    pub(super) fn open(folder: &Path) -> Self {
        let opened = System::new().and_then(|system| Ok((system, Networks::new()?)));
        let opened = opened.inspect_err(
            |error| tracing::warn!(%error, "host CPU and memory metrics are unavailable"),
        );
        let system = opened.ok().map(|(mut system, networks)| {
            system.refresh_cpu_usage();
            Mutex::new((system, networks))
        });
        Self {
            system,
            folder: folder.to_owned(),
        }
    }

    /// The machine now; processor use since the last call.
    pub(super) fn read(&self) -> HostSample {
        let mut sample = HostSample::from_disk(&self.folder);
        let Some(system) = &self.system else {
            return sample;
        };
        let mut system = system.lock().unwrap_or_else(PoisonError::into_inner);
        let (system, networks) = &mut *system;
        system.refresh_cpu_usage();
        system.refresh_memory();
        networks.refresh(true);
        sample.cpu_percent = f64::from(system.global_cpu_usage()).clamp(0.0, 100.0);
        sample.memory_used_mib = system.used_memory() >> 20;
        for (_, network) in networks.iter().filter(|(name, _)| *name != "lo") {
            sample.network_received_bytes += network.total_received();
            sample.network_sent_bytes += network.total_transmitted();
        }
        sample
    }
}
