//! `platform agent doctor`: looks at everything that an agent needs of its node, and says what to fix.
//!
//! This file looks; [`findings`] judges what was found and words it.

mod findings;
#[cfg(test)]
mod tests;

use super::args::Doctor;
use super::install::{self, SETTINGS_FILE as SETTINGS};
use crate::settings;
use agent::sandbox::Means;
use agent_telemetry::{DeviceSource, open};
use cli_client::{Global, config};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use findings::{Facts, Health, judge, text};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const REACHED_WITHIN: Duration = Duration::from_secs(5);

/// Looks and tells; fails with 1 where runs cannot be.
pub async fn run(global: &Global, printer: &Printer, args: Doctor) -> Outcome {
    let data = match args.data {
        None => install::data_of_service()?,
        named => named,
    };
    let data = config::data_folder(data, "agent")?;
    let findings = judge(&look(&data, global.url.as_deref()).await?);
    printer.result(&serde_json::json!({ "findings": findings }), |paint| {
        text(&findings, paint)
    })?;
    let is_bad = findings.iter().any(|finding| finding.health == Health::Bad);
    Ok(if is_bad { exit::ERROR } else { exit::DONE })
}

async fn look(data: &Path, url: Option<&str>) -> Result<Facts, Failure> {
    let existing = data.ancestors().find(|folder| folder.exists());
    let folder = existing.unwrap_or(Path::new("/")).to_owned();
    let looked = tokio::task::spawn_blocking(move || {
        let telemetry = open(&DeviceSource::Auto, "doctor", &folder, false);
        let devices = telemetry.devices().len();
        let sample = telemetry.sample(&[]);
        let driver = Some(telemetry.driver_version()).filter(|version| !version.is_empty());
        (driver.map(|version| (version, devices)), sample)
    });
    let (driver, sample) = looked
        .await
        .map_err(|error| Failure::error(format!("cannot read the devices: {error}")))?;
    let set = std::fs::read_to_string(SETTINGS).unwrap_or_default();
    let set: toml::Table = set.parse().unwrap_or_default();
    let joined = agent::membership::load(data).ok().flatten();
    let joined_otherwise = install::joined_otherwise(joined.clone(), &set);
    let has_left = joined.as_ref().is_some_and(|member| member.is_over());
    let is_installed = Path::new(SETTINGS).exists();
    let is_shared = joined.is_some() && is_installed;
    let urls = joined.map_or_else(
        || url.unwrap_or_default().to_owned(),
        |member| member.urls(),
    );
    let mut coordinators = Vec::new();
    for url in urls.split(',').map(str::trim).filter(|url| !url.is_empty()) {
        let why = reach(url).await.err();
        coordinators.push((url.to_owned(), why));
    }
    Ok(Facts {
        driver,
        driver_trouble: sample.driver_trouble,
        has_module: Path::new("/proc/driver/nvidia/version").exists(),
        missing_devices: sample.missing_devices,
        integrated: sample
            .devices
            .iter()
            .filter(|device| device.is_integrated)
            .count(),
        unusable: sample.unusable.into_iter().collect(),
        lacks_fabric: sample.devices.iter().any(|device| device.lacks_fabric),
        engine: agent_docker::about()
            .await
            .map_err(|failure| failure.message),
        toolkit: said("nvidia-ctk", &["--version"]),
        has_mps: agent_runtime::mps::is_there(),
        wants_mps: settings::is_on(&set, "mps"),
        is_installed,
        is_shared,
        containers_only: settings::is_on(&set, "containers_only"),
        unconfined: Means::here().lacks(),
        python: said("python3", &["--version"]),
        has_environments: said("uv", &["--version"]).is_some()
            || said("python3", &["-c", "import ensurepip; print(1)"]).is_some(),
        has_unified_control_groups: agent_host::info::has_unified_control_groups(),
        has_writable_control_groups: agent_host::info::has_writable_control_groups(),
        disk_free_mib: sample.host.disk_free_mib,
        is_disk_full: sample.host.is_disk_full(),
        has_left,
        joined_otherwise,
        is_clock_right: said("timedatectl", &["show", "-p", "NTPSynchronized", "--value"])
            .map(|answer| answer == "yes")
            .or_else(|| said("chronyc", &["tracking"]).map(|answer| answer.contains(": Normal"))),
        coordinators,
        service: said(
            "systemctl",
            &["show", "-p", "ActiveState", "--value", "platform-agent"],
        ),
        has_old_watchdog: install::has_old_watchdog(),
    })
}

/// What a program says, if it is there and ends well.
fn said(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    (output.status.success() && !text.is_empty()).then_some(text)
}

async fn reach(url: &str) -> Result<(), String> {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest);
    let address = address.trim_end_matches('/');
    let connecting = tokio::net::TcpStream::connect(address);
    match tokio::time::timeout(REACHED_WITHIN, connecting).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no answer within {} s", REACHED_WITHIN.as_secs())),
    }
}
