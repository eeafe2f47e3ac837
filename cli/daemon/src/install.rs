//! `platform agent install`: installs the agent as a systemd service. Idempotent: only changed files are written.

use super::args::Install;
use crate::services::{self, agent::join_token};
use crate::settings;
use agent::membership::Membership;
use cli_client::Global;
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit, on_path};
use serde::Serialize;
use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use toml::Table;

const PROGRAM: &str = "usr/local/bin/platform";
/// Paths owned by the Debian package. If that package is installed, `install` skips the binary and systemd units.
const PACKAGED_PROGRAM: &str = "usr/bin/platform";
const PACKAGED_UNIT: &str = "usr/lib/systemd/system/platform-agent.service";
const SETTINGS: &str = "etc/engineersofai-platform/agent.toml";
/// Absolute path of the agent's settings file.
pub const SETTINGS_FILE: &str = "/etc/engineersofai-platform/agent.toml";
const AGENT_UNIT: &str = "platform-agent.service";
const WATCHDOG_UNIT: &str = "platform-watchdog.service";
/// The systemd units that `install` enables and always overwrites.
const MANAGED_UNITS: [&str; 2] = [WATCHDOG_UNIT, AGENT_UNIT];
/// All systemd units to install. The coordinator and gateway units are not enabled.
const UNITS: [(&str, &str); 4] = [
    (
        WATCHDOG_UNIT,
        include_str!("../../../deploy/systemd/platform-watchdog.service"),
    ),
    (
        AGENT_UNIT,
        include_str!("../../../deploy/systemd/platform-agent.service"),
    ),
    (
        "platform-coordinator.service",
        include_str!("../../../deploy/systemd/platform-coordinator.service"),
    ),
    (
        "platform-gateway.service",
        include_str!("../../../deploy/systemd/platform-gateway.service"),
    ),
];
/// Stops Ubuntu's needrestart from restarting `platform-watchdog` after upgrades, which would kill all runs.
const NEEDRESTART_CONFIG: &str = "# Runs of the ML platform live in this service.\n$nrconf{override_rc}{qr(^platform-watchdog)} = 0;\n";
/// Hint shown if non-container runs execute as root. It links to the docs because the fix has several ordered steps.
pub const CONTAINERS_ONLY_HINT: &str =
    "to run only containers: docs/security.md, \"Nodes that run only containers\"";
/// Hint shown if the launcher (`platform-watchdog`) is outdated. It says to drain first, because a restart kills runs.
pub const RESTART_WATCHDOG_HINT: &str =
    "drain this node, then: systemctl restart platform-watchdog";
/// The installed agent's data folder. Not configurable, because systemd does not let the agent write anywhere else.
const DATA_FOLDER: &str = "var/lib/engineersofai-platform/data/agent";

/// Returns the data folder of the installed agent service, or `None` if there is none or `PLATFORM_HOME` is set.
///
/// # Errors
///
/// Fails unless run as root. Other users cannot read the folder, so a healthy node would appear broken.
pub fn service_data_folder() -> Result<Option<PathBuf>, Failure> {
    if std::env::var_os("PLATFORM_HOME").is_some() || !Path::new(SETTINGS_FILE).exists() {
        return Ok(None);
    }
    if !rustix::process::geteuid().is_root() {
        let failure = Failure::forbidden("only root can inspect the installed agent service");
        return Err(failure.hint("run it with sudo: sudo platform agent doctor"));
    }
    Ok(Some(Path::new("/").join(DATA_FOLDER)))
}

/// A performed or planned installation step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct InstallStep {
    what: String,
    /// One of `written`, `unchanged`, `kept`, `joined` or `started`.
    outcome: &'static str,
}

struct InstallFile {
    path: PathBuf,
    content: Vec<u8>,
    mode: u32,
    /// Whether to leave an existing file in place, because an operator may have edited it.
    preserve_existing: bool,
}

/// Installs the agent service and starts it. With a custom `--root`, the service is not started.
pub async fn run(global: &Global, printer: &Printer, install: Install) -> Outcome {
    let token = join_token(printer, install.join.clone(), install.join_file.as_deref())?;
    let url = global.url.as_deref();
    let is_live_system = install.root == Path::new("/");
    if is_live_system && !install.dry_run {
        require_root_and_systemd()?;
    }
    // Validate the settings and join the cluster before installing any files.
    let (settings, configured) = agent_settings(&install, url)?;
    let joined = join(&install, url, token, &configured).await?;
    let mut steps = Vec::new();
    for file in files(&install, settings)? {
        steps.push(install_file(&file, &install)?);
    }
    steps.extend(joined);
    let has_changes = steps
        .iter()
        .any(|step| ["written", "joined"].contains(&step.outcome));
    if is_live_system && (has_changes || !is_service_current()) {
        steps.push(start(install.dry_run)?);
    }
    let has_old_watchdog = is_live_system && has_old_watchdog();
    let text = |_| {
        let line = |step: &InstallStep| format!("{:9}  {}\n", step.outcome, step.what);
        let mut text: String = steps.iter().map(line).collect();
        if install.dry_run {
            text.push_str("dry run: nothing was changed\n");
        } else if is_live_system {
            text.push_str(
                "view logs: journalctl -u platform-agent · check the node: platform agent doctor\n",
            );
        }
        let is_kept_unit =
            |step: &&InstallStep| step.outcome == "kept" && step.what.ends_with(".service");
        for unit in steps.iter().filter(is_kept_unit) {
            text.push_str(&format!(
                "{} differs from this version's systemd unit; to compare them, rename the file and reinstall\n",
                unit.what
            ));
        }
        if has_old_watchdog {
            text.push_str(&format!(
                "the watchdog service still runs the binary from before the upgrade; {RESTART_WATCHDOG_HINT}\n"
            ));
        }
        if !settings::is_enabled(&configured, "containers_only") {
            text.push_str(&format!(
                "runs without an image run as root on this node; {CONTAINERS_ONLY_HINT}\n"
            ));
        }
        text
    };
    printer.finish(
        &serde_json::json!({"steps": steps, "dry_run": install.dry_run}),
        text,
    )
}

fn require_root_and_systemd() -> Result<(), Failure> {
    if !rustix::process::geteuid().is_root() {
        return Err(
            Failure::forbidden("installing a system service requires root")
                .hint("sudo platform agent install …; or preview with --dry-run"),
        );
    }
    if !Path::new("/run/systemd/system").exists() {
        return Err(Failure::error("this machine does not run systemd")
            .hint("start `platform agent` with this machine's service manager, or build an image with --root DIR"));
    }
    Ok(())
}

fn files(install: &Install, settings: InstallFile) -> Result<Vec<InstallFile>, Failure> {
    let program_and_units = match is_packaged(&install.root) {
        true => Vec::new(),
        false => program_and_units(&install.root)?,
    };
    let examples = ["coordinator", "gateway"].map(|service| InstallFile {
        path: install
            .root
            .join(format!("etc/engineersofai-platform/{service}.toml.example")),
        // Omit the `data` setting, because systemd lets these services write only to the default data folder.
        content: settings::template(service, &Table::new(), &["data"]).into_bytes(),
        mode: 0o644,
        preserve_existing: false,
    });
    let needrestart_folder = install.root.join("etc/needrestart/conf.d");
    let exempt = needrestart_folder.is_dir().then(|| InstallFile {
        path: needrestart_folder.join("engineersofai-platform.conf"),
        content: NEEDRESTART_CONFIG.into(),
        mode: 0o644,
        preserve_existing: false,
    });
    let all = program_and_units.into_iter().chain([settings]);
    Ok(all.chain(examples).chain(exempt).collect())
}

fn is_packaged(root: &Path) -> bool {
    root.join(PACKAGED_UNIT).exists()
}

fn program_and_units(root: &Path) -> Result<Vec<InstallFile>, Failure> {
    let executable = std::env::current_exe().map_err(|error| {
        Failure::error(format!("failed to locate the current executable: {error}"))
    })?;
    let program = InstallFile {
        path: root.join(PROGRAM),
        content: fs::read(&executable).map_err(on_path("read", &executable))?,
        mode: 0o755,
        preserve_existing: false,
    };
    let units = UNITS.map(|(name, content)| InstallFile {
        path: root.join("etc/systemd/system").join(name),
        content: content.into(),
        mode: 0o644,
        preserve_existing: !MANAGED_UNITS.contains(&name),
    });
    Ok([program].into_iter().chain(units).collect())
}

/// Returns the settings file to write and the effective settings. An existing file is left as is unless `--replace`
/// merges flags into it. The result is always validated: an agent that fails to start would lose the node's runs.
fn agent_settings(install: &Install, url: Option<&str>) -> Result<(InstallFile, Table), Failure> {
    let path = install.root.join(SETTINGS);
    let existing = read_if_exists(&path)?.map(|text| String::from_utf8_lossy(&text).into_owned());
    let (kept, replaced) = match install.replace {
        false => (existing, None),
        true => (None, existing),
    };
    let mut merged = match &replaced {
        None => Table::new(),
        Some(text) => settings::parse("agent", &path, text)?,
    };
    merged.extend(install.node.settings());
    if let Some(url) = url {
        merged.insert("url".to_owned(), url.into());
    }
    let content = settings::template("agent", &merged, &["data"]);
    let effective = kept.as_ref().unwrap_or(&content);
    settings::check_text("agent", &path, effective)?;
    let configured = settings::parse("agent", &path, effective)?;
    let file = InstallFile {
        path,
        content: content.into_bytes(),
        mode: 0o600,
        preserve_existing: !install.replace,
    };
    Ok((file, configured))
}

fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>, Failure> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(on_path("read", path)(error)),
    }
}

fn install_file(file: &InstallFile, install: &Install) -> Result<InstallStep, Failure> {
    let step = |outcome| InstallStep {
        what: file.path.display().to_string(),
        outcome,
    };
    let existing = read_if_exists(&file.path)?;
    if existing.as_ref() == Some(&file.content) {
        return Ok(step("unchanged"));
    }
    if existing.is_some() && file.preserve_existing {
        return Ok(step("kept"));
    }
    if !install.dry_run {
        replace(file).map_err(on_path("write", &file.path))?;
    }
    Ok(step("written"))
}

/// Replaces a file atomically by renaming a new file over it, which also works for a running executable.
fn replace(file: &InstallFile) -> std::io::Result<()> {
    if let Some(folder) = file.path.parent() {
        fs::create_dir_all(folder)?;
    }
    let new = file.path.with_extension("new");
    let _ = fs::remove_file(&new);
    let mut written = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(file.mode)
        .open(&new)?;
    written.write_all(&file.content)?;
    // Set the mode explicitly, so that the caller's umask does not affect it.
    written.set_permissions(fs::Permissions::from_mode(file.mode))?;
    written.sync_all()?;
    fs::rename(new, &file.path)
}

/// Joins the cluster if a token is given, unless the node has already joined under its configured name. Without `url`,
/// uses the URL that was saved when the node last joined.
async fn join(
    install: &Install,
    url: Option<&str>,
    token: Option<String>,
    configured: &Table,
) -> Result<Option<InstallStep>, Failure> {
    let data = install.root.join(DATA_FOLDER);
    // Treat a corrupt membership file as missing.
    let load_membership = || agent::membership::load(&data).ok().flatten();
    let check = || match mismatched_name(load_membership(), configured) {
        None => Ok(()),
        Some(name) => {
            let message =
                format!("the node joined as {name}, but its settings have a different name");
            let replace_flag = match install.root.join(SETTINGS).exists() {
                true => " --replace",
                false => "",
            };
            let hint =
                format!("rerun the command with --node {name}{replace_flag}, without --join");
            Err(Failure::usage(message).hint(hint))
        }
    };
    let Some(token) = token else {
        check()?;
        if install.root == Path::new("/") {
            check_credentials(load_membership().is_some(), configured)?;
        }
        return Ok(None);
    };
    let member = load_membership();
    let url = url.map(str::to_owned);
    let url = url.or_else(|| member.as_ref().map(|member| member.urls()));
    let url = url.or_else(|| Some(configured.get("url")?.as_str()?.to_owned()));
    let url = url.ok_or_else(services::agent::missing_connection_error)?;
    let step = |outcome, url: String| InstallStep {
        what: format!("the cluster at {url}"),
        outcome,
    };
    let valid_member = member.filter(|member| !member.is_expired());
    let kept = valid_member.map(|member| step("kept", member.urls()));
    if kept.is_some() && !install.replace && check().is_ok() {
        return Ok(kept);
    }
    if install.dry_run {
        return Ok(Some(step("joined", url)));
    }
    let done = match (services::agent::join(&url, &token, &data).await, kept) {
        (Ok(()), _) => step("joined", url),
        // The token was rejected, perhaps because an earlier install used it. Keep the existing membership.
        (Err(failure), Some(kept)) if failure.exit == exit::REFUSED => kept,
        (Err(failure), _) => return Err(failure),
    };
    check()?;
    Ok(Some(done))
}

/// Checks that the agent has either a cluster membership or a token for a local coordinator.
fn check_credentials(is_member: bool, configured: &Table) -> Result<(), Failure> {
    if is_member || configured.contains_key("token") {
        return Ok(());
    }
    Err(Failure::usage("this node has not joined a cluster")
        .hint("platform agent install --url URL --join-file -"))
}

/// Returns the name that the node joined with, if its configured name differs. Coordinators reject such a node.
pub fn mismatched_name(member: Option<Arc<Membership>>, configured: &Table) -> Option<String> {
    let configured = configured.get("node")?.as_str()?;
    member?.node().filter(|name| name != configured)
}

/// Returns whether the service is enabled and runs the installed binary. False after an interrupted install or a manual
/// replacement of the binary.
fn is_service_current() -> bool {
    let output = systemctl_show("--property=ActiveState,UnitFileState", AGENT_UNIT);
    let has_line = |line: &str| output.lines().any(|output| output == line);
    has_line("ActiveState=active")
        && has_line("UnitFileState=enabled")
        && runs_installed_binary(AGENT_UNIT) == Some(true)
        && !needs_daemon_reload()
}

/// Returns whether `platform-watchdog`, the service that supervises runs, still uses an earlier version's binary.
pub fn has_old_watchdog() -> bool {
    runs_installed_binary(WATCHDOG_UNIT) == Some(false)
}

/// Returns whether a service runs the installed binary, or `None` if it is not running.
fn runs_installed_binary(service: &str) -> Option<bool> {
    let output = systemctl_show("--property=MainPID", service);
    let process = output.trim().strip_prefix("MainPID=")?;
    // If the binary was replaced, this link ends in "(deleted)" and no longer equals the installed path.
    let program = fs::read_link(format!("/proc/{process}/exe")).ok()?;
    let root = Path::new("/");
    let installed = match is_packaged(root) {
        true => PACKAGED_PROGRAM,
        false => PROGRAM,
    };
    Some(program == root.join(installed).canonicalize().ok()?)
}

fn systemctl_show(properties: &str, service: &str) -> String {
    let mut systemctl = Command::new("systemctl");
    let output = systemctl.args(["show", properties, service]).output();
    output
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default()
}

/// Returns whether systemd has yet to load unit files written by this install or by an earlier, interrupted install.
fn needs_daemon_reload() -> bool {
    let mut systemctl = Command::new("systemctl");
    systemctl.args(["show", "--property=NeedDaemonReload"]);
    let output = systemctl.args(UNITS.map(|(name, _)| name)).output();
    output.is_ok_and(|output| {
        String::from_utf8_lossy(&output.stdout).contains("NeedDaemonReload=yes")
    })
}

fn start(is_dry_run: bool) -> Result<InstallStep, Failure> {
    let calls: [&[&str]; 4] = [
        &["daemon-reload"],
        &["enable", "--now", WATCHDOG_UNIT],
        &["enable", AGENT_UNIT],
        // Runs survive an agent restart. `systemctl restart` returns once the new agent has taken them over.
        &["restart", AGENT_UNIT],
    ];
    let is_enabled = |unit: &&str| {
        let mut systemctl = Command::new("systemctl");
        let systemctl = systemctl.args(["is-enabled", "--quiet", unit]).status();
        systemctl.is_ok_and(|status| status.success())
    };
    // Avoid a needless `daemon-reload`: it makes running containers lose devices that a runtime hook added.
    let units_are_current =
        !is_dry_run && !needs_daemon_reload() && MANAGED_UNITS.iter().all(is_enabled);
    let calls = calls.iter().skip(if units_are_current { 3 } else { 0 });
    for call in calls.filter(|_| !is_dry_run) {
        let status = Command::new("systemctl").args(*call).status();
        let status =
            status.map_err(|error| Failure::error(format!("failed to run systemctl: {error}")))?;
        if !status.success() {
            let failure =
                Failure::error(format!("systemctl {} failed with {status}", call.join(" ")));
            return Err(failure.hint("journalctl -u platform-agent -n 50"));
        }
    }
    Ok(InstallStep {
        what: AGENT_UNIT.to_owned(),
        outcome: "started",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn install_requires_token_unless_node_has_joined_a_cluster() {
        let configured: Table = "url = 'https://one:7477'".parse().unwrap();
        insta::assert_snapshot!(check_credentials(false, &configured).unwrap_err(), @r"
        this node has not joined a cluster
          hint: platform agent install --url URL --join-file -
        ");
        assert_eq!(check_credentials(true, &configured), Ok(()));
        let with_token: Table = "url = 'http://127.0.0.1:7477'\ntoken = 't'"
            .parse()
            .unwrap();
        assert_eq!(check_credentials(false, &with_token), Ok(()));
    }
}
