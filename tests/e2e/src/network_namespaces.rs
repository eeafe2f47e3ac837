//! Machines of their own on this one: a network namespace each, joined by a switch, so that what one
//! sends to another can be lost while the answers still come.
//!
//! The switch is in a namespace too, where no rule of this machine's own firewall (Docker's, say) reaches.

use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// Several machines; dropping it takes them away.
pub struct VirtualNetwork {
    /// Of all namespaces of this network.
    prefix: String,
    names: Vec<String>,
}

impl VirtualNetwork {
    /// Machines of these names.
    ///
    /// # Errors
    ///
    /// Why this machine cannot have any: it takes root, `ip` and `iptables`.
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
            // Both ends of a wire.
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

    /// The network namespace that a machine is.
    pub fn namespace(&self, name: &str) -> String {
        format!("{}-{name}", self.prefix)
    }

    /// Where a machine is reached by the others.
    pub fn address(&self, name: &str) -> Ipv4Addr {
        let position = self.names.iter().position(|known| known == name);
        let position = position.unwrap_or_else(|| panic!("unknown host {name}"));
        Ipv4Addr::new(10, 0, 0, position as u8 + 1)
    }

    /// A program as a machine would run it. The process is the program's own.
    pub fn command(&self, name: &str, program: impl AsRef<OsStr>) -> Command {
        command_in_namespace(&self.namespace(name), program)
    }

    fn firewall(&self, name: &str, rule: &[&str]) -> Result<(), String> {
        let mut command = self.command(name, "iptables");
        run_checked(command.arg("--wait").args(rule))
    }

    /// Loses all that one machine sends to another from now on.
    #[track_caller]
    pub fn partition(&self, from: &str, to: &str) {
        let source = self.address(from).to_string();
        let rule = ["-A", "INPUT", "--source", &source, "-j", "DROP"];
        self.firewall(to, &rule)
            .unwrap_or_else(|error| panic!("{error}"));
    }

    /// Lets everything through again.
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
            // One that was never made is none to take away.
            let _ = ip(&["netns", "delete", &self.namespace(name)]);
        }
    }
}

/// The option of `nsenter` for a network namespace.
pub(crate) fn nsenter_net_option(namespace: &str) -> String {
    format!("--net=/run/netns/{namespace}")
}

/// A program in a network namespace.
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
