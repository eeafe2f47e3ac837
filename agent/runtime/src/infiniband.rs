//! Selects the RDMA adapters closest to a rank's GPUs for NCCL, leaving the rest to other runs.
//!
//! The topology comes from sysfs, where a device's path lists every bridge and switch above it.

use super::gpus;
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the active adapters closest to the GPUs, by PCIe distance and then NUMA node. Empty if there are none or the
/// driver does not report the GPUs' locations.
pub(super) fn nearest_adapters(devices: &[&str]) -> Vec<String> {
    nearest_adapters_in(Path::new("/"), devices)
}

fn nearest_adapters_in(root: &Path, devices: &[&str]) -> Vec<String> {
    let tree = root.join("sys/devices");
    let root_depth = tree
        .canonicalize()
        .map_or(0, |tree| tree.components().count());
    let gpus = gpu_locations(root, devices);
    let adapters = active_adapters(root);
    let mut names: Vec<String> = Vec::new();
    for gpu in &gpus {
        let affinity = |adapter: &(String, PciLocation)| gpu.affinity(&adapter.1, root_depth);
        let nearest = adapters.iter().map(affinity).max();
        let nearest = adapters
            .iter()
            .filter(|adapter| Some(affinity(adapter)) == nearest);
        names.extend(nearest.map(|(name, _)| name.clone()));
    }
    names.sort_unstable();
    names.dedup();
    names
}

#[derive(Debug, PartialEq, Eq)]
struct PciLocation {
    path: PathBuf,
    /// The device's NUMA node, or -1 on a machine that has only one.
    numa_node: String,
}

impl PciLocation {
    fn read(link: &Path) -> Option<Self> {
        let path = link.canonicalize().ok()?;
        let numa_node = fs::read_to_string(path.join("numa_node")).unwrap_or_default();
        Some(Self { path, numa_node })
    }

    /// Returns the number of shared PCIe bridges, and whether both devices are on the same NUMA node.
    fn affinity(&self, other: &Self, root_depth: usize) -> (usize, bool) {
        let both = self.path.components().zip(other.path.components());
        let shared = both.take_while(|(one, other)| one == other).count();
        (
            shared.saturating_sub(root_depth),
            self.numa_node == other.numa_node,
        )
    }
}

fn gpu_locations(root: &Path, devices: &[&str]) -> Vec<PciLocation> {
    let all = gpus::all(root).into_iter();
    let wanted = all.filter(|gpu| devices.contains(&gpu.uuid.as_str()));
    let link = |address: String| root.join("sys/bus/pci/devices").join(address);
    wanted
        .filter_map(|gpu| PciLocation::read(&link(gpu.address)))
        .collect()
}

/// Picks the link layer (InfiniBand or Ethernet) with the most total bandwidth and returns its fastest active adapters.
/// Link layers cannot be mixed, and slower adapters may serve storage or management.
fn active_adapters(root: &Path) -> Vec<(String, PciLocation)> {
    let adapters = fs::read_dir(root.join("sys/class/infiniband"));
    let adapters = adapters.into_iter().flatten().flatten();
    let all: Vec<_> = adapters
        .filter_map(|adapter| {
            let ports = fs::read_dir(adapter.path().join("ports")).ok()?.flatten();
            let link = ports.filter_map(|port| Link::read(&port.path())).max()?;
            let name = adapter.file_name().into_string().ok()?;
            Some((
                link,
                name,
                PciLocation::read(&adapter.path().join("device"))?,
            ))
        })
        .collect();
    let speed_of = |is_infiniband: bool| -> u32 {
        let links = all.iter().map(|(link, ..)| link);
        let links = links.filter(|link| link.is_infiniband == is_infiniband);
        links.map(|link| link.gigabits_per_second).sum()
    };
    let is_infiniband = speed_of(true) >= speed_of(false);
    let links = all.iter().map(|(link, ..)| *link);
    let best = links
        .filter(|link| link.is_infiniband == is_infiniband)
        .max();
    all.into_iter()
        .filter(|(link, ..)| Some(*link) == best)
        .map(|(_, name, location)| (name, location))
        .collect()
}

/// Link layer and speed of an active port. Better links compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Link {
    is_infiniband: bool,
    gigabits_per_second: u32,
}

impl Link {
    fn read(port: &Path) -> Option<Self> {
        let read = |name: &str| fs::read_to_string(port.join(name)).ok();
        let is_active = read("state")?.trim().ends_with(": ACTIVE");
        // Parse the leading number of a value such as "400 Gb/sec (4X NDR)".
        let rate = read("rate").unwrap_or_default();
        let rate = rate
            .split([' ', '.'])
            .next()
            .and_then(|rate| rate.parse().ok());
        is_active.then(|| Self {
            is_infiniband: read("link_layer").is_some_and(|layer| layer.trim() == "InfiniBand"),
            gigabits_per_second: rate.unwrap_or(0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    /// Builds a machine with two NUMA nodes. On the first, a GPU and an adapter share a switch.
    fn fake_sysfs() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        let write = |path: &str, text: &str| {
            fs::create_dir_all(at(path).parent().unwrap()).unwrap();
            fs::write(at(path), text).unwrap();
        };
        for name in ["sys/bus/pci/devices", "sys/class/infiniband"] {
            fs::create_dir_all(at(name)).unwrap();
        }
        for (address, path, numa_node, uuid) in [
            (
                "0000:03:00.0",
                "pci0000:00/0000:01:00.0/0000:03:00.0",
                "0\n",
                "GPU-1",
            ),
            ("0000:81:00.0", "pci0000:80/0000:81:00.0", "1\n", "GPU-2"),
        ] {
            let device = format!("sys/devices/{path}");
            write(&format!("{device}/numa_node"), numa_node);
            symlink(at(&device), at("sys/bus/pci/devices").join(address)).unwrap();
            let information = format!("GPU UUID: \t {uuid}\nDevice Minor: \t 0\n");
            let folder = format!("proc/driver/nvidia/gpus/{address}");
            write(&format!("{folder}/information"), &information);
        }
        for (name, path, numa_node, state) in [
            (
                "mlx5_0",
                "pci0000:00/0000:01:00.0/0000:04:00.0",
                "0\n",
                "4: ACTIVE\n",
            ),
            (
                "mlx5_1",
                "pci0000:00/0000:01:00.0/0000:05:00.0",
                "0\n",
                "1: DOWN\n",
            ),
            ("mlx5_2", "pci0000:00/0000:02:00.0", "0\n", "4: ACTIVE\n"),
            ("mlx5_3", "pci0000:c0/0000:c1:00.0", "1\n", "4: ACTIVE\n"),
            // A storage adapter: closer to the second GPU, but much slower.
            ("mlx5_slow", "pci0000:80/0000:82:00.0", "1\n", "4: ACTIVE\n"),
        ] {
            let device = format!("sys/devices/{path}");
            write(&format!("{device}/numa_node"), numa_node);
            let port = format!("{device}/infiniband/{name}/ports/1");
            write(&format!("{port}/state"), state);
            let (layer, rate) = match name {
                "mlx5_slow" => ("Ethernet\n", "25 Gb/sec (1X EDR)\n"),
                _ => ("InfiniBand\n", "400 Gb/sec (4X NDR)\n"),
            };
            write(&format!("{port}/link_layer"), layer);
            write(&format!("{port}/rate"), rate);
            let adapter = at(&format!("{device}/infiniband/{name}"));
            symlink(at(&device), adapter.join("device")).unwrap();
            symlink(adapter, at("sys/class/infiniband").join(name)).unwrap();
        }
        root
    }

    #[test]
    fn prefers_adapter_on_same_switch_then_same_numa_node() {
        let fake_sysfs = fake_sysfs();
        let nearest_adapters = |devices: &[&str]| nearest_adapters_in(fake_sysfs.path(), devices);
        assert_eq!(nearest_adapters(&["GPU-1"]), ["mlx5_0"]);
        assert_eq!(nearest_adapters(&["GPU-2"]), ["mlx5_3"]);
        assert_eq!(nearest_adapters(&["GPU-1", "GPU-2"]), ["mlx5_0", "mlx5_3"]);
        // A MIG instance gets no adapter, because the driver does not list MIG instances.
        assert_eq!(nearest_adapters(&["MIG-1"]), [""; 0]);
        let bare = tempfile::tempdir().unwrap();
        assert_eq!(nearest_adapters_in(bare.path(), &["GPU-1"]), [""; 0]);
    }
}
