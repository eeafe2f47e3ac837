//! One board, with a thread of its own: a call to it that hangs holds up nobody who asks another.

use super::super::quantities::Quantity;
use super::super::{DeviceCondition, DeviceSample};
use super::raw;
use crate::Unusable;
use crate::model_names::shorten;
use crate::sample::Observed;
use agent_core::{Device, Wiring};
use agent_host::info;
use nvml_wrapper::Nvml;
use nvml_wrapper::enum_wrappers::device::{Clock, PcieUtilCounter};
use nvml_wrapper::enums::device::{SampleValue, UsedGpuMemory};
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::struct_wrappers::device::ProcessInfo;
use nvml_wrapper::structs::device::FieldId;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

/// How long a board in trouble is left alone at most.
const LONGEST_REST: Duration = Duration::from_secs(10);

type Question<'nvml> = Box<dyn FnOnce(&Board<'nvml>) + Send + 'nvml>;

/// A board whose thread asks it what it is.
pub(super) struct Opening<'nvml> {
    questions: mpsc::Sender<Question<'nvml>>,
    opened: mpsc::Receiver<Result<Arc<Board<'nvml>>, NvmlError>>,
}

impl<'nvml> Opening<'nvml> {
    /// Begins with the board of this number. Whoever asks it something later waits for so long.
    pub(super) fn begin<'scope>(
        nvml: &'nvml Nvml,
        number: u32,
        patience: Duration,
        scope: &'scope Scope<'scope, 'nvml>,
    ) -> Self {
        let (questions, asked) = mpsc::channel::<Question<'nvml>>();
        let (found, opened) = mpsc::channel();
        let thread = thread::Builder::new().name(format!("nvml-{number}"));
        let spawned = thread.spawn_scoped(scope, move || {
            match Board::open(nvml, number, patience).map(Arc::new) {
                Ok(board) => {
                    // Who opens it may have given up, and asks nothing then.
                    let _ = found.send(Ok(Arc::clone(&board)));
                    for question in asked {
                        question(&board);
                    }
                }
                Err(error) => {
                    let _ = found.send(Err(error));
                }
            }
        });
        if let Err(error) = spawned {
            tracing::warn!(number, %error, "no thread for a device");
        }
        Self { questions, opened }
    }

    /// The way to it, or why there is none by then.
    pub(super) fn finish(self, until: Instant) -> Result<Line<'nvml>, NvmlError> {
        let left = until.saturating_duration_since(Instant::now());
        match self.opened.recv_timeout(left) {
            Ok(Ok(board)) => Ok(Line {
                board,
                questions: self.questions,
                is_busy: Arc::default(),
            }),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(NvmlError::Timeout),
        }
    }
}

/// The way to a board's thread.
pub(super) struct Line<'nvml> {
    pub(super) board: Arc<Board<'nvml>>,
    questions: mpsc::Sender<Question<'nvml>>,
    is_busy: Arc<AtomicBool>,
}

impl<'nvml> Line<'nvml> {
    /// Whether the last answer is still to come.
    pub(super) fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
    }

    /// Asks it, unless the last answer is still to come.
    pub(super) fn ask<T: Send + 'nvml>(
        &self,
        question: impl FnOnce(&Board<'nvml>) -> T + Send + 'nvml,
    ) -> Option<mpsc::Receiver<T>> {
        if self.is_busy.swap(true, Ordering::Relaxed) {
            return None;
        }
        let is_busy = Arc::clone(&self.is_busy);
        let (answer, answered) = mpsc::channel();
        let question: Question<'nvml> = Box::new(move |board| {
            let begun = Instant::now();
            let found = question(board);
            board.recover(begun.elapsed());
            // Before the answer, for that may bring the next question.
            is_busy.store(false, Ordering::Relaxed);
            // Who asked may have given up.
            let _ = answer.send(found);
        });
        self.questions.send(question).ok()?;
        Some(answered)
    }
}

/// A board, as its thread knows it.
pub(super) struct Board<'nvml> {
    /// As the driver counts.
    pub(super) number: u32,
    pub(super) uuid: String,
    pub(super) handle: nvml_wrapper::Device<'nvml>,
    /// In MIG mode: power and errors, for instance, are its own and no instance's.
    is_cut: bool,
    /// What can be granted of it: itself, or its MIG instances.
    pub(super) devices: Vec<Found<'nvml>>,
    /// Such as do not say what they are.
    pub(super) unusable: Vec<Unusable>,
    patience: Duration,
}

/// A grantable device.
pub(super) struct Found<'nvml> {
    pub(super) device: Device,
    /// It has no memory of its own.
    pub(super) is_integrated: bool,
    /// Absent: it is a whole board.
    pub(super) instance: Option<raw::Instance>,
    pub(super) handle: nvml_wrapper::Device<'nvml>,
}

impl<'nvml> Board<'nvml> {
    fn open(nvml: &'nvml Nvml, number: u32, patience: Duration) -> Result<Self, NvmlError> {
        let handle = nvml.device_by_index(number)?;
        let uuid = handle.uuid()?;
        let is_cut = handle.mig_mode().is_ok_and(|mode| mode.current == 1);
        let handles: Vec<_> = if is_cut {
            // Places of instances may be empty, so gaps are normal.
            let places = 0..handle.mig_device_count().unwrap_or(0);
            let instances = places.filter_map(|place| handle.mig_device_by_index(place).ok());
            instances.collect()
        } else {
            vec![nvml.device_by_index(number)?]
        };
        let mut unusable = Vec::new();
        let devices: Vec<Found<'nvml>> = handles
            .into_iter()
            .filter_map(|handle| match describe(&handle) {
                Ok((device, is_integrated)) => Some(Found {
                    device,
                    is_integrated,
                    instance: is_cut.then(|| raw::Instance::of(&handle)).flatten(),
                    handle,
                }),
                Err(error) => {
                    tracing::warn!(number, %error, "a device cannot be described and is left out");
                    unusable.push(Unusable::of(number, &error));
                    None
                }
            })
            .collect();
        Ok(Self {
            number,
            uuid,
            handle,
            is_cut,
            unusable,
            devices,
            patience,
        })
    }

    /// Whether it is in MIG mode without an instance.
    pub(super) fn is_uncut(&self) -> bool {
        self.is_cut && self.devices.is_empty() && self.unusable.is_empty()
    }

    /// Its device with this id.
    pub fn device(&self, id: &str) -> Option<&Found<'nvml>> {
        self.devices.iter().find(|one| one.device.id == id)
    }

    /// After a question that took so long. A call to a board in trouble may last most of a minute, and hold up whoever else
    /// the driver serves: it is asked one thing now and then, until it is quick again.
    fn recover(&self, mut took: Duration) {
        while took >= self.patience {
            thread::sleep(took.min(LONGEST_REST));
            let begun = Instant::now();
            let _ = self.handle.memory_info();
            took = begun.elapsed();
        }
    }

    /// One reading of all that it has.
    pub fn read(&self) -> Reading {
        let of_board = match self.is_cut {
            true => readings(&self.handle),
            false => BTreeMap::new(),
        };
        let sample = |one: &Found<'_>| {
            let mut sample = one.sample(self.is_cut);
            if self.is_cut && sample.condition == DeviceCondition::Answers {
                for (quantity, value) in of_board.iter().filter(|(one, _)| !one.is_of_each()) {
                    sample.values.entry(*quantity).or_insert(*value);
                }
            }
            sample
        };
        let mut devices: Vec<DeviceSample> = self.devices.iter().map(sample).collect();
        let processes = self.processes(|_| true);
        let lacks_fabric = raw::lacks_fabric(&self.handle);
        for device in &mut devices {
            device.lacks_fabric = lacks_fabric;
            let mut there = processes.iter().filter(|one| one.device == device.device);
            device.hides_memory = there.any(|one| one.memory_mib.is_none());
        }
        Reading { devices, processes }
    }

    /// The processes on some of its devices.
    pub fn processes(&self, which: impl Fn(&str) -> bool) -> Vec<Observed> {
        let found = self.devices.iter().filter(|one| which(&one.device.id));
        found.flat_map(Found::processes).collect()
    }

    /// Has the driver hold a control group to so much memory of a device.
    pub fn limit(&self, device: &str, control_group: &Path, limit_mib: u64) -> Result<(), String> {
        let found = self.device(device);
        let found = found.ok_or_else(|| format!("there is no device {device}"))?;
        raw::limit_memory(&found.handle, control_group, limit_mib << 20)
            .map_err(|error| error.to_string())
    }
}

impl Found<'_> {
    /// What it can say of itself; what it does not support is absent.
    fn sample(&self, is_slice: bool) -> DeviceSample {
        use crate::Quantity as Q;
        let handle = &self.handle;
        let without = |condition| DeviceSample::without_readings(&self.device.id, condition);
        let memory = handle.memory_info();
        if matches!(memory, Err(NvmlError::GpuLost)) {
            return without(DeviceCondition::Lost);
        }
        let mut values = readings(handle);
        if memory.is_err() && values.is_empty() {
            // Not one call is answered, whatever the driver calls it. A board that it does not even know any more is gone;
            // an instance may have been cut anew.
            let known = handle.nvml().device_by_uuid(self.device.id.as_str());
            return without(match known {
                Err(NvmlError::NotFound | NvmlError::GpuLost) if !is_slice => DeviceCondition::Lost,
                _ => DeviceCondition::Silent,
            });
        }
        let memory = memory.ok();
        let mib = |of: fn(&nvml_wrapper::struct_wrappers::device::MemoryInfo) -> u64| {
            memory.as_ref().map(|memory| (of(memory) >> 20) as f64)
        };
        let own = [
            (Q::MemoryTotal, mib(|memory| memory.total)),
            (Q::MemoryUsed, mib(|memory| memory.used)),
            (Q::MemoryReserved, mib(|memory| memory.reserved)),
            (Q::MemoryFree, mib(|memory| memory.free)),
        ];
        let own = own.into_iter();
        values.extend(own.filter_map(|(quantity, value)| Some((quantity, value?))));
        DeviceSample {
            values,
            is_integrated: self.is_integrated,
            ..without(DeviceCondition::Answers)
        }
    }

    /// Who is on it.
    fn processes(&self) -> Vec<Observed> {
        let mut found = self.on_it();
        let told = found.values().filter_map(|(memory, _)| *memory).sum();
        let mut untold = found.values_mut().filter(|(memory, _)| memory.is_none());
        // Of one alone it is what the others leave, unless somebody has come or gone meanwhile.
        if let (Some((memory, _)), None) = (untold.next(), untold.next()) {
            let used = self.handle.memory_info().ok().map(|memory| memory.used);
            let rest = used.map(|used| used.saturating_sub(told));
            *memory = rest;
            if !self.on_it().keys().eq(found.keys()) {
                found = self.on_it();
            }
        }
        found
            .into_iter()
            .map(|(process, (bytes, is_computing))| Observed {
                device: self.device.id.clone(),
                process,
                memory_mib: bytes.map(|bytes| bytes >> 20),
                is_computing,
            })
            .collect()
    }

    /// Its processes, how much memory each is said to hold, and whether it computes. One may draw and compute, and come
    /// through the MPS server; its memory is the same memory then.
    fn on_it(&self) -> BTreeMap<u32, (Option<u64>, bool)> {
        let lists = [
            (raw::COMPUTE, true),
            (raw::MPS, true),
            (raw::GRAPHICS, false),
        ];
        let mut by_process = BTreeMap::<u32, (Option<u64>, bool)>::new();
        for (list, is_computing) in lists {
            let processes = raw::processes(&self.handle, list);
            for process in processes.into_iter().flatten() {
                let (memory, computes) = by_process.entry(process.pid).or_default();
                *memory = (*memory).max(memory_bytes(&process));
                *computes |= is_computing;
            }
        }
        by_process
    }
}

/// What a device can say of itself beside its memory; what it does not support is absent.
fn readings(handle: &nvml_wrapper::Device<'_>) -> BTreeMap<Quantity, f64> {
    use crate::Quantity as Q;
    let rates = handle.utilization_rates().ok();
    let whole = |value: Result<u32, NvmlError>| value.ok().map(f64::from);
    let links = raw::nvlink_bytes(handle);
    // Measured by the driver over 20 ms. Its counter of bytes has 32 bits, and may wrap ten times between two readings.
    let pcie = |way| whole(handle.pcie_throughput(way)).map(|kilobytes| kilobytes * 1_000.0);
    let mut values: BTreeMap<Q, f64> = [
        (Q::Utilization, rates.as_ref().map(|rates| rates.gpu.into())),
        (
            Q::MemoryUtilization,
            rates.as_ref().map(|rates| rates.memory.into()),
        ),
        (
            Q::Power,
            whole(handle.power_usage()).map(|milliwatts| milliwatts / 1_000.0),
        ),
        (Q::Temperature, raw::temperature(handle).ok()),
        (Q::SmClock, whole(handle.clock_info(Clock::SM))),
        (Q::MemoryClock, whole(handle.clock_info(Clock::Memory))),
        (
            Q::ThrottleReasons,
            raw::clock_event_reasons(handle)
                .ok()
                .map(|reasons| reasons as f64),
        ),
        (Q::NvlinkSent, links.map(|(sent, _)| sent as f64)),
        (
            Q::NvlinkReceived,
            links.map(|(_, received)| received as f64),
        ),
        (Q::PcieSent, pcie(PcieUtilCounter::Send)),
        (Q::PcieReceived, pcie(PcieUtilCounter::Receive)),
    ]
    .into_iter()
    .filter_map(|(quantity, value)| Some((quantity, value?)))
    .collect();
    values.extend(fields(handle));
    values
}

/// Everything that one call has.
fn fields(handle: &nvml_wrapper::Device<'_>) -> Vec<(Quantity, f64)> {
    let asked: Vec<(Quantity, FieldId)> = Quantity::ALL
        .iter()
        .filter_map(|about| Some((about.quantity, FieldId(about.field?))))
        .collect();
    let fields: Vec<FieldId> = asked.iter().map(|(_, field)| FieldId(field.0)).collect();
    let answers = handle.field_values_for(&fields).unwrap_or_default();
    asked
        .into_iter()
        .zip(answers)
        .filter_map(|((quantity, _), answer)| {
            let value = match answer.ok()?.value.ok()? {
                SampleValue::F64(value) => value,
                SampleValue::U32(value) => value.into(),
                SampleValue::U64(value) => value as f64,
                SampleValue::I64(value) => value as f64,
            };
            Some((quantity, value))
        })
        .collect()
}

/// Absent where the driver cannot say.
fn memory_bytes(process: &ProcessInfo) -> Option<u64> {
    match process.used_gpu_memory {
        UsedGpuMemory::Used(bytes) => Some(bytes),
        UsedGpuMemory::Unavailable => None,
    }
}

/// All but its index and wiring, which only all together have, and whether it is integrated: such a GPU shares the
/// machine's memory, and the driver says no more of that than that it does not support the question
/// (`nvmlDeviceGetMemoryInfo_v2` of nvml.h).
fn describe(handle: &nvml_wrapper::Device<'_>) -> Result<(Device, bool), NvmlError> {
    let (memory_mib, is_integrated) = match handle.memory_info() {
        Ok(memory) => (memory.total >> 20, false),
        Err(NvmlError::NotSupported) => (info::look().memory_mib, true),
        Err(error) => return Err(error),
    };
    let device = Device {
        id: handle.uuid()?,
        index: 0,
        model: shorten(&handle.name()?, memory_mib),
        memory_mib,
        simulated: false,
        wiring: Wiring::default(),
    };
    Ok((device, is_integrated))
}

/// One reading of all devices.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Reading {
    pub(crate) devices: Vec<DeviceSample>,
    pub(crate) processes: Vec<Observed>,
}
