//! Reports to the coordinator: the full state when a session opens, then incremental changes.

use super::activity::Fingerprint;
use super::event::Event;
use super::state::Supervisor;
use super::workspace_use::show_notice;
use crate::session::convert;
use agent_core::{Key, RankReport};
use agent_host::clock;
use agent_runtime::attempt::Attempt;
use platform_proto::agent as wire;
use platform_proto::agent::agent_message::Message as Up;
use platform_spec::RankPhase;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Supervisor {
    pub(super) fn hello(&mut self) -> wire::Hello {
        self.hello_is_current = true;
        self.devices.reported_images = None;
        let held = self.core.hello();
        // A new session reports ended ranks again, and the coordinator then waits for their uploads. So also repeat
        // which uploads are complete: that message may have been lost, or have gone to another leader.
        let ended = held
            .iter()
            .filter(|report| report.state == RankPhase::Ended);
        let uploaded = ended.filter(|report| !self.unsent.contains(&report.key));
        self.drained.extend(uploaded.map(|report| report.key));
        let held = held
            .into_iter()
            .map(|report| self.to_wire(report))
            .collect();
        let telemetry = &self.components.telemetry;
        let config = &self.components.config;
        wire::Hello {
            node: config.node.clone(),
            pool: config.pool.clone(),
            boot_id: self.components.host.boot_id.clone(),
            agent_version: env!("CARGO_PKG_VERSION").to_owned(),
            protocol_version: platform_proto::AGENT_PROTOCOL_VERSION,
            devices: telemetry
                .devices()
                .into_iter()
                .map(convert::device)
                .collect(),
            cpu_milli: config.cpu_milli.unwrap_or(self.components.host.cpu_milli),
            memory_mib: config.memory_mib.unwrap_or(self.components.host.memory_mib),
            held,
            runtimes: self
                .components
                .runtimes
                .iter()
                // A containers-only node omits the process runtime. Its existing process workloads keep running.
                .filter(|runtime| !config.containers_only || runtime.name() != "process")
                .map(|runtime| runtime.name().to_owned())
                // The coordinator places runs with an image only on nodes that list this runtime.
                .chain(config.is_in_image().then(|| "docker".to_owned()))
                .collect(),
            operating_system: self.components.host.operating_system.clone(),
            driver_version: telemetry.driver_version(),
            rack: config.rack.clone().unwrap_or_default(),
            address: self
                .components
                .address
                .map_or_else(String::new, |address| address.to_string()),
            gang_address: self
                .components
                .runtimes
                .iter()
                .find_map(|runtime| runtime.gang_address())
                .map_or_else(String::new, |address| address.to_string()),
            session_epoch: self.core.session_epoch(),
            feature_level: agent_core::FEATURE_LEVEL,
            unsent: Some(wire::Unsent {
                members: self
                    .unsent
                    .iter()
                    .copied()
                    .map(convert::key_to_wire)
                    .collect(),
            }),
        }
    }

    pub(super) fn send_heartbeat(&self) {
        if let Some(outbound) = &self.outbound {
            outbound.send(Up::Heartbeat(wire::Heartbeat {
                sent_boottime_us: clock::now().boottime_us,
            }));
        }
    }

    pub(super) fn report_data(&self) {
        if let (Some(outbound), Some(status)) = (&self.outbound, &self.data_status)
            && outbound.feature_level >= platform_spec::DATASETS_LEVEL
        {
            outbound.send(Up::DataStatus(status.clone()));
        }
    }

    pub(super) fn report(&mut self) {
        if self.outbound.is_none() {
            return;
        }
        while let Some((sequence, members)) = self.core.next_report(clock::now()) {
            let members = members
                .into_iter()
                .map(|report| self.to_wire(report))
                .collect();
            if let Some(outbound) = &self.outbound {
                outbound.send(Up::Report(wire::Report { sequence, members }));
            }
        }
    }

    /// Reports the ended ranks whose uploads are complete. While disconnected, keeps the reports for later.
    pub(super) fn report_drained(&mut self) {
        if let Some(outbound) = &self.outbound {
            for key in std::mem::take(&mut self.drained) {
                outbound.send(Up::Drained(wire::Drained {
                    key: Some(convert::key_to_wire(key)),
                }));
            }
        }
    }

    fn to_wire(&self, mut report: RankReport) -> wire::MemberReport {
        if report.state != RankPhase::Ended {
            let taken_us = self
                .core
                .assignment(report.key)
                .and_then(|assigned| assigned.taken_us);
            let now_us = clock::now().boottime_us;
            report.held_us = taken_us.map(|taken_us| now_us.saturating_sub(taken_us));
        }
        let enforcement = match (report.state, self.core.assignment(report.key)) {
            (RankPhase::Running, Some(assignment)) => {
                let runtime = self.runtime_of(assignment);
                let own = runtime.map(|runtime| runtime.enforcement(assignment));
                let parts = [self.cap_enforcement(assignment), own];
                parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
            }
            _ => String::new(),
        };
        convert::report(report, enforcement)
    }

    pub(super) fn report_activity(&mut self, polled: BTreeMap<Key, Fingerprint>) {
        let activity = self
            .activities
            .record(polled, |key| self.readiness_probes.get(&key)?.failure());
        if let Some(outbound) = &self.outbound {
            outbound.send(Up::Activity(activity));
        }
    }

    pub(super) fn poll_activity(&mut self) {
        let running: BTreeSet<Key> = self.processes().into_iter().map(|(key, _)| key).collect();
        let watched = self.live_attempts().filter(|attempt| {
            let probe = self.readiness_probes.get(&attempt.key());
            let is_unready = probe.is_some_and(|probe| probe.failure().is_some());
            (attempt.saves_work() || attempt.is_workspace() || is_unready)
                && running.contains(&attempt.key())
        });
        let watched: Vec<Arc<Attempt>> = watched.cloned().collect();
        if watched.is_empty() || std::mem::replace(&mut self.activities.is_polling, true) {
            return;
        }
        let events = self.components.events.clone();
        let scanner = Arc::clone(&self.activities.scanner);
        let notices: Vec<_> = watched
            .iter()
            .filter(|attempt| attempt.is_workspace())
            .filter_map(|attempt| {
                Some((
                    Arc::clone(attempt),
                    self.core.assignment(attempt.key())?.notice.clone(),
                ))
            })
            .collect();
        tokio::task::spawn_blocking(move || {
            for (attempt, notice) in &notices {
                show_notice(attempt, notice);
            }
            if let Ok(mut scanner) = scanner.lock() {
                scanner.scan(&watched);
            }
            let polled = watched
                .iter()
                .map(|attempt| (attempt.key(), Fingerprint::of(attempt)));
            let _ = events.send(Event::ActivityPolled(polled.collect()));
        });
    }
}
