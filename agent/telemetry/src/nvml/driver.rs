//! What is asked of the driver: the boards when it is opened, and their readings from then on.

use super::super::quantities::Quantity;
use super::super::{DeviceCondition, DeviceSample};
use super::board::{Board, Found, Line, Opening, Reading};
use super::raw;
use crate::Unusable;
use crate::sample::Observed;
use crate::topology::{Nearness, wiring};
use agent_core::{Device, MemoryCap, Wiring};
use nvml_wrapper::Nvml;
use nvml_wrapper::bitmasks::event::EventTypes;
use nvml_wrapper::enum_wrappers::device::TopologyLevel;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::event::EventSet;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread::Scope;
use std::time::{Duration, Instant};

/// Links a device may have: `NVML_NVLINK_MAX_LINKS` of nvml.h since driver 590.
const MOST_LINKS: u32 = 36;
/// Events taken at a time: a board that tells of more has told enough.
const MOST_EVENTS: usize = 256;
/// A board that would not tell of errors is asked to again after this.
const LISTEN_AGAIN: Duration = Duration::from_secs(600);
/// Errors of memory that reached more than one program, whichever MIG instance the driver names.
const UNCONTAINED: u64 = 95;

/// An open driver.
pub(super) struct Driver<'nvml> {
    nvml: &'nvml Nvml,
    boards: Vec<Line<'nvml>>,
    /// What can be granted of them.
    devices: Vec<Device>,
    /// Absent while the driver tells of none.
    events: Option<EventSet<'nvml>>,
    /// UUIDs of boards that tell of none.
    mute: BTreeSet<String>,
    /// Of those that would not say when the others were asked to tell, and when they are asked again.
    unheard: BTreeMap<String, Instant>,
    /// They could not be heard the last time.
    is_deaf: bool,
    /// Critical errors that were told of, by device.
    errors: BTreeMap<String, Errors>,
    /// Of all PCIe and NVLink traffic, by device: what it was at the last reading, and when that was.
    traffic: BTreeMap<(String, Quantity), (f64, Instant)>,
    /// How long a board has for an answer.
    patience: Duration,
    /// Boards that the driver offers, and why runs cannot have which.
    pub(super) board_count: usize,
    pub(super) unusable: Vec<Unusable>,
    /// Numbers of boards in MIG mode without an instance, by UUID.
    pub(super) uncut: BTreeMap<String, u32>,
}

/// Critical errors of a device.
#[derive(Debug, Default)]
struct Errors {
    last: u64,
    /// How often each was told of.
    counts: BTreeMap<u64, u64>,
}

impl<'nvml> Driver<'nvml> {
    /// Lists what there is. A board that does not say what it is cannot be offered, and is left out.
    pub(super) fn open<'scope>(
        nvml: &'nvml Nvml,
        deadlines: Deadlines,
        scope: &'scope Scope<'scope, 'nvml>,
    ) -> Self {
        let until = Instant::now() + deadlines.board;
        let patience = deadlines.question / 2;
        let numbers = 0..nvml.device_count().unwrap_or(0);
        let opening: Vec<_> = numbers
            .map(|number| (number, Opening::begin(nvml, number, patience, scope)))
            .collect();
        let board_count = opening.len();
        let mut boards = Vec::new();
        let mut unusable = Vec::new();
        for (number, opening) in opening {
            match opening.finish(until) {
                Ok(line) => boards.push(line),
                Err(error) => {
                    tracing::warn!(number, %error, "a device cannot be opened and is left out");
                    unusable.push(Unusable::of(number, &error));
                }
            }
        }
        let mut uncut = BTreeMap::new();
        for Line { board, .. } in &boards {
            unusable.extend(board.unusable.iter().cloned());
            if board.is_uncut() {
                tracing::warn!(
                    board = board.uuid,
                    "a device is in MIG mode, and cut into no instance"
                );
                uncut.insert(board.uuid.clone(), board.number);
            }
        }
        let devices = devices(nvml, &boards);
        let mut driver = Self {
            nvml,
            devices,
            events: None,
            mute: BTreeSet::new(),
            unheard: BTreeMap::new(),
            is_deaf: false,
            boards,
            errors: BTreeMap::new(),
            traffic: BTreeMap::new(),
            patience,
            board_count,
            unusable,
            uncut,
        };
        driver.listen();
        driver
    }

    fn found(&self) -> impl Iterator<Item = (&Board<'nvml>, &Found<'nvml>)> {
        let boards = self.boards.iter().map(|line| &*line.board);
        boards.flat_map(|board| board.devices.iter().map(move |one| (board, one)))
    }

    /// UUID of the board that each device is, or is cut from.
    pub(super) fn boards(&self) -> BTreeMap<String, String> {
        self.found()
            .map(|(board, one)| (one.device.id.clone(), board.uuid.clone()))
            .collect()
    }

    /// The number of each board, by UUID.
    pub(super) fn numbers(&self) -> BTreeMap<String, u32> {
        let boards = self.boards.iter().map(|line| &line.board);
        boards
            .map(|board| (board.uuid.clone(), board.number))
            .collect()
    }

    pub(super) fn devices(&self) -> Vec<Device> {
        self.devices.clone()
    }

    /// How each device keeps a workload to a part of its memory.
    pub(super) fn memory_caps(&self) -> BTreeMap<String, MemoryCap> {
        let cap = |board: &Board<'_>, one: &Found<'_>| {
            if one.device.id != board.uuid {
                MemoryCap::Slice
            } else if !one.is_integrated && raw::limits_memory(&one.handle) {
                MemoryCap::ControlGroup
            } else {
                MemoryCap::Watch
            }
        };
        self.found()
            .map(|(board, one)| (one.device.id.clone(), cap(board, one)))
            .collect()
    }

    /// One reading of everything. Critical errors come first, and stay until somebody hears them: a board in trouble may
    /// never answer.
    pub(super) fn read(&mut self) -> Reading {
        self.take_events();
        let answers = self.ask(|_| true, |board| (board.read(), Instant::now()));
        let is_heard = answers.iter().any(|(_, answer)| answer.is_some());
        let mut whole = Reading::default();
        for (board, answer) in answers {
            let Some((mut reading, at)) = answer else {
                let condition = match is_heard {
                    true => DeviceCondition::Silent,
                    false => DeviceCondition::Unknown,
                };
                let devices = board.devices.iter();
                whole.devices.extend(
                    devices.map(|one| DeviceSample::without_readings(&one.device.id, condition)),
                );
                continue;
            };
            for device in &mut reading.devices {
                self.tell_rates(device, at);
            }
            whole.devices.extend(reading.devices);
            whole.processes.extend(reading.processes);
        }
        for device in &mut whole.devices {
            let Some(errors) = self.errors.get(&device.device) else {
                continue;
            };
            device.errors = errors.counts.clone();
            if device.condition == DeviceCondition::Answers {
                device.values.insert(Quantity::LastXid, errors.last as f64);
            }
        }
        whole
    }

    /// The driver counts what went over its links, and boards are drawn of how much goes. The first reading says nothing.
    fn tell_rates(&mut self, device: &mut DeviceSample, now: Instant) {
        for quantity in Quantity::TRAFFIC {
            let Some(total) = device.values.remove(&quantity) else {
                continue;
            };
            let key = (device.device.clone(), quantity);
            if let Some((before, at)) = self.traffic.insert(key, (total, now))
                && total >= before
            {
                let seconds = (now - at).as_secs_f64().max(f64::EPSILON);
                device.values.insert(quantity, (total - before) / seconds);
            }
        }
    }

    /// The processes on some devices.
    pub(super) fn processes(&self, devices: &BTreeSet<String>) -> Vec<Observed> {
        let has_one = |board: &Board<'nvml>| {
            let mut own = board.devices.iter();
            own.any(|one| devices.contains(&one.device.id))
        };
        let asked = devices.clone();
        let answers = self.ask(has_one, move |board| {
            board.processes(|device| asked.contains(device))
        });
        let found = answers.into_iter().filter_map(|(_, found)| found);
        found.flatten().collect()
    }

    pub(super) fn limit(
        &self,
        device: &str,
        control_group: &Path,
        limit_mib: u64,
    ) -> Result<(), String> {
        let has_it = |board: &Board<'nvml>| board.device(device).is_some();
        let (id, group) = (device.to_owned(), control_group.to_owned());
        let mut answers = self.ask(has_it, move |board| board.limit(&id, &group, limit_mib));
        let (_, answer) = answers
            .pop()
            .ok_or_else(|| format!("there is no device {device}"))?;
        answer.unwrap_or_else(|| Err("the device does not answer".to_owned()))
    }

    /// Asks boards all at once. One that does not answer in time is asked no more until it has.
    fn ask<T: Send + 'nvml>(
        &self,
        which: impl Fn(&Board<'nvml>) -> bool,
        question: impl Fn(&Board<'nvml>) -> T + Clone + Send + 'nvml,
    ) -> Vec<(Arc<Board<'nvml>>, Option<T>)> {
        let until = Instant::now() + self.patience;
        let lines = self.boards.iter().filter(|line| which(&line.board));
        let asked: Vec<_> = lines
            .map(|line| (Arc::clone(&line.board), line.ask(question.clone())))
            .collect();
        let wait = |answered: mpsc::Receiver<T>| {
            let left = until.saturating_duration_since(Instant::now());
            answered.recv_timeout(left).ok()
        };
        asked
            .into_iter()
            .map(|(board, answered)| (board, answered.and_then(wait)))
            .collect()
    }

    /// Asks to be told of critical errors, by all boards that can and are not busy with an old question. One that refuses
    /// ends the whole set: it is begun again without that.
    fn listen(&mut self) {
        const ERRORS: EventTypes = EventTypes::CRITICAL_XID_ERROR;
        let now = Instant::now();
        self.events = None;
        self.unheard.retain(|_, at| *at > now);
        let mut able = Vec::new();
        for line in &self.boards {
            let board = &*line.board;
            if self.mute.contains(&board.uuid) || self.unheard.contains_key(&board.uuid) {
                continue;
            }
            if line.is_busy() {
                self.unheard.insert(board.uuid.clone(), now);
                continue;
            }
            match board.handle.supported_event_types() {
                Ok(told) if told.contains(ERRORS) => able.push(board),
                Ok(_) | Err(NvmlError::NotSupported) => {
                    self.mute.insert(board.uuid.clone());
                }
                Err(_) => {
                    self.unheard.insert(board.uuid.clone(), now + LISTEN_AGAIN);
                }
            }
        }
        'anew: while !able.is_empty() {
            let Ok(mut events) = self.nvml.create_event_set() else {
                return;
            };
            for (place, board) in able.iter().enumerate() {
                match board.handle.register_events(ERRORS, events) {
                    Ok(with_it) => events = with_it,
                    Err(error) => {
                        tracing::warn!(board = board.uuid, %error, "critical errors of a device are not told of");
                        self.unheard.insert(board.uuid.clone(), now + LISTEN_AGAIN);
                        able.remove(place);
                        continue 'anew;
                    }
                }
            }
            self.events = Some(events);
            return;
        }
    }

    fn take_events(&mut self) {
        if self.events.is_none() {
            self.listen();
        }
        let Some(events) = &self.events else { return };
        for _ in 0..MOST_EVENTS {
            let told = match raw::next_error(events) {
                Ok(told) => told,
                Err(NvmlError::Timeout) => {
                    self.is_deaf = false;
                    let mut lines = self.boards.iter().filter(|line| !line.is_busy());
                    let is_due = |at: &Instant| *at <= Instant::now();
                    if lines.any(|line| self.unheard.get(&line.board.uuid).is_some_and(is_due)) {
                        self.listen();
                    }
                    return;
                }
                Err(error) => {
                    // As where a board is lost: the next set is without it.
                    if !std::mem::replace(&mut self.is_deaf, true) {
                        tracing::warn!(%error, "critical errors of devices cannot be heard, and are asked for anew");
                    }
                    self.events = None;
                    return;
                }
            };
            let raw::Told { xid, instance, .. } = told;
            let board = board_of(&self.boards, &told.board);
            let uuid = board.map(|board| &board.uuid);
            tracing::warn!(board = ?uuid, ?instance, xid, "the driver tells of a critical error");
            let is_hit = |one: &&Found<'_>| match (one.instance, instance) {
                (Some(own), Some(named)) if xid != UNCONTAINED => own.is_of(named),
                _ => true,
            };
            let devices = board.into_iter().flat_map(|board| &board.devices);
            for one in devices.filter(is_hit) {
                let errors = self.errors.entry(one.device.id.clone()).or_default();
                errors.last = xid;
                *errors.counts.entry(xid).or_default() += 1;
            }
        }
    }
}

/// The board that the driver speaks of. One in trouble may not say which it is, or never end saying so.
fn board_of<'a, 'nvml>(
    boards: &'a [Line<'nvml>],
    told: &nvml_wrapper::Device<'_>,
) -> Option<&'a Board<'nvml>> {
    let mut boards = boards.iter().map(|line| &*line.board);
    let same = boards
        .clone()
        .find(|board| raw::is_same(&board.handle, told));
    same.or_else(|| {
        let uuid = told.uuid().ok()?;
        boards.find(|board| board.uuid == uuid)
    })
}

/// What can be granted of all boards, with what only all together know.
fn devices(nvml: &Nvml, boards: &[Line<'_>]) -> Vec<Device> {
    let found: Vec<&Found<'_>> = boards.iter().flat_map(|line| &line.board.devices).collect();
    let handles: Vec<_> = found.iter().map(|one| &one.handle).collect();
    let wirings = wired(nvml, &handles);
    let each = found.iter().zip(wirings).zip(0..);
    each.map(|((one, wiring), index)| Device {
        index,
        wiring,
        ..one.device.clone()
    })
    .collect()
}

/// What the driver says of the ways between devices. MIG instances and old drivers do not answer: unknown.
fn wired(nvml: &Nvml, devices: &[&nvml_wrapper::Device<'_>]) -> Vec<Wiring> {
    let addresses: Vec<String> = devices
        .iter()
        .map(|device| device.pci_info().map(|at| at.bus_id).unwrap_or_default())
        .collect();
    let links: Vec<Vec<String>> = devices
        .iter()
        .map(|device| {
            (0..MOST_LINKS)
                .map(|link| device.link_wrapper_for(link))
                .filter(|link| link.is_active().unwrap_or(false))
                .filter_map(|link| Some(link.remote_pci_info().ok()?.bus_id))
                .collect()
        })
        .collect();
    wiring(&addresses, &links, |one, other| {
        // The call consumes the other device, so that is opened once more.
        let other = nvml.device_by_uuid(devices[other].uuid().ok()?).ok()?;
        let level = devices[one].topology_common_ancestor(other).ok()?;
        Some(match level {
            TopologyLevel::Internal | TopologyLevel::Single => Nearness::Switch,
            TopologyLevel::Multiple | TopologyLevel::HostBridge | TopologyLevel::Node => {
                Nearness::NumaNode
            }
            TopologyLevel::System => Nearness::Machine,
        })
    })
}

/// How long an answer may take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadlines {
    pub(super) open: Duration,
    /// For a board to be opened.
    pub(super) board: Duration,
    /// Of which a board has half, so that the others are told in time.
    pub(super) question: Duration,
}
