//! The processes of replicas, which load, answer, crash and hang, and the leader's tasks for deployments.

use crate::Defect;
use crate::state::coordinators::PendingRequest;
use crate::state::nodes::{Machine, MachineEvent, Program};
use crate::state::serving::{Quality, SWEEP_NAME};
use crate::world::World;
use agent_core::{Exit, Key};
use coordinator_core::commands::{self, Command};
use coordinator_core::deployments::{FINAL_STEP_PERCENT, ReleasePhase};
use coordinator_scheduler::monitors::liveness::ProbeFailure;
use coordinator_scheduler::monitors::production;
use platform_spec::{RunId, ServingRole};

/// Time for which a canary takes traffic before its verdict.
const CANARY_STEP_US: u64 = 1_000_000;
/// Time until the agent's probes notice a hang.
const PROBE_TIMEOUT_US: u64 = 1_000_000;

impl World {
    /// Decides how a new process behaves, and schedules its exit or readiness.
    pub(super) fn start_program(&mut self, a: usize, key: Key) -> Program {
        let Some(run) = self.oracle.reference.runs().get(&RunId(key.run)) else {
            return self.start_batch_program(a, key);
        };
        let spec = run.spec.clone();
        if spec.name.starts_with(SWEEP_NAME) || spec.launch.workspace.is_some() {
            return Program::Endless;
        }
        let Some((serving, model)) = spec.serving.zip(spec.model.as_ref()) else {
            return self.start_batch_program(a, key);
        };

        let load_us = self.random.u64(50_000..1_000_000);
        let code = match self.serving.quality(model, serving.version) {
            _ if serving.part == ServingRole::Validation => 0,
            Quality::CrashesAtStart => 1,
            Quality::NeverReady => return Program::Endless,
            Quality::Good | Quality::FailsCanary => {
                self.schedule_agent_event(a, load_us, MachineEvent::Probe(key));
                return Program::Replica {
                    ready_us: self.now_us + load_us,
                };
            }
        };
        self.exit_after(a, key, load_us, Exit::Exited { code });
        Program::Batch
    }

    /// Returns the node and key of each process that would answer a request.
    pub(super) fn answering_replicas(&self) -> Vec<(usize, Key)> {
        let mut replicas = Vec::new();
        for (a, machine) in self.machines.iter().enumerate() {
            let answering = machine
                .processes
                .iter()
                .filter(|(_, process)| process.answers(self.now_us));
            replicas.extend(answering.map(|(key, _)| (a, *key)));
        }
        replicas
    }

    /// Crashes or hangs one replica, or all of them.
    pub(super) fn fail_replicas(&mut self) {
        let mut replicas = self.answering_replicas();
        if self.random.u8(..3) > 0 {
            replicas = Vec::from_iter(self.random.choice(replicas));
        }

        let hangs = self.random.u8(..3) == 0;
        for (a, key) in replicas {
            if hangs {
                self.count("replicas hung");
                self.log_line(|| format!("{key} hangs"));
                self.machines[a].processes.entry(key).and_modify(|process| {
                    process.program = Program::Hung {
                        since_us: self.now_us,
                    }
                });
                self.schedule_agent_event(a, PROBE_TIMEOUT_US, MachineEvent::Probe(key));
            } else {
                self.count("replicas crashed");
                self.exit_after(a, key, 0, Exit::Exited { code: 1 });
            }
        }
    }

    /// Runs the real monitors of deployments. No traffic is simulated, so a version's quality decides its canary.
    pub(super) fn monitor_deployments(&mut self, m: usize) {
        let wall_us = self.members[m].wall_us(self.now_us);
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let state = running.replica.state();
        let now_us = wall_us.max(state.time_us());
        let mut due = production::due_commands(&state, now_us);
        let unhealthy = running.liveness.check(&state, now_us, |run, node| {
            let mut connected = running.sessions.keys().map(|a| &self.machines[*a]);
            probe_failure(
                connected.find(|machine| machine.name() == *node)?,
                run,
                self.now_us,
            )
        });
        due.extend(unhealthy.into_iter().map(Command::ReplaceReplica));

        for (model, deployment) in state.deployments() {
            let canaries = deployment.releases.iter().filter(|(_, release)| {
                release.phase == ReleasePhase::Promoting
                    && release.canary_percent != FINAL_STEP_PERCENT
                    && release.since_us() + CANARY_STEP_US <= now_us
            });
            due.extend(canaries.map(|(version, release)| {
                Command::JudgeCanary(commands::JudgeCanary {
                    model: model.clone(),
                    version: *version,
                    canary_percent: release.canary_percent,
                    is_good: self.serving.quality(model.as_str(), *version) == Quality::Good,
                    seen: "simulated".to_owned(),
                })
            }));
        }
        drop(state);

        let id = self.members[m].id;
        for command in due {
            match command {
                Command::NoteOutage(_) if self.planted == Some(Defect::OutageNotNotified) => {
                    continue;
                }
                Command::NoteOutage(_) => self.count("proposed: outage notices"),
                Command::MakeRoom(_) => self.count("proposed: steps of rolling updates"),
                Command::ReplaceReplica(_) => self.count("proposed: replica replacements"),
                Command::MoveReplicas(_) => self.count("proposed: moves of replicas"),
                Command::JudgeCanary(_) => self.count("proposed: canary verdicts"),
                _ => {}
            }
            self.log_line(|| format!("member {id} proposes {command:?}"));
            self.propose_as_leader(m, command, PendingRequest::Detached);
        }
    }
}

/// Returns what an agent reports about a hung replica.
fn probe_failure(machine: &Machine, run: RunId, now_us: u64) -> Option<ProbeFailure> {
    let (_, process) = machine
        .processes
        .iter()
        .rfind(|(key, _)| key.run == run.0)?;
    let Program::Hung { since_us } = process.program else {
        return None;
    };
    Some(ProbeFailure {
        failing_us: now_us - since_us,
        silent_us: now_us - since_us,
        has_work: false,
    })
}
