//! What Hello says of the machine.

use crate::cgroups::CGROUP_ROOT;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

/// The machine, as Hello tells it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// Changes with every boot.
    pub boot_id: String,
    /// Thousandths of CPUs.
    pub cpu_milli: u64,
    /// Memory in all.
    pub memory_mib: u64,
    /// "Debian GNU/Linux 12 (bookworm)".
    pub operating_system: String,
}

/// Looks once.
pub fn detect() -> Host {
    let cpus = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    // A container's own limit is what we may give out, not the machine's memory.
    let memory = sysinfo::System::new().map_or(0, |mut system| {
        system.refresh_memory();
        let total = system.total_memory();
        system
            .cgroup_limits()
            .map_or(total, |limits| limits.total_memory.min(total))
    });
    Host {
        boot_id: boot_id(),
        cpu_milli: cpus * 1000,
        memory_mib: memory >> 20,
        operating_system: sysinfo::System::long_os_version().unwrap_or_default(),
    }
}

/// Whether control groups are of version 2: one tree for all, of which the driver can hold some to their memory.
pub fn has_cgroup_v2() -> bool {
    let controllers = Path::new(CGROUP_ROOT).join("cgroup.controllers");
    controllers.exists()
}

/// Whether runs can be held to their memory and processors here, as far as a look tells.
pub fn has_writable_cgroups() -> bool {
    let tree = Path::new(CGROUP_ROOT);
    let memory = tree.join("memory");
    let folder = if has_cgroup_v2() { tree } else { &memory };
    rustix::fs::access(folder, rustix::fs::Access::WRITE_OK).is_ok()
}

/// The kernel's id of this boot.
pub fn boot_id() -> String {
    fs::read_to_string(Path::new("/proc/sys/kernel/random/boot_id"))
        .unwrap_or_default()
        .trim()
        .to_owned()
}

/// The link that has an address of this machine.
pub fn interface_of(address: IpAddr) -> Option<String> {
    let links = sysinfo::Networks::new_with_refreshed_list().ok()?;
    links.iter().find_map(|(name, link)| {
        let has_address = link
            .ip_networks()
            .iter()
            .any(|network| network.addr == address);
        has_address.then(|| name.to_string_lossy().into_owned())
    })
}
