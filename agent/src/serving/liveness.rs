//! Tells a busy replica from a dead one while its probes fail. The leader decides when to replace it.
//!
//! Load can explain a timeout, a reset connection or a status such as 503. It cannot explain a closed port, a stopped
//! process or a status such as 500.

use super::load::Load;
use agent_host::processes;
use agent_runtime::attempt::Attempt;
use agent_telemetry::ownership::belongs_to_run;
use http::StatusCode;
use platform_proto::agent::ProbeFailure;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::time::Instant;

/// The Python module that starts an inference engine.
const ENGINE_LAUNCHER: &str = "engineersofai_platform.engines";
const MIN_CPU_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// A replica is computing if it uses 2 % of a core. `/proc` counts 100 ticks a second.
const MIN_TICKS_PER_SECOND: f64 = 2.0;
/// The kind of a probe's error if the replica listens, but is known to be broken.
const BROKEN: io::ErrorKind = io::ErrorKind::InvalidData;

pub(super) fn status_error(path: &str, status: StatusCode) -> io::Error {
    let kind = match status {
        StatusCode::TOO_MANY_REQUESTS
        | StatusCode::SERVICE_UNAVAILABLE
        | StatusCode::GATEWAY_TIMEOUT => io::ErrorKind::ResourceBusy,
        _ => BROKEN,
    };
    io::Error::new(kind, format!("GET {path} returned {status}"))
}

pub(super) fn timeout_error(path: &str, timeout: Duration) -> io::Error {
    let message = format!("GET {path} got no response in {} s", timeout.as_secs());
    io::Error::new(io::ErrorKind::TimedOut, message)
}

/// Fails a probe without waiting for its timeout if the server's process is stopped.
pub(super) fn check_not_stopped(path: &str, process: &Path) -> io::Result<()> {
    if processes::is_stopped(process) {
        let message =
            format!("GET {path} gets no response, because a signal has stopped the process");
        return Err(io::Error::new(BROKEN, message));
    }
    Ok(())
}

pub(super) fn is_engine(attempt: &Attempt) -> bool {
    let command = &attempt.assignment.workload.command;
    command.iter().any(|word| word == ENGINE_LAUNCHER)
}

/// A series of failed probes.
#[derive(Debug, Clone)]
pub(super) struct Failure {
    since: Instant,
    /// `None` for the model server, whose connections the agent does not see.
    load: Option<Arc<Load>>,
    is_engine: bool,
    /// Whether load cannot explain the latest failure.
    is_broken: bool,
    /// True until two CPU samples show otherwise.
    is_computing: bool,
    cpu_sample: Option<(Instant, u64)>,
}

impl Failure {
    pub(super) fn new(since: Instant, load: Option<Arc<Load>>, is_engine: bool) -> Self {
        Self {
            since,
            load,
            is_engine,
            is_broken: false,
            is_computing: true,
            cpu_sample: None,
        }
    }

    pub(super) fn record(&mut self, error: &io::Error) {
        self.is_broken = matches!(
            error.kind(),
            BROKEN | io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
        );
    }

    /// Measures the CPU use of `roots` and their descendants, if a sample is due.
    pub(super) async fn sample_cpu(&mut self, roots: &BTreeSet<u32>) {
        let is_due = self
            .cpu_sample
            .is_none_or(|(at, _)| at.elapsed() >= MIN_CPU_SAMPLE_INTERVAL);
        if self.is_broken || !is_due {
            return;
        }

        let roots = roots.clone();
        let Ok(ticks) = tokio::task::spawn_blocking(move || cpu_ticks(&roots)).await else {
            return;
        };
        if let Some((at, before)) = self.cpu_sample.replace((Instant::now(), ticks)) {
            self.is_computing =
                ticks.abs_diff(before) as f64 >= MIN_TICKS_PER_SECOND * at.elapsed().as_secs_f64();
        }
    }

    /// Returns whether the replica may be working on a request.
    pub(super) fn has_work(&self) -> bool {
        match &self.load {
            _ if self.is_broken => false,
            None => true,
            Some(load) if self.is_computing => {
                !load.callers.is_empty() || !load.abandoned.is_empty()
            }
            // A service may be waiting for another server. An engine that works always uses a CPU.
            Some(load) => !self.is_engine && !load.callers.is_empty(),
        }
    }

    pub(super) fn report(&self) -> ProbeFailure {
        let last_response = self.load.as_ref().and_then(|load| load.last_response());
        let silent_since = match last_response {
            Some(at) if !self.is_broken => at.max(self.since),
            _ => self.since,
        };

        let now = Instant::now();
        ProbeFailure {
            failing_us: (now - self.since).as_micros() as u64,
            silent_us: (now - silent_since).as_micros() as u64,
            has_work: self.has_work(),
        }
    }
}

fn cpu_ticks(roots: &BTreeSet<u32>) -> u64 {
    processes::all()
        .filter(|(pid, _)| belongs_to_run(pid.as_raw_pid().cast_unsigned(), roots))
        .filter_map(|(_, process)| fs::read_to_string(process.join("stat")).ok())
        // Fields 14 to 17 of proc_pid_stat(5) are the CPU times of a process and of its ended children.
        .flat_map(|stat| (14..=17).filter_map(move |number| processes::field(&stat, number)))
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_excuse_only_failures_that_load_can_cause() {
        let load = Arc::new(Load::default());
        let _caller = load.callers.token();
        load.record_response();
        let mut failure = Failure::new(Instant::now() - Duration::from_secs(1), Some(load), false);

        for (error, is_excused) in [
            (timeout_error("/", Duration::ZERO), true),
            (status_error("/", StatusCode::INTERNAL_SERVER_ERROR), false),
            (status_error("/", StatusCode::SERVICE_UNAVAILABLE), true),
            (io::ErrorKind::NotFound.into(), false),
        ] {
            failure.record(&error);
            let report = failure.report();
            assert_eq!(report.has_work, is_excused, "{error}");
            assert_eq!(report.silent_us < report.failing_us, is_excused, "{error}");
        }
    }

    #[test]
    fn abandoned_requests_and_those_of_engines_count_only_with_cpu_use() {
        let load = Arc::new(Load::default());
        let idle_and_computing = |is_engine| {
            let failure = Failure::new(Instant::now(), Some(Arc::clone(&load)), is_engine);
            [false, true].map(|is_computing| {
                Failure {
                    is_computing,
                    ..failure.clone()
                }
                .has_work()
            })
        };
        assert_eq!(idle_and_computing(false), [false, false]);

        let _abandoned = load.abandoned.token();
        assert_eq!(idle_and_computing(false), [false, true]);

        let _caller = load.callers.token();
        assert_eq!(idle_and_computing(false), [true, true]);
        assert_eq!(idle_and_computing(true), [false, true]);
    }
}
