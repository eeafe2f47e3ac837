//! `platform agent install`: makes the agent a systemd service of this machine. It writes only files that differ, so a
//! second call changes nothing.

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
/// Where the Debian package puts program and units. It upgrades them itself, so `install` writes neither.
const PACKAGED_PROGRAM: &str = "usr/bin/platform";
const PACKAGED_UNIT: &str = "usr/lib/systemd/system/platform-agent.service";
const SETTINGS: &str = "etc/engineersofai-platform/agent.toml";
/// Path of the settings on this machine, without another root.
pub const SETTINGS_FILE: &str = "/etc/engineersofai-platform/agent.toml";
const AGENT: &str = "platform-agent.service";
const WATCHDOG: &str = "platform-watchdog.service";
/// Units that are enabled, and always replaced by this version's.
const OWN: [&str; 2] = [WATCHDOG, AGENT];
/// The units of coordinator and gateway are installed but not enabled.
const UNITS: [(&str, &str); 4] = [
    (
        WATCHDOG,
        include_str!("../../../deploy/systemd/platform-watchdog.service"),
    ),
    (
        AGENT,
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
/// Configuration of needrestart, which Ubuntu runs after every upgrade: restarting this service would end its runs.
const EXEMPT: &str = "# Runs of the ML platform live in this service.\n$nrconf{override_rc}{qr(^platform-watchdog)} = 0;\n";
/// Hint for nodes where runs without an image are processes of root. The page has the steps, whose order matters.
pub const CONTAINERS_ONLY: &str =
    "to run only containers: docs/security.md, \"Nodes that run only containers\"";
/// Hint for nodes whose runs are still held by the launcher of an earlier version: restarting it ends them, so the node
/// has to be drained first.
pub const RENEW_WATCHDOG: &str = "drain this node, then: systemctl restart platform-watchdog";
/// Data folder of the agent's service: the default folder under the `PLATFORM_HOME` of its unit. systemd lets the unit
/// write nowhere else, so the settings file has no key for it.
const DATA: &str = "var/lib/engineersofai-platform/data/agent";

/// The folder of this machine's agent, where it is installed as a service and nobody has named another home.
///
/// # Errors
///
/// Only root can read it; to other users a healthy node would look broken.
pub fn data_of_service() -> Result<Option<PathBuf>, Failure> {
    if std::env::var_os("PLATFORM_HOME").is_some() || !Path::new(SETTINGS_FILE).exists() {
        return Ok(None);
    }
    if !rustix::process::geteuid().is_root() {
        let failure = Failure::forbidden("only root can look into this machine's agent");
        return Err(failure.hint("run it with sudo: sudo platform agent doctor"));
    }
    Ok(Some(Path::new("/").join(DATA)))
}

/// What is done, or would be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Step {
    what: String,
    /// `written`, `unchanged`, `kept`, `joined`, `started`.
    outcome: &'static str,
}

struct File {
    path: PathBuf,
    content: Vec<u8>,
    mode: u32,
    /// Where there is one, it stays: a person may have changed it.
    is_theirs: bool,
}

/// Installs it, and starts it where the machine runs.
pub async fn run(global: &Global, printer: &Printer, install: Install) -> Outcome {
    let token = join_token(printer, install.join.clone(), install.join_file.as_deref())?;
    let url = global.url.as_deref();
    let is_machine = install.root == Path::new("/");
    if is_machine && !install.dry_run {
        check_machine()?;
    }
    // Everything that can be refused comes before the first change to the machine.
    let (settings, said) = agents_settings(&install, url)?;
    let joined = join(&install, url, token, &said).await?;
    let mut steps = Vec::new();
    for file in files(&install, settings)? {
        steps.push(lay_down(&file, &install)?);
    }
    steps.extend(joined);
    let is_news = steps
        .iter()
        .any(|step| ["written", "joined"].contains(&step.outcome));
    if is_machine && (is_news || !is_served()) {
        steps.push(start(install.dry_run)?);
    }
    let has_old_watchdog = is_machine && has_old_watchdog();
    let text = |_| {
        let line = |step: &Step| format!("{:9}  {}\n", step.outcome, step.what);
        let mut text: String = steps.iter().map(line).collect();
        if install.dry_run {
            text.push_str("nothing was done: this was a dry run\n");
        } else if is_machine {
            text.push_str(
                "its log: journalctl -u platform-agent · what it lacks: platform agent doctor\n",
            );
        }
        let is_kept_unit = |step: &&Step| step.outcome == "kept" && step.what.ends_with(".service");
        for unit in steps.iter().filter(is_kept_unit) {
            text.push_str(&format!(
                "{} is not as this version has it; to compare, move it away and install again\n",
                unit.what
            ));
        }
        if has_old_watchdog {
            text.push_str(&format!(
                "runs are still held by the program of before; {RENEW_WATCHDOG}\n"
            ));
        }
        if !settings::is_on(&said, "containers_only") {
            text.push_str(&format!(
                "runs without an image are processes of root here; {CONTAINERS_ONLY}\n"
            ));
        }
        text
    };
    printer.finish(
        &serde_json::json!({"steps": steps, "dry_run": install.dry_run}),
        text,
    )
}

/// Before anything is written.
fn check_machine() -> Result<(), Failure> {
    if !rustix::process::geteuid().is_root() {
        return Err(
            Failure::forbidden("a service of the machine is installed by root")
                .hint("sudo platform agent install …; or --dry-run"),
        );
    }
    if !Path::new("/run/systemd/system").exists() {
        return Err(Failure::error("this machine does not run systemd")
            .hint("start `platform agent` by whatever starts services here; or write an image with --root DIR"));
    }
    Ok(())
}

fn files(install: &Install, settings: File) -> Result<Vec<File>, Failure> {
    let program_and_units = match is_packaged(&install.root) {
        true => Vec::new(),
        false => program_and_units(&install.root)?,
    };
    let examples = ["coordinator", "gateway"].map(|service| File {
        path: install
            .root
            .join(format!("etc/engineersofai-platform/{service}.toml.example")),
        // systemd lets these units write only to the default data folder.
        content: settings::template(service, &Table::new(), &["data"]).into_bytes(),
        mode: 0o644,
        is_theirs: false,
    });
    // needrestart restarts services whose libraries were upgraded, which would end this one's runs.
    let restarts = install.root.join("etc/needrestart/conf.d");
    let exempt = restarts.is_dir().then(|| File {
        path: restarts.join("engineersofai-platform.conf"),
        content: EXEMPT.into(),
        mode: 0o644,
        is_theirs: false,
    });
    let all = program_and_units.into_iter().chain([settings]);
    Ok(all.chain(examples).chain(exempt).collect())
}

fn is_packaged(root: &Path) -> bool {
    root.join(PACKAGED_UNIT).exists()
}

fn program_and_units(root: &Path) -> Result<Vec<File>, Failure> {
    let own = std::env::current_exe()
        .map_err(|error| Failure::error(format!("cannot find this program's own file: {error}")))?;
    let program = File {
        path: root.join(PROGRAM),
        content: fs::read(&own).map_err(on_path("read", &own))?,
        mode: 0o755,
        is_theirs: false,
    };
    let units = UNITS.map(|(name, content)| File {
        path: root.join("etc/systemd/system").join(name),
        content: content.into(),
        mode: 0o644,
        is_theirs: !OWN.contains(&name),
    });
    Ok([program].into_iter().chain(units).collect())
}

/// The settings file to write, and the settings that count from now on. --replace merges the given settings into the
/// existing file; otherwise an existing file stays. Either way the result is checked: an agent that cannot start with its
/// settings would end the node's runs.
fn agents_settings(install: &Install, url: Option<&str>) -> Result<(File, Table), Failure> {
    let path = install.root.join(SETTINGS);
    let there = read(&path)?.map(|text| String::from_utf8_lossy(&text).into_owned());
    let (kept, replaced) = match install.replace {
        false => (there, None),
        true => (None, there),
    };
    let mut set = match &replaced {
        None => Table::new(),
        Some(text) => settings::said("agent", &path, text)?,
    };
    set.extend(install.node.settings());
    if let Some(url) = url {
        set.insert("url".to_owned(), url.into());
    }
    let content = settings::template("agent", &set, &["data"]);
    let counts = kept.as_ref().unwrap_or(&content);
    settings::check_text("agent", &path, counts)?;
    let said = settings::said("agent", &path, counts)?;
    let file = File {
        path,
        content: content.into_bytes(),
        mode: 0o600,
        is_theirs: !install.replace,
    };
    Ok((file, said))
}

/// What a file holds, if it is there.
fn read(path: &Path) -> Result<Option<Vec<u8>>, Failure> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(on_path("read", path)(error)),
    }
}

fn lay_down(file: &File, install: &Install) -> Result<Step, Failure> {
    let step = |outcome| Step {
        what: file.path.display().to_string(),
        outcome,
    };
    let before = read(&file.path)?;
    if before.as_ref() == Some(&file.content) {
        return Ok(step("unchanged"));
    }
    if before.is_some() && file.is_theirs {
        return Ok(step("kept"));
    }
    if !install.dry_run {
        replace(file).map_err(on_path("write", &file.path))?;
    }
    Ok(step("written"))
}

/// Replaces a file by renaming: a running program cannot be overwritten, and readers see the old file or the new one.
fn replace(file: &File) -> std::io::Result<()> {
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
    // The umask of the caller must not change the mode.
    written.set_permissions(fs::Permissions::from_mode(file.mode))?;
    written.sync_all()?;
    fs::rename(new, &file.path)
}

/// Joins the cluster if a token is given, unless the node is already a member under the name in its settings. The URL may
/// come from an earlier membership.
async fn join(
    install: &Install,
    url: Option<&str>,
    token: Option<String>,
    said: &Table,
) -> Result<Option<Step>, Failure> {
    let data = install.root.join(DATA);
    // A damaged membership is none.
    let known = || agent::membership::load(&data).ok().flatten();
    let check = || match joined_otherwise(known(), said) {
        None => Ok(()),
        Some(name) => {
            let message = format!("the node has joined as {name}, and its settings say otherwise");
            let over = match install.root.join(SETTINGS).exists() {
                true => " --replace",
                false => "",
            };
            let hint = format!("the same command again with --node {name}{over}, without --join");
            Err(Failure::usage(message).hint(hint))
        }
    };
    let Some(token) = token else {
        check()?;
        if install.root == Path::new("/") {
            check_belongs(known().is_some(), said)?;
        }
        return Ok(None);
    };
    let member = known();
    let url = url.map(str::to_owned);
    let url = url.or_else(|| member.as_ref().map(|member| member.urls()));
    let url = url.or_else(|| Some(said.get("url")?.as_str()?.to_owned()));
    let url = url.ok_or_else(services::agent::lacks_its_way)?;
    let step = |outcome, url: String| Step {
        what: format!("the cluster at {url}"),
        outcome,
    };
    let holds = member.filter(|member| !member.is_over());
    let kept = holds.map(|member| step("kept", member.urls()));
    if kept.is_some() && !install.replace && check().is_ok() {
        return Ok(kept);
    }
    if install.dry_run {
        return Ok(Some(step("joined", url)));
    }
    let done = match (services::agent::join(&url, &token, &data).await, kept) {
        (Ok(()), _) => step("joined", url),
        // The token was used before, perhaps by an earlier call of this command: the membership still holds.
        (Err(failure), Some(kept)) if failure.exit == exit::REFUSED => kept,
        (Err(failure), _) => return Err(failure),
    };
    check()?;
    Ok(Some(done))
}

/// An agent without a cluster starts with a token for the coordinator of its own machine, or not at all.
fn check_belongs(is_member: bool, said: &Table) -> Result<(), Failure> {
    if is_member || said.contains_key("token") {
        return Ok(());
    }
    Err(Failure::usage("this node belongs to no cluster yet")
        .hint("platform agent install --url URL --join-file -"))
}

/// The name under which the node has joined, if its settings name another: coordinators refuse such an agent.
pub fn joined_otherwise(member: Option<Arc<Membership>>, said: &Table) -> Option<String> {
    let said = said.get("node")?.as_str()?;
    member?.node().filter(|name| name != said)
}

/// Whether the service runs the installed program and starts at boot. False after an interrupted call, and after the
/// program was replaced by hand.
fn is_served() -> bool {
    let told = show("--property=ActiveState,UnitFileState", AGENT);
    let says = |line: &str| told.lines().any(|told| told == line);
    says("ActiveState=active")
        && says("UnitFileState=enabled")
        && runs_installed(AGENT) == Some(true)
        && !has_new_units()
}

/// Whether runs are still held by the launcher of an earlier version.
pub fn has_old_watchdog() -> bool {
    runs_installed(WATCHDOG) == Some(false)
}

/// Whether a service runs the program that is there now; absent where it does not run.
fn runs_installed(service: &str) -> Option<bool> {
    let told = show("--property=MainPID", service);
    let process = told.trim().strip_prefix("MainPID=")?;
    // One that was replaced since is "(deleted)".
    let program = fs::read_link(format!("/proc/{process}/exe")).ok()?;
    let root = Path::new("/");
    let installed = match is_packaged(root) {
        true => PACKAGED_PROGRAM,
        false => PROGRAM,
    };
    Some(program == root.join(installed).canonicalize().ok()?)
}

/// What systemd tells of a service.
fn show(properties: &str, service: &str) -> String {
    let mut asked = Command::new("systemctl");
    let told = asked.args(["show", properties, service]).output();
    told.map(|told| String::from_utf8_lossy(&told.stdout).into_owned())
        .unwrap_or_default()
}

/// Whether systemd has yet to reload units, written by this call or by an interrupted one.
fn has_new_units() -> bool {
    let mut asked = Command::new("systemctl");
    asked.args(["show", "--property=NeedDaemonReload"]);
    let told = asked.args(UNITS.map(|(name, _)| name)).output();
    told.is_ok_and(|told| String::from_utf8_lossy(&told.stdout).contains("NeedDaemonReload=yes"))
}

fn start(is_dry_run: bool) -> Result<Step, Failure> {
    let calls: [&[&str]; 4] = [
        &["daemon-reload"],
        &["enable", "--now", WATCHDOG],
        &["enable", AGENT],
        // The runs go on; the command returns once the new agent has adopted them.
        &["restart", AGENT],
    ];
    let is_enabled = |unit: &&str| {
        let mut asked = Command::new("systemctl");
        let asked = asked.args(["is-enabled", "--quiet", unit]).status();
        asked.is_ok_and(|ended| ended.success())
    };
    // daemon-reload makes containers lose devices that only a hook gave them, so it is left out where nothing changed.
    let is_known = !is_dry_run && !has_new_units() && OWN.iter().all(is_enabled);
    let calls = calls.iter().skip(if is_known { 3 } else { 0 });
    for call in calls.filter(|_| !is_dry_run) {
        let ended = Command::new("systemctl").args(*call).status();
        let ended =
            ended.map_err(|error| Failure::error(format!("cannot call systemctl: {error}")))?;
        if !ended.success() {
            let failure =
                Failure::error(format!("systemctl {} ended with {ended}", call.join(" ")));
            return Err(failure.hint("journalctl -u platform-agent -n 50"));
        }
    }
    Ok(Step {
        what: AGENT.to_owned(),
        outcome: "started",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_could_not_start_is_not_installed() {
        let said: Table = "url = 'https://one:7477'".parse().unwrap();
        insta::assert_snapshot!(check_belongs(false, &said).unwrap_err(), @r"
        this node belongs to no cluster yet
          hint: platform agent install --url URL --join-file -
        ");
        assert_eq!(check_belongs(true, &said), Ok(()));
        let own: Table = "url = 'http://127.0.0.1:7477'\ntoken = 't'"
            .parse()
            .unwrap();
        assert_eq!(check_belongs(false, &own), Ok(()));
    }
}
