//! Exits the process when a critical task panics.
//!
//! An agent that has lost a task could keep renewing its lease and appear healthy. Exiting lets the service manager
//! restart it. Pending work is on disk, and workloads keep running under the launcher.

use futures::FutureExt as _;
use std::panic::AssertUnwindSafe;

/// `EX_SOFTWARE` from sysexits.h, as in the coordinator.
const EXIT_CODE: i32 = 70;

pub(crate) async fn exit_on_panic<T>(name: &str, work: impl Future<Output = T>) -> T {
    match AssertUnwindSafe(work).catch_unwind().await {
        Ok(output) => output,
        Err(_) => {
            // The panic hook has already printed the message and location.
            tracing::error!("{name} panicked; stopping the agent");
            eprintln!(
                "error: the agent is stopping because its {name} panicked; runs are not affected"
            );
            std::process::exit(EXIT_CODE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay;
    use std::process::Command;

    const CHILD_VARIABLE: &str = "AGENT_VITAL_TEST";

    #[test]
    fn task_panic_exits_process_with_reason() {
        if std::env::var_os(CHILD_VARIABLE).is_some() {
            let runtime = tokio::runtime::Runtime::new().unwrap();
            runtime.block_on(async {
                let task = exit_on_panic("relay", async { panic!("injected panic") });
                tokio::spawn(task).await.unwrap()
            })
        }
        let output =
            run_in_subprocess("critical_task::tests::task_panic_exits_process_with_reason");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(EXIT_CODE), "{stderr}");
        assert!(stderr.contains("its relay panicked"), "{stderr}");
    }

    #[test]
    fn relay_pass_panic_exits_process() {
        if std::env::var_os(CHILD_VARIABLE).is_some() {
            let runtime = tokio::runtime::Runtime::new().unwrap();
            runtime.block_on(exit_on_panic("relay", relay::run_with_panicking_pass()))
        }
        let output = run_in_subprocess("critical_task::tests::relay_pass_panic_exits_process");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(EXIT_CODE), "{stderr}");
    }

    fn run_in_subprocess(test: &str) -> std::process::Output {
        Command::new(std::env::current_exe().unwrap())
            .args(["--exact", test, "--nocapture"])
            .env(CHILD_VARIABLE, "1")
            .output()
            .unwrap()
    }
}
