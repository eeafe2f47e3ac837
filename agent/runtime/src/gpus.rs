//! Reads GPU information from `/proc/driver/nvidia/gpus`, which has one folder per PCI address.

use std::fs;
use std::path::Path;

/// Device files that every CUDA program needs in addition to its GPUs.
const CONTROL_DEVICES: [&str; 3] = ["nvidiactl", "nvidia-uvm", "nvidia-uvm-tools"];

/// A GPU as described by `/proc/driver/nvidia/gpus/ADDRESS/information`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Gpu {
    pub(super) uuid: String,
    pub(super) address: String,
    minor: u32,
}

/// Lists the GPUs under the given file system root.
pub(super) fn all(root: &Path) -> Vec<Gpu> {
    let folders = fs::read_dir(root.join("proc/driver/nvidia/gpus"));
    let folders = folders.into_iter().flatten().flatten();
    let read = |folder: fs::DirEntry| {
        let information = fs::read_to_string(folder.path().join("information")).ok()?;
        let field = |name: &str| {
            let mut lines = information.lines();
            lines.find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
        };
        Some(Gpu {
            uuid: field("GPU UUID:")?,
            address: folder.file_name().into_string().ok()?,
            minor: field("Device Minor:")?.parse().ok()?,
        })
    };
    folders.filter_map(read).collect()
}

/// Whether `index`, which maps a UUID to a GPU index, follows PCI bus order as CUDA does. NVML's indices may not.
pub(super) fn is_bus_order(mut gpus: Vec<Gpu>, index: impl Fn(&str) -> Option<u32>) -> bool {
    gpus.sort_by(|one, other| one.address.cmp(&other.address));
    gpus.iter().filter_map(|gpu| index(&gpu.uuid)).is_sorted()
}

/// Returns the device files for these (UUID, index) pairs. Empty for MIG instances, whose files only NVIDIA's container
/// hook knows.
pub fn device_files(devices: &[(String, u32)]) -> Vec<String> {
    let all = all(Path::new("/"));
    let minor =
        |(id, _): &(String, u32)| all.iter().find(|gpu| gpu.uuid == *id).map(|gpu| gpu.minor);
    let Some(minors) = devices.iter().map(minor).collect::<Option<Vec<u32>>>() else {
        return Vec::new();
    };
    let gpu_files = minors.iter().map(|minor| format!("/dev/nvidia{minor}"));
    let common = CONTROL_DEVICES.iter().map(|name| format!("/dev/{name}"));
    gpu_files
        .chain(common)
        .filter(|path| Path::new(path).exists())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_gpu_indices_that_are_not_in_pci_bus_order() {
        let check = |addresses: [&str; 2]| {
            let gpus = addresses
                .into_iter()
                .zip(0_u32..)
                .map(|(address, minor)| Gpu {
                    uuid: minor.to_string(),
                    address: address.to_owned(),
                    minor,
                });
            is_bus_order(gpus.collect(), |uuid| uuid.parse().ok())
        };
        assert!(check(["0000:09:00.0", "0000:0a:00.0"]));
        assert!(!check(["0001:03:00.0", "0000:0a:00.0"]));
    }

    #[test]
    fn parses_uuid_pci_address_and_minor_number() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("proc/driver/nvidia/gpus/0000:03:00.0");
        fs::create_dir_all(&folder).unwrap();
        let information = "Model: \t\t NVIDIA H100\nGPU UUID: \t GPU-1\nDevice Minor: \t 4\n";
        fs::write(folder.join("information"), information).unwrap();
        let expected = Gpu {
            uuid: "GPU-1".to_owned(),
            address: "0000:03:00.0".to_owned(),
            minor: 4,
        };
        assert_eq!(all(root.path()), [expected]);
        // This machine has no such GPU.
        assert_eq!(device_files(&[("GPU-1".to_owned(), 0)]), [""; 0]);
    }
}
