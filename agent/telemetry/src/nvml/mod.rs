//! Real devices, read through NVML on threads of their own.
//!
//! A driver in trouble can hang a call for ever, and one board in trouble any call about itself. Every question therefore
//! has a deadline, each board has a thread beside the driver's own, and while an answer is overdue no further question is
//! asked there: the node goes on without those readings, and nothing else waits.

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

/// Loading the library may wake a sleeping driver, which takes seconds for each device.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Where it is known which devices there are: runs are held on to by a lease, which the agent has to renew meanwhile.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(12);
/// A healthy driver answers all questions of a sample in less than a tenth of a second.
const QUERY_TIMEOUT: Duration = Duration::from_secs(8);
/// A library that is being upgraded is there again within minutes.
const LOAD_RETRY_DELAY: Duration = Duration::from_secs(10);
const VERSION_MISMATCH: &str = "the NVIDIA kernel driver and its library have different versions, probably after an upgrade: restart the node";
/// Version of the driver in the kernel.
const KERNEL_DRIVER_VERSION_PATH: &str = "/sys/module/nvidia/version";

/// Where it lists the boards that it has taken, each with a folder.
const BOUND_GPUS_PATH: &str = "/proc/driver/nvidia/gpus";

/// As PCI numbers makers, and its classes for what draws (VGA) and what computes alone (3D).
const PCI_VENDOR_NVIDIA: &str = "0x10de";
const PCI_GPU_CLASSES: [&str; 2] = ["0x0300", "0x0302"];

/// Which devices there were: runs may hold them still while the driver does not answer.
const INVENTORY_FILE: &str = "devices.json";

/// Where the library is: drivers install the first, development packages the second.
const LIBRARIES: [&str; 2] = ["libnvidia-ml.so.1", "libnvidia-ml.so"];

/// What was found when the library was opened.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Inventory {
    driver_version: String,
    devices: Vec<Device>,
    memory_caps: BTreeMap<String, MemoryCap>,
    /// UUID of the board that each is, or is cut from.
    #[serde(default)]
    boards: BTreeMap<String, String>,
    /// The driver's number of each board, by UUID.
    #[serde(default)]
    numbers: BTreeMap<String, u32>,
    /// Boards that are there and cannot be used.
    #[serde(default)]
    missing: usize,
    /// UUIDs of those that are to be cut, and are cut into nothing.
    #[serde(default)]
    uncut: BTreeSet<String>,
    /// Why runs cannot have which of them, as far as the driver says; each reason once.
    #[serde(default)]
    unusable: BTreeSet<UnusableGpu>,
}

/// What is known where there are no devices.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct NoDevices {
    /// Why there are none though there should be, and what to do.
    pub(super) problem: Option<String>,
    /// Of the driver, if one answers.
    pub(super) driver_version: String,
    /// Boards that it knows, and that are of no use.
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

    /// With the boards that were there earlier in this boot and do not say now what they are: runs may hold them. A
    /// device keeps its index.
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
    /// Says when the question is over whose deadline has passed.
    overdue: Option<mpsc::Receiver<()>>,
    /// Why it could not be opened, until it answers.
    problem: Option<String>,
}

/// The thread that speaks to the driver, and what it found first.
#[derive(Debug)]
pub(super) struct NvmlThread {
    inventory: Inventory,
    worker: Mutex<DriverWorker>,
    timeout: Duration,
    /// The file that is loaded.
    library: Option<PathBuf>,
    bound_gpus: BoundGpus,
}

/// The boards that the kernel's driver had taken when the library was opened, which hears of no further ones.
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
    /// Loads the driver's library and lists the devices. Where the driver does not say, they are those that an agent
    /// before us has found in this boot and written down in the folder `kept`.
    ///
    /// # Errors
    ///
    /// There is no library, or no device that runs could have.
    pub(super) fn open(cache_folder: Option<&Path>) -> Result<Self, NoDevices> {
        let cached = cache_folder.and_then(|folder| boot_state::read(folder, INVENTORY_FILE));
        let open = match cached {
            Some(_) => REOPEN_TIMEOUT,
            None => OPEN_TIMEOUT,
        };
        let timeouts = NvmlTimeouts {
            open,
            // Where one hangs, the others are known in time.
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

    /// The first of these libraries that loads.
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

    /// Why programs that start now cannot use the devices, and what to do.
    pub(super) fn problem(&self) -> Option<String> {
        let worker = self.worker.lock().unwrap_or_else(PoisonError::into_inner);
        let is_replaced = || self.library.as_deref().is_some_and(is_replaced);
        let problem = worker.problem.clone();
        problem.or_else(|| is_replaced().then(|| VERSION_MISMATCH.to_owned()))
    }

    pub(super) fn missing(&self) -> usize {
        self.inventory.missing()
    }

    /// Why runs cannot have which of the boards.
    pub(super) fn unusable(&self) -> &BTreeSet<UnusableGpu> {
        &self.inventory.unusable
    }

    /// Whether a driver hangs that somebody has asked: another question would hang, too.
    pub(super) fn is_stuck() -> bool {
        NVML_THREADS.load(Ordering::Relaxed) > 0
    }

    /// Whether there are boards that were not when the library was opened.
    pub(super) fn has_new_devices(&self) -> bool {
        self.bound_gpus.has_grown()
    }

    pub(super) fn devices(&self) -> &[Device] {
        &self.inventory.devices
    }

    /// The driver's number of each GPU by UUID; empty if CUDA may skip a GPU when it counts them.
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

    /// One reading; none while the driver hangs.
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

    /// Who holds how much memory of these devices; none while the driver hangs.
    pub(super) fn processes(&self, devices: BTreeSet<String>) -> Option<Vec<GpuProcess>> {
        self.run_query(move |driver| driver.processes(&devices))
    }

    /// Has the driver refuse the processes of a control group more than so much memory of a device.
    ///
    /// # Errors
    ///
    /// In words: the driver is older than 615, or refused.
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
            // Its late answer was an old one, and nobody has it.
            worker.overdue = None;
        }
        let (reply, response) = mpsc::channel();
        let (done, done_receiver) = mpsc::channel();
        let query: DriverQuery = Box::new(move |driver| {
            // Who asked may have given up.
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

/// Threads of this process that have a driver open, or wait for one.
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

/// The driver's own thread: the library lives and dies here. One that does not load is tried again for as long as anybody waits.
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
                // The opener is gone only when it gave up waiting.
                let _ = found.send(Err(error));
            }
        }
        // Nothing is asked of a driver that has not been opened: this ends with the one who would.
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

/// "580.95.05, CUDA 13.0".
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

/// How many GPUs of NVIDIA the machine has on its PCI bus, whatever any driver says.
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

/// Where the library lies that this process has loaded.
fn loaded_library_path() -> Option<PathBuf> {
    let maps = fs::read_to_string("/proc/self/maps").ok()?;
    let mut files = maps
        .lines()
        .filter_map(|mapping| mapping.find('/').map(|at| &mapping[at..]));
    files
        .find(|file| file.contains("/libnvidia-ml.so"))
        .map(PathBuf::from)
}

/// Whether a program that starts now finds another version of the library than the kernel's driver is of. An upgrade
/// does that, and who has loaded the old one goes on.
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

/// The first that is there: whatever its driver says, the other names would lead to the same one or to none.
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
