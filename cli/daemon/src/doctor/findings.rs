//! Evaluates the facts collected on a node, producing a finding and a suggested fix for each check.

use crate::install;
use agent_docker::{DaemonInfo, toolkit};
use agent_telemetry::UnusableGpu;
use cli_output::Paint;
use cli_output::tables::ranked_table;
use serde::Serialize;

const MIN_PYTHON_VERSION: [u32; 3] = [3, 9, 0];
/// Free space below which packages and images may soon fill the disk.
const LOW_DISK_MIB: u64 = 20 << 10;

#[derive(Debug, Clone)]
pub struct NodeFacts {
    /// Driver version and device count, if the driver responds.
    pub driver: Option<(String, usize)>,
    /// Driver error that makes the devices unusable, with a suggested fix.
    pub driver_error: Option<String>,
    pub has_kernel_module: bool,
    /// Number of GPUs on the PCI bus that are unusable. `unusable` has the reasons that the driver reports.
    pub missing_devices: usize,
    pub unusable: Vec<UnusableGpu>,
    /// Number of GPUs without dedicated memory.
    pub integrated: usize,
    /// Whether any GPU is waiting for the NVSwitch fabric.
    pub lacks_fabric: bool,
    /// Docker daemon information, or the connection error.
    pub docker: Result<DaemonInfo, String>,
    pub toolkit: Option<String>,
    pub has_mps: bool,
    pub mps_enabled: bool,
    pub is_installed: bool,
    /// Whether the agent installed on this node has joined a cluster.
    pub is_shared: bool,
    /// Whether the agent's settings allow only container runs.
    pub containers_only: bool,
    pub python: Option<String>,
    /// What the sandbox fails to restrict for runs outside containers, if anything.
    pub unconfined: Option<&'static str>,
    /// Whether Python virtual environments can be created.
    pub can_create_venvs: bool,
    pub has_cgroup_v2: bool,
    pub has_writable_cgroups: bool,
    pub disk_free_mib: Option<u64>,
    pub is_disk_full: bool,
    /// Whether the system reports its clock as synchronised, or `None` if unknown.
    pub is_clock_synchronised: Option<bool>,
    /// Whether the node's certificate has expired, in which case the node must join the cluster again.
    pub is_certificate_expired: bool,
    /// The name that the node joined with, if it differs from the configured name.
    pub mismatched_name: Option<String>,
    /// Address and connection error of each coordinator.
    pub coordinators: Vec<(String, Option<String>)>,
    /// systemd state of the agent service, such as `active`, or `None` without systemd.
    pub service: Option<String>,
    /// Whether `platform-watchdog`, the service that supervises runs, still uses the binary from before an upgrade.
    pub has_old_watchdog: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Good,
    /// The node can execute runs, but with limitations.
    Lacking,
    /// The node cannot execute runs.
    Bad,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub what: &'static str,
    pub health: Health,
    pub found: String,
    /// Suggested fix. Empty if the check passed.
    pub fix: String,
}

fn good(what: &'static str, found: impl Into<String>) -> Finding {
    Finding {
        what,
        health: Health::Good,
        found: found.into(),
        fix: String::new(),
    }
}

fn degraded(what: &'static str, found: impl Into<String>, fix: impl Into<String>) -> Finding {
    Finding {
        health: Health::Lacking,
        fix: fix.into(),
        ..good(what, found)
    }
}

fn bad(what: &'static str, found: impl Into<String>, fix: impl Into<String>) -> Finding {
    Finding {
        health: Health::Bad,
        fix: fix.into(),
        ..good(what, found)
    }
}

pub fn text(findings: &[Finding], paint: Paint) -> String {
    let rows = findings.iter().map(|finding| {
        let health = match finding.health {
            Health::Good => "ok",
            Health::Lacking => "lacks",
            Health::Bad => "fix",
        };
        [finding.what, health, &finding.found, &finding.fix]
            .map(str::to_owned)
            .into()
    });
    ranked_table(
        &[("check", 0), ("state", 1), ("found", 3), ("fix", 2)],
        rows.collect(),
        paint,
    )
}

/// Runs all checks, in display order.
pub fn evaluate(facts: &NodeFacts) -> Vec<Finding> {
    let mut findings = vec![driver(facts)];
    findings.extend(devices(facts));
    findings.push(docker(facts));
    findings.extend(isolation(facts));
    findings.extend([
        container_toolkit(facts),
        cgroups(facts),
        mps(facts),
        python(facts),
    ]);
    findings.extend(disk(facts));
    findings.push(clock(facts));
    findings.extend(membership(facts));
    findings.extend(coordinators(facts));
    findings.extend(service(facts));
    findings
}

impl NodeFacts {
    fn has_devices(&self) -> bool {
        matches!(self.driver, Some((_, devices)) if devices > 0)
    }
}

fn driver(facts: &NodeFacts) -> Finding {
    if let Some(error) = &facts.driver_error {
        return bad("driver", "cannot be used", error);
    }
    match (
        &facts.driver,
        facts.has_kernel_module,
        facts.missing_devices,
    ) {
        (Some((version, devices)), ..) if *devices > 0 || !facts.unusable.is_empty() => {
            good("driver", format!("{version}, {devices} devices"))
        }
        (Some((version, _)), ..) => bad(
            "driver",
            format!("{version}, but it reports no devices"),
            "see dmesg and nvidia-smi",
        ),
        (None, true, _) => bad(
            "driver",
            "loaded, but reports no devices",
            "run nvidia-smi for details",
        ),
        (None, false, 0) => good("driver", "none: this node has no GPUs"),
        (None, false, missing) => bad(
            "driver",
            format!("not responding, although {missing} GPUs are on the PCI bus"),
            "install the NVIDIA driver, or check dmesg for driver errors",
        ),
    }
}

fn devices(facts: &NodeFacts) -> Vec<Finding> {
    let has_devices = facts.has_devices();
    let unusable = facts.unusable.iter().map(|device| match has_devices {
        true => degraded("GPUs", &device.what, &device.remedy),
        false => bad("GPUs", &device.what, &device.remedy),
    });
    let mut findings: Vec<Finding> = unusable.collect();
    if has_devices && facts.unusable.is_empty() && facts.missing_devices > 0 {
        findings.push(degraded(
            "GPUs",
            format!("{} more found but unusable", facts.missing_devices),
            "check dmesg and nvidia-smi: the driver does not expose these GPUs",
        ));
    }
    if facts.integrated > 0 {
        findings.push(degraded(
            "GPUs",
            format!(
                "{} integrated, sharing system memory",
                facts.integrated
            ),
            "the driver cannot limit integrated GPU memory: request whole GPUs, and include GPU memory in --memory",
        ));
    }
    if facts.lacks_fabric {
        findings.push(bad(
            "NVSwitches",
            "GPUs are not connected to the NVSwitch fabric, so CUDA fails on them",
            "systemctl enable --now nvidia-fabricmanager (its version must match the driver's)",
        ));
    }
    findings
}

fn docker(facts: &NodeFacts) -> Finding {
    let what = "container engine";
    match &facts.docker {
        Ok(docker) => match &docker.full_folder {
            None => good(what, &docker.version),
            Some(folder) => bad(
                what,
                format!(
                    "{}; the disk that contains {} is nearly full",
                    docker.version,
                    folder.display()
                ),
                "free disk space: docker system prune",
            ),
        },
        Err(error) => {
            let fix = "check systemctl status docker, or install Docker";
            match facts.containers_only {
                true => bad(
                    what,
                    error,
                    format!("this node allows only containers, so it can run nothing: {fix}"),
                ),
                false => degraded(
                    what,
                    error,
                    format!("runs with --image cannot use this node: {fix}"),
                ),
            }
        }
    }
}

/// Checks how well runs that do not use a container are sandboxed.
fn isolation(facts: &NodeFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if facts.is_shared && !facts.containers_only {
        findings.push(degraded(
            "isolation",
            "runs without an image run as root and can read other runs' data",
            install::CONTAINERS_ONLY_HINT,
        ));
    }
    findings.push(match facts.unconfined {
        None => good(
            "files",
            "runs without an image cannot access the platform's own files",
        ),
        Some(what) => degraded(
            "files",
            format!("runs without an image {what}"),
            "boot Linux 5.19 or later with landlock in lsm=; until then, allow only containers if this node \
             is shared",
        ),
    });
    findings
}

fn container_toolkit(facts: &NodeFacts) -> Finding {
    let what = "container toolkit";
    let version = facts.toolkit.as_deref().and_then(toolkit::parse_version);
    let version_text = facts.toolkit.iter().flat_map(|text| text.lines()).next();
    let version_text = version_text.unwrap_or("not found");
    let install = "install nvidia-container-toolkit 1.17.8 or later";
    match version {
        _ if !facts.has_devices() => good(what, format!("{version_text}; not needed without GPUs")),
        Some(version) if version >= toolkit::MIN_SAFE_VERSION => good(what, version_text),
        // Without Docker, the NVIDIA Container Toolkit is unused, so only warn.
        _ if facts.docker.is_err() => degraded(what, version_text, install),
        None => bad(what, version_text, install),
        Some(_) => bad(
            what,
            format!("{version_text}, vulnerable to container escape (CVE-2025-23266)"),
            install,
        ),
    }
}

fn cgroups(facts: &NodeFacts) -> Finding {
    let what = "control groups";
    let version = match facts.has_cgroup_v2 {
        true => "version 2",
        false => "version 1",
    };
    if !facts.has_writable_cgroups {
        return degraded(
            what,
            format!("{version}, not writable"),
            "runs without --image have no memory or CPU limits: start the agent as root",
        );
    }
    match facts.has_cgroup_v2 || !facts.has_devices() {
        true => good(what, version),
        false => degraded(
            what,
            version,
            "GPU memory limits are enforced only by polling: boot with systemd.unified_cgroup_hierarchy=1",
        ),
    }
}

fn mps(facts: &NodeFacts) -> Finding {
    match (facts.has_mps, facts.mps_enabled) {
        (true, true) => good("MPS", "installed and enabled"),
        (true, false) => good(
            "MPS",
            "installed; enforce GPU shares with `platform agent --mps`",
        ),
        (false, false) => good("MPS", "not installed; GPU shares are enforced without it"),
        (false, true) => degraded(
            "MPS",
            "enabled in the agent's settings, but not installed",
            "install the driver package with nvidia-cuda-mps-control; until then GPU shares are enforced \
             without MPS",
        ),
    }
}

fn python(facts: &NodeFacts) -> Finding {
    let version = facts.python.as_deref().and_then(toolkit::parse_version);
    let version_text = facts.python.as_deref().unwrap_or("not found");
    if version.is_none_or(|version| version < MIN_PYTHON_VERSION) {
        return degraded(
            "python",
            version_text,
            "runs without --image need Python 3.9 or later: install python3 and python3-venv",
        );
    }
    match facts.can_create_venvs {
        true => good("python", version_text),
        false => degraded(
            "python",
            format!("{version_text}, without ensurepip"),
            "runs that require packages fail here: install python3-venv",
        ),
    }
}

fn disk(facts: &NodeFacts) -> Option<Finding> {
    let free_mib = facts.disk_free_mib?;
    let found = format!("{} GiB free", free_mib >> 10);
    let fix =
        "free space with docker system prune, or mount a larger disk at the agent's data folder";
    Some(match free_mib {
        _ if facts.is_disk_full => bad("disk", found, fix),
        0..LOW_DISK_MIB => degraded("disk", found, fix),
        _ => good("disk", found),
    })
}

fn clock(facts: &NodeFacts) -> Finding {
    match facts.is_clock_synchronised {
        Some(true) => good("clock", "synchronised"),
        Some(false) => degraded(
            "clock",
            "not synchronised",
            "log and metric timestamps may be wrong: run timedatectl set-ntp true, or check chronyc sources",
        ),
        None => degraded(
            "clock",
            "synchronisation status unknown",
            "log and metric timestamps may be wrong: install chrony or systemd-timesyncd",
        ),
    }
}

fn membership(facts: &NodeFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if facts.is_certificate_expired {
        findings.push(bad(
            "membership",
            "the certificate expired because the node was offline for over a day",
            "join again: platform agent install --join-file -",
        ));
    }
    if let Some(name) = &facts.mismatched_name {
        findings.push(bad(
            "membership",
            format!("the node joined as {name}, but its settings have a different name"),
            format!("platform agent install --replace --node {name}"),
        ));
    }
    findings
}

fn coordinators(facts: &NodeFacts) -> Vec<Finding> {
    if facts.coordinators.is_empty() {
        let fix = "platform agent install --url URL --join-file -";
        return vec![degraded("coordinators", "none known", fix)];
    }
    let is_any_reachable = facts.coordinators.iter().any(|(_, error)| error.is_none());
    let fix = "check that the coordinator is running and that no firewall blocks this node";
    let findings = facts
        .coordinators
        .iter()
        .map(|(address, error)| match error {
            None => good("coordinator", address),
            // Only warn about an unreachable coordinator as long as another is reachable.
            Some(error) if is_any_reachable => {
                degraded("coordinator", format!("{address}: {error}"), fix)
            }
            Some(error) => bad("coordinator", format!("{address}: {error}"), fix),
        });
    findings.collect()
}

fn service(facts: &NodeFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    match facts.service.as_deref() {
        None => {}
        Some("inactive") if !facts.is_installed => {}
        Some("inactive") => {
            findings.push(bad("service", "stopped", "systemctl start platform-agent"));
        }
        Some("active") => findings.push(good("service", "active")),
        Some(state) => findings.push(bad("service", state, "journalctl -u platform-agent -n 50")),
    }
    if facts.has_old_watchdog {
        findings.push(degraded(
            "watchdog",
            "still running the binary from before the upgrade",
            install::RESTART_WATCHDOG_HINT,
        ));
    }
    findings
}
