//! A bash process that runs the code blocks of one docs page in order.

use super::block::{Action, Block, Exchange, check};
use super::output::first_missing_line;
use platform_e2e::binary;
use platform_e2e::platform::kill_processes_using;
use platform_e2e::ports::free_address;
use platform_e2e::wait::WAIT_TIMEOUT;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Default API and serving ports of `platform up`.
const DEFAULT_PORTS: [u16; 2] = [7477, 7480];
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The shell that runs one docs page's commands. Dropping it kills all processes that they started.
pub struct Shell {
    folder: TempDir,
    process: Child,
    codes: Receiver<i32>,
    /// Maps each documented port to a free port.
    ports: BTreeMap<u16, u16>,
    steps: usize,
    /// Whether to switch from the administrator's token to one with the `member` role once the platform is up.
    as_member: bool,
}

impl Shell {
    /// Starts a shell in an empty folder, or in a copy of `checkout`.
    pub fn start(checkout: Option<PathBuf>, as_member: bool) -> Shell {
        let folder = tempfile::Builder::new().prefix("platform-pages-").tempdir();
        let folder =
            folder.unwrap_or_else(|error| panic!("failed to create a temporary folder: {error}"));
        let at = |name: &str| folder.path().join(name);
        for name in ["bin", "home", "steps", "work"] {
            fs::create_dir(at(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        }
        if let Some(checkout) = checkout {
            copy_tracked(&checkout, &at("work"));
        }
        let ports: BTreeMap<u16, u16> = DEFAULT_PORTS
            .map(|port| (port, free_address().port()))
            .into();
        write_wrapper(&at("bin/platform"), &ports);
        let path = std::env::var("PATH").unwrap_or_default();
        let mut process = Command::new("bash")
            .current_dir(at("work"))
            .env("PATH", format!("{}:{path}", at("bin").display()))
            .env("HOME", at("home"))
            .env("PLATFORM_HOME", at("home/.engineersofai-platform"))
            // Make the SDK importable, as it would be after `pip install ./sdk/python`.
            .env("PYTHONPATH", super::root().join("sdk/python"))
            // Skip bytecode compilation, since most installed modules are never imported. pip reads "no" as "skip".
            .env("PIP_NO_COMPILE", "no")
            .env("NO_COLOR", "1")
            .env_remove("PLATFORM_URL")
            .env_remove("PLATFORM_TOKEN")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("failed to start bash: {error}"));
        let (sender, codes) = channel();
        let output = process.stdout.take().expect("stdio should be piped");
        std::thread::spawn(move || {
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            let codes = lines.filter_map(|line| line.parse().ok());
            for code in codes {
                let _ = sender.send(code);
            }
        });
        Shell {
            folder,
            process,
            codes,
            ports,
            steps: 0,
            as_member,
        }
    }

    /// Executes a code block of a docs page. The error describes how the result differs from what the page shows.
    pub fn run(&mut self, block: &Block) -> Result<(), String> {
        match &block.action {
            Action::Run(text) => {
                let (code, printed) = self.step(&format!("set -e\n{text}"), "");
                (code == 0)
                    .then_some(())
                    .ok_or(format!("{text}\nexited with {code}:\n{printed}"))
            }
            Action::Background(text) => {
                self.step(text, "&");
                let starts = |process: &str| text.contains(&format!("platform {process}"));
                match (starts("up"), starts("coordinator")) {
                    (true, _) if self.as_member => self
                        .run_exchange(&node_ready_probe())
                        .and_then(|()| self.run_exchange(&become_member())),
                    (true, _) => self.run_exchange(&node_ready_probe()),
                    (_, true) => self.run_exchange(&coordinator_ready_probe()),
                    _ => Ok(()),
                }
            }
            Action::Transcript(exchanges) => {
                exchanges.iter().try_for_each(|one| self.run_exchange(one))
            }
            Action::File(name, text) => {
                let (code, printed) = self.step(
                    &format!("cat >'{name}' <<'END OF FILE'\n{text}END OF FILE\n"),
                    "",
                );
                (code == 0).then_some(()).ok_or(printed)
            }
            Action::Check(text) => check(text),
            Action::Ignore => Ok(()),
        }
    }

    /// Runs a command and compares its output with the page. Retries read-only commands until they match.
    fn run_exchange(&mut self, exchange: &Exchange) -> Result<(), String> {
        let command = &exchange.command;
        let must_fail = exchange
            .expected
            .iter()
            .any(|line| line.starts_with("error:"));
        let started = Instant::now();
        loop {
            let (code, printed) = self.step(command, "");
            let reason = match first_missing_line(&exchange.expected, &printed) {
                Some(line) => format!("did not print\n{line}"),
                None if (code != 0) != must_fail => format!("exited with {code}"),
                None => return Ok(()),
            };
            if !exchange.is_read_only() || started.elapsed() > WAIT_TIMEOUT / 5 {
                return Err(format!("$ {command}\n{reason}\nactual output:\n{printed}"));
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Runs commands in the shell and returns their exit code and combined output.
    fn step(&mut self, commands: &str, background: &str) -> (i32, String) {
        self.steps += 1;
        let script = self.folder.path().join(format!("steps/{}.sh", self.steps));
        let log = script.with_extension("log");
        let commands = self.with_free_ports(commands);
        fs::write(&script, commands)
            .unwrap_or_else(|error| panic!("{}: {error}", script.display()));
        let line = format!(
            ". {} >{} 2>&1 </dev/null {background}\necho $?; set +e\n",
            script.display(),
            log.display()
        );
        let shell = self.process.stdin.as_mut().expect("stdio should be piped");
        // Ignore write errors: if the shell has exited, reading the exit code fails below.
        let _ = shell.write_all(line.as_bytes());
        let code = self.codes.recv_timeout(WAIT_TIMEOUT).unwrap_or(-1);
        (code, fs::read_to_string(&log).unwrap_or_default())
    }

    /// Replaces the port of each loopback address with a free one, consistently across the page.
    fn with_free_ports(&mut self, text: &str) -> String {
        let mut parts = text.split("127.0.0.1:");
        let mut result = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let end = part
                .find(|letter: char| !letter.is_ascii_digit())
                .unwrap_or(part.len());
            let port = part[..end].parse().unwrap_or(0);
            let port = match port {
                0 => 0,
                port => *self
                    .ports
                    .entry(port)
                    .or_insert_with(|| free_address().port()),
            };
            result.push_str(&format!("127.0.0.1:{port}{}", &part[end..]));
        }
        result
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        kill_processes_using(self.folder.path());
    }
}

fn node_ready_probe() -> Exchange {
    Exchange {
        command: "platform nodes list | grep --only-matching ' ready '".to_owned(),
        expected: vec!["ready".to_owned()],
    }
}

/// Returns a command that switches the shell to a token with the `member` role, and the output that confirms it.
fn become_member() -> Exchange {
    let create = "platform tokens create --user ada --role member --quiet";
    Exchange {
        command: format!(
            "export PLATFORM_TOKEN=$({create}); platform whoami | grep --only-matching member"
        ),
        expected: vec!["member".to_owned()],
    }
}

fn coordinator_ready_probe() -> Exchange {
    Exchange {
        command: "platform whoami".to_owned(),
        expected: Vec::new(),
    }
}

/// Writes a `platform` wrapper script that starts `up` on free ports unless `--listen` is given.
fn write_wrapper(path: &Path, ports: &BTreeMap<u16, u16>) {
    let [listen, serve] = DEFAULT_PORTS.map(|port| ports[&port]);
    let text = format!(
        "#!/bin/sh\ncase \" $* \" in\n\
         *' --listen '* | *' --help '*) ;;\n\
         ' up '*) shift; set -- up --listen 127.0.0.1:{listen} --serve 127.0.0.1:{serve} \"$@\" ;;\n\
         esac\nexec '{}' \"$@\"\n",
        binary().display()
    );
    let written = fs::write(path, text)
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o755)));
    written.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}

/// Copies a checkout without the files that git ignores.
fn copy_tracked(from: &Path, to: &Path) {
    let script = "git ls-files -z --cached --others --exclude-standard | tar --create --null --files-from - --ignore-failed-read | tar --extract --directory \"$1\"";
    let mut copy = Command::new("bash");
    let copied = copy
        .args(["-c", script, "copy"])
        .arg(to)
        .current_dir(from)
        .status();
    assert!(
        copied.is_ok_and(|status| status.success()),
        "failed to copy the checkout"
    );
}
