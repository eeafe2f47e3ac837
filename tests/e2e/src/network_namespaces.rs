//! Simulated hosts for one-way partitions: one network namespace per host, connected by a bridge.
//!
//! The bridge has its own namespace, so the real host's firewall rules (such as Docker's) do not affect it.

use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// A network of simulated hosts. Dropping it deletes their namespaces.
pub struct VirtualNetwork {
    prefix: String,
    names: Vec<String>,
}

impl VirtualNetwork {
    /// Creates one host per name.
    ///
    /// # Errors
    ///
    /// Fails if a setup command fails. Setup requires root, `ip` and `iptables`.
    pub fn start(names: &[&str]) -> Result<VirtualNetwork, String> {
        static NETWORKS: AtomicU32 = AtomicU32::new(0);
        let number = NETWORKS.fetch_add(1, Ordering::Relaxed);
        let network = VirtualNetwork {
            prefix: format!("platform-{}-{number}", std::process::id()),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
        };
        let switch = network.namespace("switch");
        ip(&["netns", "add", &switch])?;
        ip(&["-n", &switch, "link", "add", "switch", "type", "bridge"])?;
        ip(&["-n", &switch, "link", "set", "switch", "up"])?;
        for name in names {
            let machine = network.namespace(name);
            ip(&["netns", "add", &machine])?;
            let veth_pair = ["link", "add", name, "type", "veth", "peer", "name", "eth0"];
            let veth_pair = [&["-n", &switch], &veth_pair[..], &["netns", &machine]].concat();
            ip(&veth_pair)?;
            let up = ["link", "set", name, "master", "switch", "up"];
            ip(&[&["-n", &switch], &up[..]].concat())?;
            let address = format!("{}/24", network.address(name));
            ip(&["-n", &machine, "address", "add", &address, "dev", "eth0"])?;
            ip(&["-n", &machine, "link", "set", "eth0", "up"])?;
            ip(&["-n", &machine, "link", "set", "lo", "up"])?;
        }
        network.firewall(names[0], &["-L", "INPUT"])?;
        Ok(network)
    }

    pub fn namespace(&self, name: &str) -> String {
        format!("{}-{name}", self.prefix)
    }

    pub fn address(&self, name: &str) -> Ipv4Addr {
        let position = self.names.iter().position(|known| known == name);
        let position = position.unwrap_or_else(|| panic!("unknown host {name}"));
        Ipv4Addr::new(10, 0, 0, position as u8 + 1)
    }

    /// Builds a command that runs on a host. The child's PID is that of `program`, not of a wrapper.
    pub fn command(&self, name: &str, program: impl AsRef<OsStr>) -> Command {
        command_in_namespace(&self.namespace(name), program)
    }

    fn firewall(&self, name: &str, rule: &[&str]) -> Result<(), String> {
        let mut command = self.command(name, "iptables");
        run_checked(command.arg("--wait").args(rule))
    }

    /// Drops all packets from one host to another.
    #[track_caller]
    pub fn partition(&self, from: &str, to: &str) {
        let source = self.address(from).to_string();
        let rule = ["-A", "INPUT", "--source", &source, "-j", "DROP"];
        self.firewall(to, &rule)
            .unwrap_or_else(|error| panic!("{error}"));
    }

    #[track_caller]
    pub fn heal(&self) {
        for name in &self.names {
            self.firewall(name, &["-F", "INPUT"])
                .unwrap_or_else(|error| panic!("{error}"));
        }
    }
}

impl Drop for VirtualNetwork {
    fn drop(&mut self) {
        for name in self.names.iter().map(String::as_str).chain(["switch"]) {
            // Ignore errors, because the namespace may not exist if setup failed.
            let _ = ip(&["netns", "delete", &self.namespace(name)]);
        }
    }
}

pub(crate) fn nsenter_net_option(namespace: &str) -> String {
    format!("--net=/run/netns/{namespace}")
}

pub(crate) fn command_in_namespace(namespace: &str, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("ip");
    command
        .args(["netns", "exec", namespace])
        .arg(program.as_ref());
    command
}

fn ip(arguments: &[&str]) -> Result<(), String> {
    run_checked(Command::new("ip").args(arguments))
}

fn run_checked(command: &mut Command) -> Result<(), String> {
    let output = command
        .output()
        .map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("{command:?}: {}", stderr.trim()))
}
