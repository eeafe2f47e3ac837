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
use crate::Unusable;
use crate::sample::Observed;
use agent_core::{Device, MemoryCap};
use agent_host::boot_state;
use board::Reading;
use driver::{Deadlines, Driver};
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
const OPEN_DEADLINE: Duration = Duration::from_secs(30);
/// Where it is known which devices there are: runs are held on to by a lease, which the agent has to renew meanwhile.
const OPEN_AGAIN_DEADLINE: Duration = Duration::from_secs(12);
/// A healthy driver answers all questions of a sample in less than a tenth of a second.
const SAMPLE_DEADLINE: Duration = Duration::from_secs(8);
/// A library that is being upgraded is there again within minutes.
const LOAD_AGAIN: Duration = Duration::from_secs(10);
const MISMATCH: &str = "the NVIDIA driver in the kernel and its library are of two versions, as after an upgrade: \
                        restart the node";
/// Version of the driver in the kernel.
const KERNEL_VERSION: &str = "/sys/module/nvidia/version";

/// Where it lists the boards that it has taken, each with a folder.
const TAKEN: &str = "/proc/driver/nvidia/gpus";

/// As PCI numbers makers, and its classes for what draws (VGA) and what computes alone (3D).
const NVIDIA: &str = "0x10de";
const DISPLAYS: [&str; 2] = ["0x0300", "0x0302"];

/// Which devices there were: runs may hold them still while the driver does not answer.
const DEVICES: &str = "devices.json";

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
    unusable: BTreeSet<Unusable>,
}

/// What is known where there are no devices.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct NoDevices {
    /// Why there are none though there should be, and what to do.
    pub(super) trouble: Option<String>,
    /// Of the driver, if one answers.
    pub(super) driver_version: String,
    /// Boards that it knows, and that are of no use.
    pub(super) missing: usize,
    pub(super) unusable: BTreeSet<Unusable>,
}

impl From<String> for NoDevices {
    fn from(trouble: String) -> Self {
        Self {
            trouble: Some(trouble),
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
    fn with(mut self, before: Inventory) -> Self {
        if self.missing == 0 {
            return self;
        }
        let is_silent = |device: &Device| {
            let board = before.boards.get(&device.id);
            let is_here = |board: &String| {
                self.uncut.contains(board) || self.boards.values().any(|found| found == board)
            };
            board.is_some_and(|board| !is_here(board))
        };
        let known = before.devices.iter();
        let indexes: BTreeMap<&str, u32> = known.map(|one| (one.id.as_str(), one.index)).collect();
        let silent = before.devices.iter().filter(|device| is_silent(device));
        let silent: Vec<Device> = silent.cloned().collect();
        let kept = self.devices.iter().chain(&silent);
        let kept = kept.filter_map(|device| indexes.get(device.id.as_str()));
        let taken: BTreeSet<u32> = kept.copied().collect();
        let mut free = (0..).filter(|index| !taken.contains(index));
        for device in &mut self.devices {
            let known = indexes.get(device.id.as_str()).copied();
            device.index = known.or_else(|| free.next()).unwrap_or(device.index);
        }
        for device in silent {
            if let Some(cap) = before.memory_caps.get(&device.id) {
                self.memory_caps.insert(device.id.clone(), *cap);
            }
            if let Some(board) = before.boards.get(&device.id) {
                if let Some(number) = before.numbers.get(board) {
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

type Question = Box<dyn for<'nvml> FnOnce(&mut Driver<'nvml>) + Send>;

#[derive(Debug)]
struct Line {
    questions: mpsc::Sender<Question>,
    /// Says when the question is over whose deadline has passed.
    overdue: Option<mpsc::Receiver<()>>,
    /// Why it could not be opened, until it answers.
    trouble: Option<String>,
}

/// The thread that speaks to the driver, and what it found first.
#[derive(Debug)]
pub(super) struct NvmlThread {
    inventory: Inventory,
    line: Mutex<Line>,
    deadline: Duration,
    /// The file that is loaded.
    library: Option<PathBuf>,
    taken: Taken,
}

/// The boards that the kernel's driver had taken when the library was opened, which hears of no further ones.
#[derive(Debug)]
struct Taken {
    folder: PathBuf,
    count: usize,
}

impl Taken {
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
    pub(super) fn open(kept: Option<&Path>) -> Result<Self, NoDevices> {
        let before = kept.and_then(|folder| boot_state::read(folder, DEVICES));
        let open = match before {
            Some(_) => OPEN_AGAIN_DEADLINE,
            None => OPEN_DEADLINE,
        };
        let deadlines = Deadlines {
            open,
            // Where one hangs, the others are known in time.
            board: open * 5 / 6,
            question: SAMPLE_DEADLINE,
        };
        let libraries = LIBRARIES.map(OsString::from).into();
        let opened = Self::open_from(libraries, deadlines, before, boards_in_machine())?;
        if let Some(folder) = kept
            && let Err(error) = boot_state::write(folder, DEVICES, &opened.inventory)
        {
            tracing::warn!(%error, "cannot write down which devices there are");
        }
        Ok(opened)
    }

    /// The first of these libraries that loads.
    fn open_from(
        libraries: Vec<OsString>,
        deadlines: Deadlines,
        before: Option<Inventory>,
        in_machine: usize,
    ) -> Result<Self, NoDevices> {
        let taken = Taken::now(Path::new(TAKEN));
        let (questions, asked) = mpsc::channel();
        let (found, inventory) = mpsc::channel();
        let (opened, is_open) = mpsc::channel();
        let spawned = thread::Builder::new()
            .name("nvml".to_owned())
            .spawn(move || serve(&libraries, in_machine, deadlines, &found, opened, &asked));
        if let Err(error) = spawned {
            return Err(format!("its devices cannot be read: {error}").into());
        }
        let (inventory, overdue, trouble) = match inventory.recv_timeout(deadlines.open) {
            Ok(Ok(inventory)) => {
                let inventory = inventory.with(before.unwrap_or_default());
                if inventory.devices.is_empty() {
                    return Err(NoDevices {
                        trouble: None,
                        missing: inventory.missing(),
                        driver_version: inventory.driver_version,
                        unusable: inventory.unusable,
                    });
                }
                (inventory, None, None)
            }
            Ok(Err(error))
                if before.is_none() && !matches!(error, NvmlError::LibRmVersionMismatch) =>
            {
                tracing::info!(%error, "no NVIDIA driver answers; this node has no devices");
                return Err(NoDevices::default());
            }
            no_inventory => {
                let trouble = match no_inventory {
                    Ok(Err(NvmlError::LibRmVersionMismatch)) => MISMATCH.to_owned(),
                    Ok(Err(error)) => format!(
                        "the NVIDIA driver cannot be used any more ({error}): see dmesg, or wait for its upgrade to end"
                    ),
                    Ok(Ok(_)) | Err(_) => format!(
                        "the NVIDIA driver did not answer within {} s: see dmesg and nvidia-smi, then restart the agent",
                        deadlines.open.as_secs()
                    ),
                };
                match before {
                    Some(before) => (before, Some(is_open), Some(trouble)),
                    None => return Err(trouble.into()),
                }
            }
        };
        Ok(Self {
            inventory,
            line: Mutex::new(Line {
                questions,
                overdue,
                trouble,
            }),
            deadline: deadlines.question,
            library: loaded(),
            taken,
        })
    }

    /// Why programs that start now cannot use the devices, and what to do.
    pub(super) fn trouble(&self) -> Option<String> {
        let line = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        let is_replaced = || self.library.as_deref().is_some_and(is_replaced);
        let trouble = line.trouble.clone();
        trouble.or_else(|| is_replaced().then(|| MISMATCH.to_owned()))
    }

    pub(super) fn missing(&self) -> usize {
        self.inventory.missing()
    }

    /// Why runs cannot have which of the boards.
    pub(super) fn unusable(&self) -> &BTreeSet<Unusable> {
        &self.inventory.unusable
    }

    /// Whether a driver hangs that somebody has asked: another question would hang, too.
    pub(super) fn is_stuck() -> bool {
        ASKING.load(Ordering::Relaxed) > 0
    }

    /// Whether there are boards that were not when the library was opened.
    pub(super) fn offers_more(&self) -> bool {
        self.taken.has_grown()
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
        if has_mig || self.missing() > 0 || self.trouble().is_some() {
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
        let mut reading = self.ask(|driver| driver.read())?;
        let devices = self.devices().iter();
        let is_read = |device: &&Device| reading.devices.iter().any(|one| one.device == device.id);
        let silent: Vec<_> = devices.filter(|device| !is_read(device)).collect();
        let unknown =
            |device: &Device| DeviceSample::without_readings(&device.id, DeviceCondition::Silent);
        reading.devices.extend(silent.into_iter().map(unknown));
        for device in &mut reading.devices {
            let board = self.inventory.boards.get(&device.device);
            device.board_number = board.and_then(|uuid| self.inventory.numbers.get(uuid).copied());
            device.board = board.filter(|uuid| **uuid != device.device).cloned();
        }
        Some(reading)
    }

    /// Who holds how much memory of these devices; none while the driver hangs.
    pub(super) fn processes(&self, devices: BTreeSet<String>) -> Option<Vec<Observed>> {
        self.ask(move |driver| driver.processes(&devices))
    }

    /// Has the driver refuse the processes of a control group more than so much memory of a device.
    ///
    /// # Errors
    ///
    /// In words: the driver is older than 615, or refused.
    pub(super) fn limit(
        &self,
        device: String,
        control_group: PathBuf,
        limit_mib: u64,
    ) -> Result<(), String> {
        self.ask(move |driver| driver.limit(&device, &control_group, limit_mib))
            .unwrap_or_else(|| Err("the driver does not answer".to_owned()))
    }

    fn ask<T: Send + 'static>(
        &self,
        question: impl for<'nvml> FnOnce(&mut Driver<'nvml>) -> T + Send + 'static,
    ) -> Option<T> {
        let mut line = self.line.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(overdue) = &line.overdue {
            if overdue.try_recv() == Err(mpsc::TryRecvError::Empty) {
                return None;
            }
            // Its late answer was an old one, and nobody has it.
            line.overdue = None;
        }
        let (answer, answered) = mpsc::channel();
        let (over, is_over) = mpsc::channel();
        let question: Question = Box::new(move |driver| {
            // Who asked may have given up.
            let _ = answer.send(question(driver));
            let _ = over.send(());
        });
        line.questions.send(question).ok()?;
        match answered.recv_timeout(self.deadline) {
            Ok(answer) => {
                line.trouble = None;
                Some(answer)
            }
            Err(_) => {
                tracing::warn!(
                    "the NVIDIA driver did not answer within {:?}; its devices are unknown until it does",
                    self.deadline
                );
                line.overdue = Some(is_over);
                None
            }
        }
    }
}

/// Threads of this process that have a driver open, or wait for one.
static ASKING: AtomicUsize = AtomicUsize::new(0);

struct Asking;

impl Asking {
    fn begin() -> Self {
        ASKING.fetch_add(1, Ordering::Relaxed);
        Self
    }
}

impl Drop for Asking {
    fn drop(&mut self) {
        ASKING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The driver's own thread: the library lives and dies here. One that does not load is tried again for as long as anybody waits.
fn serve(
    libraries: &[OsString],
    in_machine: usize,
    deadlines: Deadlines,
    found: &mpsc::Sender<Result<Inventory, NvmlError>>,
    opened: mpsc::Sender<()>,
    asked: &mpsc::Receiver<Question>,
) {
    let _asking = Asking::begin();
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
            asked.recv_timeout(LOAD_AGAIN),
            Err(mpsc::RecvTimeoutError::Timeout)
        ) {
            return;
        }
    };
    thread::scope(|scope| {
        let mut driver = Driver::open(&nvml, deadlines, scope);
        let uncut = driver.uncut.values().map(|number| Unusable::uncut(*number));
        let _ = found.send(Ok(Inventory {
            driver_version: version(&nvml),
            devices: driver.devices(),
            memory_caps: driver.memory_caps(),
            boards: driver.boards(),
            numbers: driver.numbers(),
            uncut: driver.uncut.keys().cloned().collect(),
            missing: (driver.unusable.len()).max(in_machine.saturating_sub(driver.board_count)),
            unusable: uncut.chain(driver.unusable.iter().cloned()).collect(),
        }));
        drop(opened);
        for question in asked {
            question(&mut driver);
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
pub(super) fn boards_in_machine() -> usize {
    let is_board = |folder: &PathBuf| {
        let says = |name: &str| fs::read_to_string(folder.join(name)).unwrap_or_default();
        let class = says("class");
        says("vendor").trim() == NVIDIA && DISPLAYS.iter().any(|display| class.starts_with(display))
    };
    let devices = fs::read_dir("/sys/bus/pci/devices").into_iter().flatten();
    let folders = devices.flatten().map(|entry| entry.path());
    folders.filter(is_board).count()
}

/// Where the library lies that this process has loaded.
fn loaded() -> Option<PathBuf> {
    let maps = fs::read_to_string("/proc/self/maps").ok()?;
    let mut files = maps
        .lines()
        .filter_map(|line| line.find('/').map(|at| &line[at..]));
    files
        .find(|file| file.contains("/libnvidia-ml.so"))
        .map(PathBuf::from)
}

/// Whether a program that starts now finds another version of the library than the kernel's driver is of. An upgrade
/// does that, and who has loaded the old one goes on.
fn is_replaced(library: &Path) -> bool {
    let kernel = fs::read_to_string(KERNEL_VERSION);
    let now = library.with_file_name(LIBRARIES[0]).canonicalize();
    matches!((kernel, now), (Ok(kernel), Ok(now)) if differ(kernel.trim(), &now))
}

fn differ(kernel: &str, library: &Path) -> bool {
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
