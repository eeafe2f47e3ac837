//! `platform agent doctor`: checks the agent's prerequisites. This module collects facts; [`findings`] evaluates them.

mod findings;
#[cfg(test)]
mod tests;

use super::args::Doctor;
use super::install::{self, SETTINGS_FILE as SETTINGS};
use crate::settings;
use agent::sandbox::SandboxSupport;
use agent_telemetry::{DeviceSource, open};
use cli_client::{Global, config};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use findings::{Health, NodeFacts, evaluate, text};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks the node and prints the findings. Exits with 1 if a problem prevents runs.
pub async fn run(global: &Global, printer: &Printer, args: Doctor) -> Outcome {
    let data = match args.data {
        None => install::service_data_folder()?,
        explicit => explicit,
    };
    let data = config::data_folder(data, "agent")?;
    let findings = evaluate(&collect_facts(&data, global.url.as_deref()).await?);
    printer.result(&serde_json::json!({ "findings": findings }), |paint| {
        text(&findings, paint)
    })?;
    let is_bad = findings.iter().any(|finding| finding.health == Health::Bad);
    Ok(if is_bad { exit::ERROR } else { exit::DONE })
}

async fn collect_facts(data: &Path, url: Option<&str>) -> Result<NodeFacts, Failure> {
    let existing = data.ancestors().find(|folder| folder.exists());
    let folder = existing.unwrap_or(Path::new("/")).to_owned();
    let probe = tokio::task::spawn_blocking(move || {
        let telemetry = open(&DeviceSource::Auto, "doctor", &folder, false);
        let devices = telemetry.devices().len();
        let sample = telemetry.sample(&[]);
        let driver = Some(telemetry.driver_version()).filter(|version| !version.is_empty());
        (driver.map(|version| (version, devices)), sample)
    });
    let (driver, sample) = probe
        .await
        .map_err(|error| Failure::error(format!("failed to query devices: {error}")))?;
    let configured = std::fs::read_to_string(SETTINGS).unwrap_or_default();
    let configured: toml::Table = configured.parse().unwrap_or_default();
    let membership = agent::membership::load(data).ok().flatten();
    let mismatched_name = install::mismatched_name(membership.clone(), &configured);
    let is_certificate_expired = membership
        .as_ref()
        .is_some_and(|member| member.is_expired());
    let is_installed = Path::new(SETTINGS).exists();
    let is_shared = membership.is_some() && is_installed;
    let urls = membership.map_or_else(
        || url.unwrap_or_default().to_owned(),
        |member| member.urls(),
    );
    let mut coordinators = Vec::new();
    for url in urls.split(',').map(str::trim).filter(|url| !url.is_empty()) {
        let connect_error = check_reachable(url).await.err();
        coordinators.push((url.to_owned(), connect_error));
    }
    Ok(NodeFacts {
        driver,
        driver_error: sample.driver_problem,
        has_kernel_module: Path::new("/proc/driver/nvidia/version").exists(),
        missing_devices: sample.missing_devices,
        integrated: sample
            .devices
            .iter()
            .filter(|device| device.is_integrated)
            .count(),
        unusable: sample.unusable.into_iter().collect(),
        lacks_fabric: sample.devices.iter().any(|device| device.lacks_fabric),
        docker: agent_docker::daemon_info()
            .await
            .map_err(|failure| failure.message),
        toolkit: command_output("nvidia-ctk", &["--version"]),
        has_mps: agent_runtime::mps::is_installed(),
        mps_enabled: settings::is_enabled(&configured, "mps"),
        is_installed,
        is_shared,
        containers_only: settings::is_enabled(&configured, "containers_only"),
        unconfined: SandboxSupport::detect().limitation(),
        python: command_output("python3", &["--version"]),
        can_create_venvs: command_output("uv", &["--version"]).is_some()
            || command_output("python3", &["-c", "import ensurepip; print(1)"]).is_some(),
        has_cgroup_v2: agent_host::info::has_cgroup_v2(),
        has_writable_cgroups: agent_host::info::has_writable_cgroups(),
        disk_free_mib: sample.host.disk_free_mib,
        is_disk_full: sample.host.is_disk_full(),
        is_certificate_expired,
        mismatched_name,
        is_clock_synchronised: command_output(
            "timedatectl",
            &["show", "-p", "NTPSynchronized", "--value"],
        )
        .map(|output| output == "yes")
        .or_else(|| {
            command_output("chronyc", &["tracking"]).map(|output| output.contains(": Normal"))
        }),
        coordinators,
        service: command_output(
            "systemctl",
            &["show", "-p", "ActiveState", "--value", "platform-agent"],
        ),
        has_old_watchdog: install::has_old_watchdog(),
    })
}

/// Returns a program's trimmed standard output, or `None` if it fails or prints nothing.
fn command_output(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    (output.status.success() && !text.is_empty()).then_some(text)
}

async fn check_reachable(url: &str) -> Result<(), String> {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest);
    let address = address.trim_end_matches('/');
    let connecting = tokio::net::TcpStream::connect(address);
    match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!(
            "connection timed out after {} s",
            CONNECT_TIMEOUT.as_secs()
        )),
    }
}
