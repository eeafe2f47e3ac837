//! The supervisor's part in serving: ports, readiness probes, and draining a service before it stops.

use super::state::Supervisor;
use super::workspace_stop::terminate_sessions;
use crate::serving::bridge::Bridge;
use crate::serving::{Probe, Replica};
use agent_core::{Key, Signal, StopCause};
use agent_host::clock;
use agent_runtime::Runtime;
use agent_runtime::attempt::{Attempt, port};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a stopping replica still accepts connections, while gateways fetch the table without it.
const ROUTE_PROPAGATION: Duration = Duration::from_millis(500);
/// The part of the grace period that draining leaves for the command to exit. A dead replica gets no more.
const MIN_EXIT_TIME: Duration = Duration::from_secs(10);
/// Time from SIGTERM to SIGKILL if draining ends early.
const MAX_EXIT_TIME: Duration = Duration::from_secs(30);

impl Supervisor {
    pub(super) fn reserve_port(&mut self, key: Key) -> io::Result<()> {
        if let Some(attempt) = self.attempts.get(&key)
            && let Some(reservation) = port::assign(attempt)?
        {
            self.ports.insert(key, reservation);
        }
        Ok(())
    }

    /// Starts readiness probes for a serving workload, beginning from its persisted readiness.
    pub(super) fn start_readiness_probe(&mut self, key: Key) {
        let Some(attempt) = self.attempts.get(&key).cloned() else {
            return;
        };
        if let Err(error) = self.open_bridge(&attempt) {
            let reason = format!("the agent failed to open a socket for gateways: {error}");
            attempt.log_notice(&reason);
            return self.core.set_unready_reason(key, reason);
        }
        let (node, listener) = (&self.components.config.node, self.components.serve_address);
        let bridge = self.bridges.get(&key).cloned();
        if let Some(replica) = Replica::from_attempt(&attempt, node, listener, bridge) {
            self.core.set_endpoint(key, replica.endpoint());
            let probe = Probe::start(replica, self.components.events.clone());
            self.readiness_probes.insert(key, probe);
        }
    }

    fn open_bridge(&mut self, attempt: &Arc<Attempt>) -> io::Result<()> {
        let key = attempt.key();
        if attempt.assignment.workload.launch.http.is_none() || self.bridges.contains_key(&key) {
            return Ok(());
        }
        // The reservation of an adopted run ended with the previous agent.
        self.reserve_port(key)?;
        let own = self
            .processes()
            .into_iter()
            .filter(|(owner, _)| *owner == key);
        let roots = own.map(|(_, process)| process).collect();
        let bridge = Bridge::open(
            Arc::clone(attempt),
            roots,
            self.exit_tokens.entry(key).or_default().clone(),
        )?;
        self.bridges.insert(key, bridge);
        Ok(())
    }

    /// Sends a signal. A service gets SIGTERM only after its connections have closed, since many servers abort them.
    pub(super) fn signal_after_drain(
        &mut self,
        attempt: Arc<Attempt>,
        runtime: Arc<dyn Runtime>,
        signal: Signal,
        cause: &StopCause,
    ) {
        let key = attempt.key();
        let kill_at_us = self.core.kill_at_us(key).unwrap_or_default();
        let grace = Duration::from_micros(kill_at_us.saturating_sub(clock::now().boottime_us));
        if attempt.is_workspace() && signal == Signal::Terminate {
            // The IDE goes last, because its exit kills all other processes.
            let ended = self.exit_tokens.entry(key).or_default().clone();
            tokio::spawn(ended.run_until_cancelled_owned(async move {
                let _ = timeout(grace * 3 / 4, terminate_sessions(&attempt)).await;
                runtime.signal(key, signal);
            }));
            return;
        }
        let drains = attempt.assignment.workload.serves
            && signal == Signal::Terminate
            && matches!(cause, StopCause::Desired { .. });
        let Some(probe) = drains.then(|| self.readiness_probes.remove(&key)).flatten() else {
            return runtime.signal(key, signal);
        };
        let bridge = self.bridges.get(&key).cloned();
        if bridge.is_none() && !probe.is_dead() {
            // The model server drains by itself.
            return runtime.signal(key, signal);
        }

        let max_wait = grace.saturating_sub(MIN_EXIT_TIME);
        let ended = self.exit_tokens.entry(key).or_default().clone();
        tokio::spawn(ended.run_until_cancelled_owned(async move {
            if let Some(bridge) = bridge {
                tokio::select! {
                    () = drain(&attempt, &bridge, max_wait) => {}
                    () = probe.wait_until_dead() => {}
                }
            }
            let exit_time = if probe.is_dead() {
                MIN_EXIT_TIME
            } else {
                MAX_EXIT_TIME
            };
            drop(probe);

            runtime.signal(key, Signal::Terminate);
            sleep(exit_time).await;
            runtime.signal(key, Signal::Kill);
        }));
    }
}

async fn drain(attempt: &Attempt, bridge: &Bridge, max_wait: Duration) {
    let drained = async {
        sleep(ROUTE_PROPAGATION).await;
        if bridge.open_connections() > 0 {
            let seconds = max_wait.as_secs_f64();
            attempt.log_notice(&format!(
                "stopping: waiting up to {seconds:.0} s for open connections to close"
            ));
        }
        bridge.drain().await;
    };
    if timeout(max_wait, drained).await.is_err() && bridge.open_connections() > 0 {
        attempt.log_notice("stopping although connections are still open");
    }
}
