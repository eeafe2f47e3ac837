//! What the loop does about devices: reads them, tells of them and of what is wrong with them, and holds members to
//! their part of the memory.

use super::cordon::LEAVES;
use super::event::Event;
use super::state::{Devices, Doubted, FAULTS, Supervisor};
use crate::session::convert;
use crate::system_metrics::points;
use agent_core::{
    Action, Assignment, Device, Exit, GrantedDevice, HeldMemory, Key, MemoryCap, Observation,
};
use agent_docker::toolkit;
use agent_host::cgroups::{TREE, in_tree};
use agent_host::{boot_state, clock};
use agent_runtime::attempt::{Attempt, logs};
use agent_runtime::mps;
use agent_telemetry::health::Troubles;
use agent_telemetry::host::is_disk_full;
use agent_telemetry::prometheus::{Holder, Told};
use agent_telemetry::{ForeignProcess, Sample};
use platform_proto::agent::agent_message::Message as Up;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const ASK_TOOLKIT_EVERY: Duration = Duration::from_secs(60);
const ASK_MPS_EVERY: Duration = Duration::from_secs(10);
/// How often members with a cap are looked at: what is over it is gone within two of these.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(100);

const NO_ENGINE: &str = "it takes containers alone, and no container engine answers, so it can run nothing: see \
                         platform agent doctor";
/// In the words of PyTorch, the driver, the CUDA runtime, JAX and TensorFlow.
const NO_MEMORY: [&str; 5] = [
    "CUDA out of memory",
    "CUDA_ERROR_OUT_OF_MEMORY",
    "cudaErrorMemoryAllocation",
    "RESOURCE_EXHAUSTED: Out of memory",
    "OOM when allocating tensor",
];
/// A traceback fits in.
const LAST_WORDS_BYTES: u16 = 16 << 10;

impl Supervisor {
    pub(super) fn sample(&mut self) {
        if std::mem::replace(&mut self.devices.is_sampling, true) {
            return;
        }
        self.devices.asked_at = Some(Instant::now());
        self.ask_toolkit();
        self.try_launch();
        self.keep_mps();
        let telemetry = Arc::clone(&self.parts.telemetry);
        let events = self.parts.events.clone();
        let ours = self.processes();
        let runtimes = self.parts.runtimes.iter();
        let folders: Vec<PathBuf> = runtimes.flat_map(|runtime| runtime.folders()).collect();
        tokio::task::spawn_blocking(move || {
            let mut sample = telemetry.sample(&ours);
            sample.full_folder = folders.into_iter().find(|folder| is_disk_full(folder));
            let _ = events.send(Event::Sampled(Box::new(sample)));
        });
    }

    /// Whether containers can safely have this node's devices: an upgrade changes it under our feet.
    fn ask_toolkit(&mut self) {
        let asked_at = self.devices.toolkit_asked_at;
        let is_due = asked_at.is_none_or(|at| at.elapsed() >= ASK_TOOLKIT_EVERY);
        let has_real = || {
            let devices = self.parts.telemetry.devices();
            devices.iter().any(|device| !device.simulated)
        };
        if !is_due || self.runtime(true).is_none() || !has_real() {
            return;
        }
        self.devices.toolkit_asked_at = Some(Instant::now());
        let events = self.parts.events.clone();
        tokio::spawn(async move {
            let _ = events.send(Event::ToolkitJudged(toolkit::outdated().await));
        });
    }

    /// Has a daemon for each device whose runs had one.
    fn keep_mps(&mut self) {
        let Some(mps) = self.parts.mps.clone() else {
            return;
        };
        // A container's own begins with it.
        let held = self.live_attempts();
        let held = held.filter(|attempt| mps::holds(attempt));
        let held: BTreeSet<Key> = held.map(|attempt| attempt.key()).collect();
        for key in held.symmetric_difference(&self.devices.by_mps) {
            self.core.enforcement_changed(*key);
        }
        self.devices.by_mps = held;
        let last = self.devices.mps.as_ref();
        if last.is_some_and(|(at, asking)| at.elapsed() < ASK_MPS_EVERY || !asking.is_finished()) {
            return;
        }
        let held = self.live_attempts();
        let devices: BTreeSet<String> = held
            .filter_map(|attempt| mps::device_of(attempt).map(str::to_owned))
            .collect();
        let asking = tokio::spawn(async move {
            for device in devices {
                if let Err(why) = mps.start(&device).await {
                    tracing::warn!(device, why, "no MPS for what its runs start now");
                }
            }
        });
        self.devices.mps = Some((Instant::now(), asking));
    }

    pub(super) fn toolkit_judged(&mut self, trouble: Option<String>) {
        self.devices.toolkit_trouble = trouble;
    }

    pub(super) fn processes(&self) -> Vec<(Key, u32)> {
        let runtimes = self.parts.runtimes.iter();
        let first = runtimes.flat_map(|runtime| runtime.processes());
        let hung = self
            .devices
            .hung
            .iter()
            .map(|hung| (hung.key, hung.process));
        let lingering = self.devices.lingering.iter();
        let left = lingering.map(|one| (one.key, one.group));
        let apart = self.without_engine.iter().copied().chain(hung).chain(left);
        first
            .chain(self.visitors.processes())
            .chain(apart)
            .collect()
    }

    pub(super) fn sampled(&mut self, sample: Sample, actions: &mut Vec<Action>) {
        self.devices.is_sampling = false;
        let now = Instant::now();
        if let Some(before) = self.devices.sampled_at.replace(now) {
            let seconds = (now - before).as_secs_f64();
            let now_us = clock::now().wall_us;
            self.devices.off_platform.add(&sample, seconds, now_us);
        }
        if self.look_for_faults(&sample) {
            self.devices.tell_soon();
        }
        self.settle_lingering(actions);
        self.settle_doubts(actions);
        if let Some(board) = &self.parts.board {
            board.put(Told {
                node: self.parts.config.node.clone(),
                devices: self.parts.telemetry.devices(),
                sample: sample.clone(),
                holders: self.holders(),
                off_platform: self.devices.off_platform.clone(),
            });
        }
        let attempts = self.live_attempts().cloned().collect();
        self.devices
            .system_metrics
            .tick(attempts, self.processes(), &sample.devices);
        self.devices.window.add(sample);
        let every = self.parts.telemetry.tell_every();
        if self.devices.told_at.is_none_or(|told| now - told >= every)
            && let Some(sample) = self.devices.window.take()
        {
            self.devices.told_at = Some(now);
            let begun = std::mem::take(&mut self.devices.begun);
            self.tell(sample, &begun);
            if !begun.is_empty() {
                self.devices.tell_soon();
            }
        }
    }

    /// A member runs from now on, and is told of soon, for it may be short: not of the next sample, which is still of who
    /// was there before it, but of the one after that.
    pub(super) fn begin_window(&mut self, key: Key) {
        let assignment = self.core.assignment(key);
        if assignment.is_none_or(|assignment| assignment.devices.is_empty()) {
            return;
        }
        self.devices.begun.insert(key);
        self.devices.tell_soon();
    }

    /// Whether there is news.
    fn look_for_faults(&mut self, sample: &Sample) -> bool {
        let now = clock::now();
        let engine = self.runtime(true);
        let can_run = !self.parts.config.containers_only || engine.is_some();
        // Who is alone on their machine has nobody to keep from it.
        let engine_trouble = engine.filter(|_| !self.devices.is_alone);
        let engine_trouble = engine_trouble.and_then(|engine| engine.trouble());
        let devices = &mut self.devices;
        devices.hung.retain(|hung| {
            let folder = Path::new("/proc").join(hung.process.to_string());
            folder.exists()
        });
        let troubles = Troubles {
            hung: &devices.hung,
            container_engine: match can_run {
                true => engine_trouble.as_deref(),
                false => Some(NO_ENGINE),
            },
            container_toolkit: devices.toolkit_trouble.as_deref(),
            launches: match devices.is_leaving {
                true => Some(LEAVES),
                false => devices.back_off.why(now),
            },
        };
        let is_own = |process: &ForeignProcess| devices.is_alone && process.is_of_own_user;
        let is_news = devices.faults.look(sample, troubles, is_own, now);
        if is_news {
            self.keep_faults();
        }
        is_news
    }

    /// Has the coordinator hear of what is wrong before it hears of anything that follows.
    pub(super) fn tell_faults(&mut self) {
        let told = self.devices.told.clone();
        self.look_for_faults(&told);
        self.tell_coordinator(told);
    }

    fn keep_faults(&self) {
        let folder = &self.parts.config.data_folder;
        if let Err(error) = boot_state::write(folder, FAULTS, &self.devices.faults) {
            // A full disk is itself a fault. The next agent finds what is still wrong, and calls it new.
            tracing::warn!(%error, "cannot write down what is wrong");
        }
    }

    /// To the runs that hold the devices, and to the coordinator.
    fn tell(&mut self, sample: Sample, but: &BTreeSet<Key>) {
        let at_us = clock::now().wall_us;
        // Who is still being prepared has a device, and nothing to do with how busy that was.
        let processes = self.processes();
        let runs = |key: Key| processes.iter().any(|(own, _)| *own == key);
        let on_devices: Vec<Arc<Attempt>> = self
            .live_attempts()
            .filter(|attempt| !attempt.assignment.devices.is_empty())
            .filter(|attempt| !but.contains(&attempt.key()) && runs(attempt.key()))
            .cloned()
            .collect();
        let devices = sample.devices.clone();
        if !on_devices.is_empty() && devices.iter().any(|device| !device.values.is_empty()) {
            tokio::task::spawn_blocking(move || {
                for attempt in on_devices {
                    if let Err(error) = points::append(&attempt, &devices, at_us) {
                        tracing::warn!(run = %attempt.key(), %error, "cannot write down how busy its devices are");
                    }
                }
            });
        }
        self.devices.told = sample.clone();
        self.tell_coordinator(sample);
    }

    fn tell_coordinator(&mut self, sample: Sample) {
        if let Some(outbound) = &self.outbound {
            let mut runtimes = self.parts.runtimes.iter();
            let images = runtimes.find_map(|runtime| runtime.images());
            let news = self.devices.news_of(images);
            let Devices {
                faults,
                off_platform,
                ..
            } = &self.devices;
            let at_us = clock::now().wall_us;
            let mut telemetry = convert::telemetry(sample, faults, off_platform, at_us);
            telemetry.images = news;
            outbound.send(Up::Telemetry(telemetry));
        }
    }

    pub(super) fn live_attempts(&self) -> impl Iterator<Item = &Arc<Attempt>> {
        let attempts = self.attempts.iter();
        attempts
            .filter(|(key, _)| !self.core.has_ended(**key))
            .map(|(_, attempt)| attempt)
    }

    fn holders(&self) -> BTreeMap<String, Vec<Holder>> {
        let mut holders = BTreeMap::<String, Vec<Holder>>::new();
        for attempt in self.live_attempts() {
            for device in &attempt.assignment.devices {
                let holder = Holder::of(&attempt.assignment);
                holders.entry(device.id.clone()).or_default().push(holder);
            }
        }
        holders
    }

    /// Whether a program that ended like this may have been ended by its device: the driver tells of an error only
    /// when it is read the next time. The end is told then.
    pub(super) fn doubts(&mut self, key: Key, observation: &Observation) -> bool {
        let is_crash = match observation {
            Observation::Ended { exit, .. } => match exit {
                Exit::Exited { code } => *code != 0,
                Exit::Signaled { .. } => true,
                _ => false,
            },
            _ => false,
        };
        let is_doubtful = is_crash && self.holds_real_device(key);
        if is_doubtful {
            self.devices.doubted.push(Doubted {
                key,
                observation: observation.clone(),
                at: Instant::now(),
            });
            self.sample();
        }
        is_doubtful
    }

    pub(super) fn holds_real_device(&self, key: Key) -> bool {
        let assignment = self.core.assignment(key);
        let mut devices = assignment.into_iter().flat_map(|one| &one.devices);
        devices.any(|device| !device.simulated)
    }

    fn settle_doubts(&mut self, actions: &mut Vec<Action>) {
        let asked_at = self.devices.asked_at;
        let is_settled = |doubted: &mut Doubted| asked_at.is_some_and(|asked| asked >= doubted.at);
        let settled: Vec<Doubted> = self.devices.doubted.extract_if(.., is_settled).collect();
        if !self.devices.doubted.is_empty() {
            self.sample();
        }
        for doubted in settled {
            let assignment = self.core.assignment(doubted.key);
            let devices: Vec<&str> = assignment
                .into_iter()
                .flat_map(|assignment| &assignment.devices)
                .map(|device| device.id.as_str())
                .collect();
            let cause = self.devices.faults.explain(&devices, clock::now());
            let observation = match (doubted.observation, cause) {
                (Observation::Ended { at, .. }, Some(cause)) => Observation::Ended {
                    exit: Exit::Lost {
                        message: format!("a device failed under it: {cause}"),
                    },
                    at,
                },
                (Observation::Ended { exit, at }, None) => Observation::Ended {
                    exit: self.refused_memory(doubted.key).unwrap_or(exit),
                    at,
                },
                (observation, _) => observation,
            };
            self.told(doubted.key, observation, actions);
        }
    }

    /// Somebody lives whose devices may be capped: from now on it is looked at, and the driver is asked to hold it.
    pub(super) fn begin_caps(&mut self, key: Key) {
        let Some(assignment) = self.core.assignment(key) else {
            return;
        };
        let telemetry = &self.parts.telemetry;
        let mut is_by_driver = true;
        let mut capped = Vec::new();
        for device in assignment
            .devices
            .iter()
            .filter(|device| device.memory_mib > 0)
        {
            if let Some(cap) = telemetry.memory_cap(&device.id) {
                is_by_driver &= cap == MemoryCap::ControlGroup;
                capped.push((device.id.clone(), device.memory_mib));
            }
        }
        let ids = capped.iter().map(|(device, _)| device.clone());
        self.devices.capped.extend(ids);
        if capped.is_empty() || !is_by_driver {
            return;
        }
        let Some((_, root)) = self.processes().into_iter().find(|(own, _)| *own == key) else {
            return;
        };
        let telemetry = Arc::clone(&self.parts.telemetry);
        let events = self.parts.events.clone();
        tokio::task::spawn_blocking(move || {
            let Some(group) = control_group_of(root, key) else {
                return;
            };
            let limit = |(device, limit_mib): &(String, u64)| {
                telemetry.limit_memory(device, &group, *limit_mib)
            };
            match capped.iter().try_for_each(limit) {
                Ok(()) => {
                    let _ = events.send(Event::MemoryLimited(key));
                }
                Err(why) => {
                    tracing::warn!(run = %key, why, "the driver does not hold it to its memory: it is watched alone");
                }
            }
        });
    }

    pub(super) fn memory_limited(&mut self, key: Key) {
        if self.core.assignment(key).is_some() {
            self.devices.limited.insert(key);
            self.core.enforcement_changed(key);
        }
    }

    pub(super) fn forget_caps(&mut self, key: Key) {
        self.devices.limited.remove(&key);
        self.devices.most_held_mib.remove(&key);
    }

    pub(super) fn look_at_memory(&mut self) {
        if std::mem::replace(&mut self.devices.is_looking, true) {
            return;
        }
        let telemetry = Arc::clone(&self.parts.telemetry);
        let events = self.parts.events.clone();
        let (ours, devices) = (self.processes(), self.devices.capped.clone());
        tokio::task::spawn_blocking(move || {
            let held = telemetry.held_memory(&ours, devices).unwrap_or_default();
            let _ = events.send(Event::MemoryHeld(held));
        });
    }

    pub(super) fn memory_held(&mut self, held: &[HeldMemory], actions: &mut Vec<Action>) {
        self.devices.is_looking = false;
        for one in held {
            let most_mib = self.devices.most_held_mib.entry(one.key).or_default();
            *most_mib = one.memory_mib.max(*most_mib);
        }
        self.devices.capped = self.core.capped_devices();
        actions.extend(self.core.hold_to_caps(held, clock::now()));
    }

    /// How the caps on device memory are enforced for a member, and what that does not cover; nothing without one.
    pub(super) fn cap_enforcement(&self, assignment: &Assignment) -> Option<String> {
        let cap = cap_of(assignment)?;
        let (how, beside) = self.holds_to(cap, assignment.key);
        Some(words(cap.memory_mib, how, beside))
    }

    fn holds_to(&self, cap: &GrantedDevice, key: Key) -> (Option<MemoryCap>, Beside) {
        let telemetry = &self.parts.telemetry;
        let is_whole = |device: &Device| device.id == cap.id && device.memory_mib <= cap.memory_mib;
        let how = match telemetry.memory_cap(&cap.id) {
            // Whoever has a part of an instance could take all of it.
            Some(MemoryCap::Slice) if !telemetry.devices().iter().any(is_whole) => {
                Some(MemoryCap::Watch)
            }
            how => how,
        };
        let attempt = self.attempts.get(&key);
        let beside = if self.devices.limited.contains(&key) {
            Beside::Driver
        } else if self.parts.mps.is_some() && attempt.is_some_and(|attempt| mps::holds(attempt)) {
            Beside::Mps
        } else {
            Beside::Nobody
        };
        (how, beside)
    }

    /// How a member ended that the driver refused more memory than its cap allows: no look finds it above that, and
    /// its program says only that there was no more.
    fn refused_memory(&self, key: Key) -> Option<Exit> {
        let cap = cap_of(self.core.assignment(key)?)?;
        let is_refused = match self.holds_to(cap, key) {
            (Some(MemoryCap::Slice), _) | (Some(_), Beside::Driver | Beside::Mps) => true,
            (_, Beside::Nobody) | (None, _) => false,
        };
        let last = || logs::tail(&self.attempts.get(&key)?.log(), LAST_WORDS_BYTES).ok();
        (is_refused && says_no_memory(&last()?)).then(|| {
            let held_mib = self.devices.most_held_mib.get(&key).copied().unwrap_or(0);
            Exit::OutOfMemory {
                message: format!(
                    "exceeded GPU memory cap: used {held_mib} MiB of GPU {} and wanted more, allowed {} MiB",
                    cap.index, cap.memory_mib
                ),
            }
        })
    }
}

/// A device of whose memory it has a part.
fn cap_of(assignment: &Assignment) -> Option<&GrantedDevice> {
    let mut devices = assignment.devices.iter();
    devices.find(|device| device.memory_mib > 0)
}

/// Whether a program's last words are that a GPU has no more memory for it.
fn says_no_memory(last: &[u8]) -> bool {
    let last = String::from_utf8_lossy(last);
    NO_MEMORY.iter().any(|words| last.contains(words))
}

/// Who holds a member to its caps beside the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Beside {
    Nobody,
    Driver,
    Mps,
}

fn words(cap_mib: u64, how: Option<MemoryCap>, beside: Beside) -> String {
    let how = match (how, beside) {
        (None, _) => "not enforced on simulated devices",
        (Some(MemoryCap::Slice), _) => "enforced by its own MIG instance",
        (Some(_), Beside::Driver) => "enforced by the driver for its control group",
        (Some(_), Beside::Mps) => {
            "enforced by MPS for each of its processes that leaves its CUDA_MPS_ variables alone, and by watching"
        }
        // Also until the driver has taken the limit, and where it refused it.
        (Some(_), Beside::Nobody) => {
            "enforced by watching: what is over it is ended, and may have held more for 0.2 s"
        }
    };
    #[expect(
        clippy::cast_precision_loss,
        reason = "a device has far less than 2^52 MiB"
    )]
    let gib = (cap_mib as f64 / 1024.0 * 10_000.0).round() / 10_000.0;
    format!("device memory cap {gib} GiB, {how}")
}

/// The folder of the control group that holds this process, if that is its member's alone.
fn control_group_of(process: u32, key: Key) -> Option<PathBuf> {
    let groups = fs::read_to_string(format!("/proc/{process}/cgroup")).ok()?;
    let folder = own_group(&groups, key)?;
    folder.is_dir().then_some(folder)
}

fn own_group(groups: &str, key: Key) -> Option<PathBuf> {
    let path = in_tree(groups)?;
    let name = path.rsplit('/').next()?;
    let is_container = |id: &str| id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let of_container = name
        .strip_prefix("docker-")
        .and_then(|name| name.strip_suffix(".scope"));
    let is_own = name.ends_with(&format!(".{key}")) || is_container(of_container.unwrap_or(name));
    is_own.then(|| Path::new(TREE).join(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_forgets_no_images_because_an_agent_does_not_know_them_yet() {
        let mut devices = Devices::default();
        let mut told = |images: Option<&[&str]>| {
            let images = images.map(|names| names.iter().map(|name| (*name).to_owned()));
            let news = devices.news_of(images.map(|names| Arc::new(names.collect())));
            news.map(|news| news.names)
        };
        assert_eq!(told(None), None);
        assert_eq!(told(Some(&["a:1"])), Some(vec!["a:1".to_owned()]));
        assert_eq!(told(Some(&["a:1"])), None);
        assert_eq!(told(None), None);
        assert_eq!(told(Some(&[])), Some(Vec::new()));
    }

    #[test]
    fn a_control_group_is_limited_only_where_nothing_else_is_in_it() {
        let key: Key = "run-17-1-0".parse().unwrap();
        let id = "5e".repeat(32);
        let own = |line: &str| own_group(line, key);
        let folder = |path: &str| Some(Path::new(TREE).join(path));
        let scope = format!("system.slice/docker-{id}.scope");
        assert_eq!(own(&format!("0::/{scope}\n")), folder(&scope));
        assert_eq!(
            own(&format!("0::/docker/{id}")),
            folder(&format!("docker/{id}"))
        );
        for place in [
            "engineersofai-platform",
            "system.slice/platform-watchdog.service",
        ] {
            let group = format!("{place}/0f5e1c2a.run-17-1-0");
            assert_eq!(own(&format!("0::/{group}")), folder(&group));
        }
        for shared in [
            "0::/",
            "0::/system.slice/platform-agent.service",
            "0::/system.slice/platform-watchdog.service/launcher",
            "0::/engineersofai-platform/0f5e1c2a.run-117-1-0x",
            "4:memory:/docker/abc",
        ] {
            assert_eq!(own(shared), None, "{shared}");
        }
    }

    #[test]
    fn a_cap_says_how_it_is_enforced_and_what_that_does_not_cover() {
        use MemoryCap::{ControlGroup, Slice, Watch};
        let watching = "device memory cap 1 GiB, enforced by watching: what is over it is ended, and may have held more for 0.2 s";
        let table = [
            (
                20_480,
                Some(Slice),
                Beside::Nobody,
                "device memory cap 20 GiB, enforced by its own MIG instance",
            ),
            (
                7_680,
                Some(ControlGroup),
                Beside::Driver,
                "device memory cap 7.5 GiB, enforced by the driver for its control group",
            ),
            (1_024, Some(ControlGroup), Beside::Nobody, watching),
            (1_024, Some(Watch), Beside::Nobody, watching),
            (
                1_024,
                Some(Watch),
                Beside::Mps,
                "device memory cap 1 GiB, enforced by MPS for each of its processes that leaves its CUDA_MPS_ variables alone, and by watching",
            ),
            (
                1_024,
                None,
                Beside::Nobody,
                "device memory cap 1 GiB, not enforced on simulated devices",
            ),
        ];
        for (cap_mib, how, beside, expected) in table {
            assert_eq!(words(cap_mib, how, beside), expected);
        }
    }
}
