//! Queries NVML to list boards (physical GPUs), sample their metrics and receive XID events (driver error reports).

use super::super::quantities::Quantity;
use super::super::{DeviceCondition, DeviceSample};
use super::board::{Board, BoardWorker, NvmlDevice, PendingBoard, Reading};
use super::raw;
use crate::UnusableGpu;
use crate::sample::GpuProcess;
use crate::topology::{PcieDistance, compute_topology};
use agent_core::{Device, DeviceTopology, MemoryCap};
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

/// `NVML_NVLINK_MAX_LINKS` from nvml.h, as of driver 590.
const MAX_NVLINKS: u32 = 36;
const MAX_EVENTS_PER_SAMPLE: usize = 256;
/// Retry delay after a board fails to register for XID events.
const RESUBSCRIBE_DELAY: Duration = Duration::from_secs(600);
/// The XID of an uncontained memory error, which affects all MIG instances even if the event names only one.
const XID_UNCONTAINED: u64 = 95;

pub(super) struct Driver<'nvml> {
    nvml: &'nvml Nvml,
    boards: Vec<BoardWorker<'nvml>>,
    devices: Vec<Device>,
    /// Subscription to the driver's error events (XIDs), or `None` while no GPU is registered for them.
    events: Option<EventSet<'nvml>>,
    /// UUIDs of boards that do not support XID events.
    events_unsupported: BTreeSet<String>,
    /// When to retry XID registration for each board that was busy or failed to register, by UUID.
    resubscribe_at: BTreeMap<String, Instant>,
    event_poll_failed: bool,
    /// XID errors by device id.
    errors: BTreeMap<String, XidErrors>,
    /// Previous value and read time of each traffic counter, by device.
    traffic: BTreeMap<(String, Quantity), (f64, Instant)>,
    board_timeout: Duration,
    /// Number of boards that the driver lists, including unusable ones.
    pub(super) board_count: usize,
    pub(super) unusable: Vec<UnusableGpu>,
    /// Maps UUID to NVML index for boards that are in MIG mode but have no instances.
    pub(super) empty_mig: BTreeMap<String, u32>,
}

#[derive(Debug, Default)]
struct XidErrors {
    last: u64,
    /// Number of times that each XID error has occurred.
    counts: BTreeMap<u64, u64>,
}

impl<'nvml> Driver<'nvml> {
    /// Enumerates the boards, skipping those that fail to open.
    pub(super) fn open<'scope>(
        nvml: &'nvml Nvml,
        timeouts: NvmlTimeouts,
        scope: &'scope Scope<'scope, 'nvml>,
    ) -> Self {
        let deadline = Instant::now() + timeouts.board;
        let board_timeout = timeouts.query / 2;
        let numbers = 0..nvml.device_count().unwrap_or(0);
        let opening: Vec<_> = numbers
            .map(|number| {
                (
                    number,
                    PendingBoard::begin(nvml, number, board_timeout, scope),
                )
            })
            .collect();
        let board_count = opening.len();
        let mut boards = Vec::new();
        let mut unusable = Vec::new();
        for (number, opening) in opening {
            match opening.finish(deadline) {
                Ok(worker) => boards.push(worker),
                Err(error) => {
                    tracing::warn!(number, %error, "skipping GPU: failed to open it");
                    unusable.push(UnusableGpu::from_error(number, &error));
                }
            }
        }
        let mut empty_mig = BTreeMap::new();
        for BoardWorker { board, .. } in &boards {
            unusable.extend(board.unusable.iter().cloned());
            if board.is_mig_without_instances() {
                tracing::warn!(
                    board = board.uuid,
                    "GPU is in MIG mode but has no instances"
                );
                empty_mig.insert(board.uuid.clone(), board.number);
            }
        }
        let devices = devices(nvml, &boards);
        let mut driver = Self {
            nvml,
            devices,
            events: None,
            events_unsupported: BTreeSet::new(),
            resubscribe_at: BTreeMap::new(),
            event_poll_failed: false,
            boards,
            errors: BTreeMap::new(),
            traffic: BTreeMap::new(),
            board_timeout,
            board_count,
            unusable,
            empty_mig,
        };
        driver.subscribe_to_xids();
        driver
    }

    fn nvml_devices(&self) -> impl Iterator<Item = (&Board<'nvml>, &NvmlDevice<'nvml>)> {
        let boards = self.boards.iter().map(|worker| &*worker.board);
        boards.flat_map(|board| board.devices.iter().map(move |one| (board, one)))
    }

    /// Maps the id of each device (a GPU or a MIG instance) to the UUID of its physical GPU.
    pub(super) fn boards(&self) -> BTreeMap<String, String> {
        self.nvml_devices()
            .map(|(board, one)| (one.device.id.clone(), board.uuid.clone()))
            .collect()
    }

    /// Maps each board's UUID to its NVML index.
    pub(super) fn numbers(&self) -> BTreeMap<String, u32> {
        let boards = self.boards.iter().map(|worker| &worker.board);
        boards
            .map(|board| (board.uuid.clone(), board.number))
            .collect()
    }

    pub(super) fn devices(&self) -> Vec<Device> {
        self.devices.clone()
    }

    pub(super) fn memory_caps(&self) -> BTreeMap<String, MemoryCap> {
        let cap = |board: &Board<'_>, one: &NvmlDevice<'_>| {
            if one.device.id != board.uuid {
                MemoryCap::Slice
            } else if !one.is_integrated && raw::supports_memory_limits(&one.handle) {
                MemoryCap::ControlGroup
            } else {
                MemoryCap::Watch
            }
        };
        self.nvml_devices()
            .map(|(board, one)| (one.device.id.clone(), cap(board, one)))
            .collect()
    }

    /// Samples all boards. Stores pending XID events first, so that they are kept even if a board then hangs.
    pub(super) fn read(&mut self) -> Reading {
        self.poll_xid_events();
        let responses = self.query_boards(|_| true, |board| (board.read(), Instant::now()));
        let any_responded = responses.iter().any(|(_, response)| response.is_some());
        let mut combined = Reading::default();
        for (board, response) in responses {
            let Some((mut reading, at)) = response else {
                let condition = match any_responded {
                    true => DeviceCondition::Unresponsive,
                    false => DeviceCondition::Unknown,
                };
                let devices = board.devices.iter();
                combined.devices.extend(
                    devices.map(|one| DeviceSample::without_readings(&one.device.id, condition)),
                );
                continue;
            };
            for device in &mut reading.devices {
                self.convert_to_rates(device, at);
            }
            combined.devices.extend(reading.devices);
            combined.processes.extend(reading.processes);
        }
        for device in &mut combined.devices {
            let Some(errors) = self.errors.get(&device.device) else {
                continue;
            };
            device.errors = errors.counts.clone();
            if device.condition == DeviceCondition::Responsive {
                device.values.insert(Quantity::LastXid, errors.last as f64);
            }
        }
        combined
    }

    /// Converts cumulative traffic counters to the rates that dashboards expect. The first sample has no rate.
    fn convert_to_rates(&mut self, device: &mut DeviceSample, now: Instant) {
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

    pub(super) fn processes(&self, devices: &BTreeSet<String>) -> Vec<GpuProcess> {
        let has_device = |board: &Board<'nvml>| {
            let mut own = board.devices.iter();
            own.any(|one| devices.contains(&one.device.id))
        };
        let selected = devices.clone();
        let responses = self.query_boards(has_device, move |board| {
            board.processes(|device| selected.contains(device))
        });
        let found = responses.into_iter().filter_map(|(_, found)| found);
        found.flatten().collect()
    }

    pub(super) fn limit(&self, device: &str, cgroup: &Path, limit_mib: u64) -> Result<(), String> {
        let has_device = |board: &Board<'nvml>| board.device(device).is_some();
        let (id, group) = (device.to_owned(), cgroup.to_owned());
        let mut responses =
            self.query_boards(has_device, move |board| board.limit(&id, &group, limit_mib));
        let (_, response) = responses
            .pop()
            .ok_or_else(|| format!("device {device} not found"))?;
        response.unwrap_or_else(|| Err("the device is not responding".to_owned()))
    }

    /// Queries boards concurrently. A board that times out is skipped until its pending query finishes.
    fn query_boards<T: Send + 'nvml>(
        &self,
        filter: impl Fn(&Board<'nvml>) -> bool,
        query: impl Fn(&Board<'nvml>) -> T + Clone + Send + 'nvml,
    ) -> Vec<(Arc<Board<'nvml>>, Option<T>)> {
        let deadline = Instant::now() + self.board_timeout;
        let workers = self.boards.iter().filter(|worker| filter(&worker.board));
        let pending: Vec<_> = workers
            .map(|worker| (Arc::clone(&worker.board), worker.submit(query.clone())))
            .collect();
        let wait = |receiver: mpsc::Receiver<T>| {
            let remaining = deadline.saturating_duration_since(Instant::now());
            receiver.recv_timeout(remaining).ok()
        };
        pending
            .into_iter()
            .map(|(board, receiver)| (board, receiver.and_then(wait)))
            .collect()
    }

    /// Subscribes to XID events on all idle boards that support them. A failed registration destroys the event set, so
    /// the set is then rebuilt without that board.
    fn subscribe_to_xids(&mut self) {
        const ERRORS: EventTypes = EventTypes::CRITICAL_XID_ERROR;
        let now = Instant::now();
        self.events = None;
        self.resubscribe_at.retain(|_, at| *at > now);
        let mut supported = Vec::new();
        for worker in &self.boards {
            let board = &*worker.board;
            if self.events_unsupported.contains(&board.uuid)
                || self.resubscribe_at.contains_key(&board.uuid)
            {
                continue;
            }
            if worker.is_busy() {
                self.resubscribe_at.insert(board.uuid.clone(), now);
                continue;
            }
            match board.handle.supported_event_types() {
                Ok(types) if types.contains(ERRORS) => supported.push(board),
                Ok(_) | Err(NvmlError::NotSupported) => {
                    self.events_unsupported.insert(board.uuid.clone());
                }
                Err(_) => {
                    self.resubscribe_at
                        .insert(board.uuid.clone(), now + RESUBSCRIBE_DELAY);
                }
            }
        }
        'retry: while !supported.is_empty() {
            let Ok(mut events) = self.nvml.create_event_set() else {
                return;
            };
            for (position, board) in supported.iter().enumerate() {
                match board.handle.register_events(ERRORS, events) {
                    Ok(extended) => events = extended,
                    Err(error) => {
                        tracing::warn!(board = board.uuid, %error, "failed to register the GPU for XID events");
                        self.resubscribe_at
                            .insert(board.uuid.clone(), now + RESUBSCRIBE_DELAY);
                        supported.remove(position);
                        continue 'retry;
                    }
                }
            }
            self.events = Some(events);
            return;
        }
    }

    fn poll_xid_events(&mut self) {
        if self.events.is_none() {
            self.subscribe_to_xids();
        }
        let Some(events) = &self.events else { return };
        for _ in 0..MAX_EVENTS_PER_SAMPLE {
            let event = match raw::next_xid_event(events) {
                Ok(event) => event,
                Err(NvmlError::Timeout) => {
                    self.event_poll_failed = false;
                    let mut workers = self.boards.iter().filter(|worker| !worker.is_busy());
                    let is_due = |at: &Instant| *at <= Instant::now();
                    if workers.any(|worker| {
                        self.resubscribe_at
                            .get(&worker.board.uuid)
                            .is_some_and(is_due)
                    }) {
                        self.subscribe_to_xids();
                    }
                    return;
                }
                Err(error) => {
                    // Resubscribe: polling can fail when a GPU is lost, and the new subscription leaves that GPU out.
                    if !std::mem::replace(&mut self.event_poll_failed, true) {
                        tracing::warn!(%error, "failed to poll XID events: resubscribing");
                    }
                    self.events = None;
                    return;
                }
            };
            let raw::XidEvent { xid, instance, .. } = event;
            let board = board_of(&self.boards, &event.board);
            let uuid = board.map(|board| &board.uuid);
            tracing::warn!(board = ?uuid, ?instance, xid, "the driver reported an XID error");
            let is_affected = |one: &&NvmlDevice<'_>| match (one.instance, instance) {
                (Some(own), Some(named)) if xid != XID_UNCONTAINED => own.is_within(named),
                _ => true,
            };
            let devices = board.into_iter().flat_map(|board| &board.devices);
            for one in devices.filter(is_affected) {
                let errors = self.errors.entry(one.device.id.clone()).or_default();
                errors.last = xid;
                *errors.counts.entry(xid).or_default() += 1;
            }
        }
    }
}

/// Finds the board that raised an event. Compares handles first, because a broken board's UUID query can hang or fail.
fn board_of<'a, 'nvml>(
    boards: &'a [BoardWorker<'nvml>],
    handle: &nvml_wrapper::Device<'_>,
) -> Option<&'a Board<'nvml>> {
    let mut boards = boards.iter().map(|worker| &*worker.board);
    let same = boards
        .clone()
        .find(|board| raw::is_same(&board.handle, handle));
    same.or_else(|| {
        let uuid = handle.uuid().ok()?;
        boards.find(|board| board.uuid == uuid)
    })
}

/// Returns the allocatable devices of all boards, with their node-wide index and topology.
fn devices(nvml: &Nvml, boards: &[BoardWorker<'_>]) -> Vec<Device> {
    let found: Vec<&NvmlDevice<'_>> = boards
        .iter()
        .flat_map(|worker| &worker.board.devices)
        .collect();
    let handles: Vec<_> = found.iter().map(|one| &one.handle).collect();
    let topologies = read_topology(nvml, &handles);
    let each = found.iter().zip(topologies).zip(0..);
    each.map(|((one, wiring), index)| Device {
        index,
        wiring,
        ..one.device.clone()
    })
    .collect()
}

/// Queries how the GPUs are connected. The topology stays unknown for MIG instances and with old drivers.
fn read_topology(nvml: &Nvml, devices: &[&nvml_wrapper::Device<'_>]) -> Vec<DeviceTopology> {
    let addresses: Vec<String> = devices
        .iter()
        .map(|device| device.pci_info().map(|at| at.bus_id).unwrap_or_default())
        .collect();
    let links: Vec<Vec<String>> = devices
        .iter()
        .map(|device| {
            (0..MAX_NVLINKS)
                .map(|link| device.link_wrapper_for(link))
                .filter(|link| link.is_active().unwrap_or(false))
                .filter_map(|link| Some(link.remote_pci_info().ok()?.bus_id))
                .collect()
        })
        .collect();
    compute_topology(&addresses, &links, |one, other| {
        // The call consumes the other device's handle, so open a second one.
        let other = nvml.device_by_uuid(devices[other].uuid().ok()?).ok()?;
        let level = devices[one].topology_common_ancestor(other).ok()?;
        Some(match level {
            TopologyLevel::Internal | TopologyLevel::Single => PcieDistance::Switch,
            TopologyLevel::Multiple | TopologyLevel::HostBridge | TopologyLevel::Node => {
                PcieDistance::NumaNode
            }
            TopologyLevel::System => PcieDistance::Machine,
        })
    })
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct NvmlTimeouts {
    pub(super) open: Duration,
    pub(super) board: Duration,
    /// Timeout for querying all GPUs. A single GPU gets half this time, so the others are reported even if it hangs.
    pub(super) query: Duration,
}
