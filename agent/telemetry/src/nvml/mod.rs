//! Reads physical GPUs through NVML on dedicated threads.
//!
//! A failing driver or board can block a call indefinitely. Every query therefore has a timeout, and the driver and
//! each board have their own thread. A thread gets no new query while one is overdue, and the node continues without
//! its readings.

mod board;
mod driver;
mod raw;
#[cfg(test)]
mod tests;

use super::{DeviceCondition, DeviceSample};
use crate::UnusableGpu;
use crate::sample::GpuProcess;
use agent_core::{Device, MemoryCap};
use agent_host::boot_state;
use board::Reading;
use driver::{Driver, NvmlTimeouts};
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::{Nvml, cuda_driver_version_major, cuda_driver_version_minor};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;
use std::{fs, thread};

/// Timeout for loading NVML, which may have to wake the driver and then takes seconds per device.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Shorter timeout for loading NVML after an agent restart, when active runs need the node's lease renewed soon.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(12);
/// Query timeout. A healthy driver completes a sample in less than 100 ms.
const QUERY_TIMEOUT: Duration = Duration::from_secs(8);
/// Retry delay for loading the library, which can be missing for minutes during an upgrade.
const LOAD_RETRY_DELAY: Duration = Duration::from_secs(10);
const VERSION_MISMATCH: &str = "the NVIDIA kernel driver and its library have different versions, probably after an upgrade: restart the node";
const KERNEL_DRIVER_VERSION_PATH: &str = "/sys/module/nvidia/version";

/// Folder with one entry per GPU bound to the kernel driver.
const BOUND_GPUS_PATH: &str = "/proc/driver/nvidia/gpus";

/// NVIDIA's PCI vendor id, and the PCI classes of VGA and 3D controllers.
const PCI_VENDOR_NVIDIA: &str = "0x10de";
const PCI_GPU_CLASSES: [&str; 2] = ["0x0300", "0x0302"];

/// File that caches the device list, so that devices in use by runs stay known while the driver is unresponsive.
const INVENTORY_FILE: &str = "devices.json";

/// Library names: drivers install the first, development packages the second.
const LIBRARIES: [&str; 2] = ["libnvidia-ml.so.1", "libnvidia-ml.so"];

/// The devices found when NVML was initialized.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Inventory {
    driver_version: String,
    devices: Vec<Device>,
    memory_caps: BTreeMap<String, MemoryCap>,
    /// UUID of each device's physical GPU, by device id.
    #[serde(default)]
    boards: BTreeMap<String, String>,
    /// NVML index by board UUID.
    #[serde(default)]
    numbers: BTreeMap<String, u32>,
    /// Number of physical GPUs that are installed but unusable.
    #[serde(default)]
    missing: usize,
    /// UUIDs of boards in MIG mode without instances.
    #[serde(default)]
    uncut: BTreeSet<String>,
    /// Known reasons why boards are unusable.
    #[serde(default)]
    unusable: BTreeSet<UnusableGpu>,
}

/// Diagnostics for a node without usable devices.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct NoDevices {
    /// The driver problem and its remedy, if any.
    pub(super) problem: Option<String>,
    /// Driver version, or empty if no driver responds.
    pub(super) driver_version: String,
    /// Number of physical GPUs that are installed but unusable.
    pub(super) missing: usize,
    pub(super) unusable: BTreeSet<UnusableGpu>,
}

impl From<String> for NoDevices {
    fn from(problem: String) -> Self {
        Self {
            problem: Some(problem),
            ..Self::default()
        }
    }
}

impl Inventory {
    fn missing(&self) -> usize {
        self.missing + self.uncut.len()
    }

    /// Adds GPUs from the cached inventory that no longer respond, as runs may still use them. Keeps their indices.
    fn merge_cached(mut self, cached: Inventory) -> Self {
        if self.missing == 0 {
            return self;
        }
        let is_unresponsive = |device: &Device| {
            let board = cached.boards.get(&device.id);
            let is_here = |board: &String| {
                self.uncut.contains(board) || self.boards.values().any(|found| found == board)
            };
            board.is_some_and(|board| !is_here(board))
        };
        let known = cached.devices.iter();
        let indexes: BTreeMap<&str, u32> = known
            .map(|entry| (entry.id.as_str(), entry.index))
            .collect();
        let unresponsive = cached
            .devices
            .iter()
            .filter(|device| is_unresponsive(device));
        let unresponsive: Vec<Device> = unresponsive.cloned().collect();
        let retained = self.devices.iter().chain(&unresponsive);
        let retained = retained.filter_map(|device| indexes.get(device.id.as_str()));
        let used: BTreeSet<u32> = retained.copied().collect();
        let mut free = (0..).filter(|index| !used.contains(index));
        for device in &mut self.devices {
            let known = indexes.get(device.id.as_str()).copied();
            device.index = known.or_else(|| free.next()).unwrap_or(device.index);
        }
        for device in unresponsive {
            if let Some(cap) = cached.memory_caps.get(&device.id) {
                self.memory_caps.insert(device.id.clone(), *cap);
            }
            if let Some(board) = cached.boards.get(&device.id) {
                if let Some(number) = cached.numbers.get(board) {
                    self.numbers.insert(board.clone(), *number);
                }
                self.boards.insert(device.id.clone(), board.clone());
            }
            self.devices.push(device);
        }
        self.devices.sort_by_key(|device| device.index);
        self
    }
}

type DriverQuery = Box<dyn for<'nvml> FnOnce(&mut Driver<'nvml>) + Send>;

#[derive(Debug)]
struct DriverWorker {
    queries: mpsc::Sender<DriverQuery>,
    /// Signals the completion of a query that timed out.
    overdue: Option<mpsc::Receiver<()>>,
    /// The initialization error, cleared once the driver responds.
    problem: Option<String>,
}

/// Handle to the NVML thread, with the inventory found at start-up.
#[derive(Debug)]
pub(super) struct NvmlThread {
    inventory: Inventory,
    worker: Mutex<DriverWorker>,
    timeout: Duration,
    library: Option<PathBuf>,
    bound_gpus: BoundGpus,
}

/// The GPUs bound to the kernel driver at NVML initialization. NVML does not see GPUs that are bound later.
#[derive(Debug)]
struct BoundGpus {
    folder: PathBuf,
    count: usize,
}

impl BoundGpus {
    fn now(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            count: fs::read_dir(folder).into_iter().flatten().count(),
        }
    }

    fn has_grown(&self) -> bool {
        Self::now(&self.folder).count > self.count
    }
}

impl NvmlThread {
    /// Loads NVML and lists the devices. If the driver is unavailable, falls back to the inventory stored in
    /// `cache_folder` during this boot. Fails if there is no library or no usable device.
    pub(super) fn open(cache_folder: Option<&Path>) -> Result<Self, NoDevices> {
        let cached = cache_folder.and_then(|folder| boot_state::read(folder, INVENTORY_FILE));
        let open = match cached {
            Some(_) => REOPEN_TIMEOUT,
            None => OPEN_TIMEOUT,
        };
        let timeouts = NvmlTimeouts {
            open,
            // Give each GPU a shorter timeout than `open`, so that the other GPUs are still found if one hangs.
            board: open * 5 / 6,
            query: QUERY_TIMEOUT,
        };
        let libraries = LIBRARIES.map(OsString::from).into();
        let opened = Self::open_from(libraries, timeouts, cached, pci_gpu_count())?;
        if let Some(folder) = cache_folder
            && let Err(error) = boot_state::write(folder, INVENTORY_FILE, &opened.inventory)
        {
            tracing::warn!(%error, "failed to persist the device inventory");
        }
        Ok(opened)
    }

    /// Opens the first of `libraries` that loads.
    fn open_from(
        libraries: Vec<OsString>,
        timeouts: NvmlTimeouts,
        cached: Option<Inventory>,
        pci_count: usize,
    ) -> Result<Self, NoDevices> {
        let bound_gpus = BoundGpus::now(Path::new(BOUND_GPUS_PATH));
        let (queries, query_receiver) = mpsc::channel();
        let (found, inventory) = mpsc::channel();
        let (opened, is_open) = mpsc::channel();
        let spawned = thread::Builder::new()
            .name("nvml".to_owned())
            .spawn(move || {
                serve(
                    &libraries,
                    pci_count,
                    timeouts,
                    &found,
                    opened,
                    &query_receiver,
                )
            });
        if let Err(error) = spawned {
            return Err(format!("failed to spawn the NVML thread: {error}").into());
        }
        let (inventory, overdue, problem) = match inventory.recv_timeout(timeouts.open) {
            Ok(Ok(inventory)) => {
                let inventory = inventory.merge_cached(cached.unwrap_or_default());
                if inventory.devices.is_empty() {
                    return Err(NoDevices {
                        problem: None,
                        missing: inventory.missing(),
                        driver_version: inventory.driver_version,
                        unusable: inventory.unusable,
                    });
                }
                (inventory, None, None)
            }
            Ok(Err(error))
                if cached.is_none() && !matches!(error, NvmlError::LibRmVersionMismatch) =>
            {
                tracing::info!(%error, "no NVIDIA driver is available; this node has no GPUs");
                return Err(NoDevices::default());
            }
            no_inventory => {
                let problem = match no_inventory {
                    Ok(Err(NvmlError::LibRmVersionMismatch)) => VERSION_MISMATCH.to_owned(),
                    Ok(Err(error)) => format!(
                        "the NVIDIA driver is no longer usable ({error}): see dmesg, or wait for its upgrade \
                         to finish"
                    ),
                    Ok(Ok(_)) | Err(_) => format!(
                        "the NVIDIA driver did not respond within {} s: see dmesg and nvidia-smi, then \
                         restart the agent",
                        timeouts.open.as_secs()
                    ),
                };
                match cached {
                    Some(cached) => (cached, Some(is_open), Some(problem)),
                    None => return Err(problem.into()),
                }
            }
        };
        Ok(Self {
            inventory,
            worker: Mutex::new(DriverWorker {
                queries,
                overdue,
                problem,
            }),
            timeout: timeouts.query,
            library: loaded_library_path(),
            bound_gpus,
        })
    }

    /// Returns the problem that prevents new processes from using the GPUs, with its remedy.
    pub(super) fn problem(&self) -> Option<String> {
        let worker = self.worker.lock().unwrap_or_else(PoisonError::into_inner);
        let is_replaced = || self.library.as_deref().is_some_and(is_replaced);
        let problem = worker.problem.clone();
        problem.or_else(|| is_replaced().then(|| VERSION_MISMATCH.to_owned()))
    }

    pub(super) fn missing(&self) -> usize {
        self.inventory.missing()
    }

    pub(super) fn unusable(&self) -> &BTreeSet<UnusableGpu> {
        &self.inventory.unusable
    }

    /// Returns whether an earlier NVML thread is still blocked in the driver. If so, a new thread would block too.
    pub(super) fn is_stuck() -> bool {
        NVML_THREADS.load(Ordering::Relaxed) > 0
    }

    /// Returns whether GPUs have appeared since NVML was initialized.
    pub(super) fn has_new_devices(&self) -> bool {
        self.bound_gpus.has_grown()
    }

    pub(super) fn devices(&self) -> &[Device] {
        &self.inventory.devices
    }

    /// Returns each GPU's NVML index by UUID, or an empty map if CUDA's numbering could differ.
    pub(super) fn cuda_indices(&self) -> BTreeMap<String, u32> {
        let has_mig = self
            .inventory
            .boards
            .iter()
            .any(|(device, board)| device != board);
        if has_mig || self.missing() > 0 || self.problem().is_some() {
            return BTreeMap::new();
        }
        self.inventory.numbers.clone()
    }

    pub(super) fn driver_version(&self) -> &str {
        &self.inventory.driver_version
    }

    pub(super) fn memory_caps(&self) -> &BTreeMap<String, MemoryCap> {
        &self.inventory.memory_caps
    }

    /// Samples all devices. Returns `None` while the driver hangs.
    pub(super) fn read(&self) -> Option<Reading> {
        let mut reading = self.run_query(|driver| driver.read())?;
        let devices = self.devices().iter();
        let is_read = |device: &&Device| {
            reading
                .devices
                .iter()
                .any(|entry| entry.device == device.id)
        };
        let unresponsive: Vec<_> = devices.filter(|device| !is_read(device)).collect();
        let unknown = |device: &Device| {
            DeviceSample::without_readings(&device.id, DeviceCondition::Unresponsive)
        };
        reading
            .devices
            .extend(unresponsive.into_iter().map(unknown));
        for device in &mut reading.devices {
            let board = self.inventory.boards.get(&device.device);
            device.board_number = board.and_then(|uuid| self.inventory.numbers.get(uuid).copied());
            device.board = board.filter(|uuid| **uuid != device.device).cloned();
        }
        Some(reading)
    }

    /// Returns the processes on `devices` with their memory use, or `None` while the driver hangs.
    pub(super) fn processes(&self, devices: BTreeSet<String>) -> Option<Vec<GpuProcess>> {
        self.run_query(move |driver| driver.processes(&devices))
    }

    /// Limits a cgroup's use of a device's memory. Fails if the driver is older than 615 or rejects the limit.
    pub(super) fn limit(
        &self,
        device: String,
        cgroup: PathBuf,
        limit_mib: u64,
    ) -> Result<(), String> {
        self.run_query(move |driver| driver.limit(&device, &cgroup, limit_mib))
            .unwrap_or_else(|| Err("the driver is not responding".to_owned()))
    }

    fn run_query<T: Send + 'static>(
        &self,
        query: impl for<'nvml> FnOnce(&mut Driver<'nvml>) -> T + Send + 'static,
    ) -> Option<T> {
        let mut worker = self.worker.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(overdue) = &worker.overdue {
            if overdue.try_recv() == Err(mpsc::TryRecvError::Empty) {
                return None;
            }
            // The overdue query has finished, and its stale result was discarded.
            worker.overdue = None;
        }
        let (reply, response) = mpsc::channel();
        let (done, done_receiver) = mpsc::channel();
        let query: DriverQuery = Box::new(move |driver| {
            // Ignore send errors: the caller may have stopped waiting.
            let _ = reply.send(query(driver));
            let _ = done.send(());
        });
        worker.queries.send(query).ok()?;
        match response.recv_timeout(self.timeout) {
            Ok(reply) => {
                worker.problem = None;
                Some(reply)
            }
            Err(_) => {
                tracing::warn!(
                    "the NVIDIA driver did not respond within {:?}; GPU state is unknown until it does",
                    self.timeout
                );
                worker.overdue = Some(done_receiver);
                None
            }
        }
    }
}

/// Number of threads that have NVML open or are waiting to open it.
static NVML_THREADS: AtomicUsize = AtomicUsize::new(0);

struct ThreadCountGuard;

impl ThreadCountGuard {
    fn begin() -> Self {
        NVML_THREADS.fetch_add(1, Ordering::Relaxed);
        Self
    }
}

impl Drop for ThreadCountGuard {
    fn drop(&mut self) {
        NVML_THREADS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs the NVML thread, which owns the library. Retries loading until the `NvmlThread` is dropped.
fn serve(
    libraries: &[OsString],
    pci_count: usize,
    timeouts: NvmlTimeouts,
    found: &mpsc::Sender<Result<Inventory, NvmlError>>,
    opened: mpsc::Sender<()>,
    query_receiver: &mpsc::Receiver<DriverQuery>,
) {
    let _guard = ThreadCountGuard::begin();
    let nvml = loop {
        match load(libraries) {
            Ok(nvml) => break nvml,
            Err(error) => {
                // Ignore send errors: the caller may have stopped waiting.
                let _ = found.send(Err(error));
            }
        }
        // Wait before retrying, but exit if `NvmlThread` is dropped. No query can arrive before NVML is loaded.
        if !matches!(
            query_receiver.recv_timeout(LOAD_RETRY_DELAY),
            Err(mpsc::RecvTimeoutError::Timeout)
        ) {
            return;
        }
    };
    thread::scope(|scope| {
        let mut driver = Driver::open(&nvml, timeouts, scope);
        let empty_mig = driver
            .empty_mig
            .values()
            .map(|number| UnusableGpu::mig_without_instances(*number));
        let _ = found.send(Ok(Inventory {
            driver_version: version(&nvml),
            devices: driver.devices(),
            memory_caps: driver.memory_caps(),
            boards: driver.boards(),
            numbers: driver.numbers(),
            uncut: driver.empty_mig.keys().cloned().collect(),
            missing: (driver.unusable.len()).max(pci_count.saturating_sub(driver.board_count)),
            unusable: empty_mig.chain(driver.unusable.iter().cloned()).collect(),
        }));
        drop(opened);
        for query in query_receiver {
            query(&mut driver);
        }
    });
}

/// Formats the driver and CUDA versions, e.g. "580.95.05, CUDA 13.0".
fn version(nvml: &Nvml) -> String {
    let driver = nvml.sys_driver_version().unwrap_or_default();
    match nvml.sys_cuda_driver_version() {
        Ok(cuda) => {
            let major = cuda_driver_version_major(cuda);
            let minor = cuda_driver_version_minor(cuda);
            format!("{driver}, CUDA {major}.{minor}")
        }
        Err(_) => driver,
    }
}

/// Counts the NVIDIA GPUs on the PCI bus, independently of the driver.
pub(super) fn pci_gpu_count() -> usize {
    let is_board = |folder: &PathBuf| {
        let attribute = |name: &str| fs::read_to_string(folder.join(name)).unwrap_or_default();
        let class = attribute("class");
        attribute("vendor").trim() == PCI_VENDOR_NVIDIA
            && PCI_GPU_CLASSES
                .iter()
                .any(|display| class.starts_with(display))
    };
    let devices = fs::read_dir("/sys/bus/pci/devices").into_iter().flatten();
    let folders = devices.flatten().map(|entry| entry.path());
    folders.filter(is_board).count()
}

fn loaded_library_path() -> Option<PathBuf> {
    let maps = fs::read_to_string("/proc/self/maps").ok()?;
    let mut files = maps
        .lines()
        .filter_map(|mapping| mapping.find('/').map(|at| &mapping[at..]));
    files
        .find(|file| file.contains("/libnvidia-ml.so"))
        .map(PathBuf::from)
}

/// Returns whether the library on disk differs in version from the kernel driver. This happens after an upgrade, and
/// affects only new processes.
fn is_replaced(library: &Path) -> bool {
    let kernel = fs::read_to_string(KERNEL_DRIVER_VERSION_PATH);
    let now = library.with_file_name(LIBRARIES[0]).canonicalize();
    matches!((kernel, now), (Ok(kernel), Ok(now)) if versions_differ(kernel.trim(), &now))
}

fn versions_differ(kernel: &str, library: &Path) -> bool {
    let name = library.file_name().and_then(OsStr::to_str);
    let version = name.and_then(|name| name.strip_prefix("libnvidia-ml.so."));
    version.is_some_and(|version| version.contains('.') && version != kernel)
}

/// Initializes NVML from the first of `libraries` that loads. Only a failure to load moves on to the next name.
fn load(libraries: &[OsString]) -> Result<Nvml, NvmlError> {
    let mut last = NvmlError::NotFound;
    for library in libraries {
        match Nvml::builder().lib_path(library).init() {
            Err(NvmlError::LibloadingError(error)) => last = error.into(),
            loaded => return loaded,
        }
    }
    Err(last)
}
