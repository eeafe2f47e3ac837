//! Firewall rules that block containers from sending VXLAN packets, which could enter other gangs' networks, and from
//! reaching cloud metadata services, which expose the node's credentials.
//!
//! A firewall reload removes the rules, so they are checked periodically.

use super::links;
use crate::daemon::capabilities::Capabilities;
use agent_host::crash_points::around;
use agent_host::subprocess;
use agent_runtime::attempt::LaunchFailure;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// The UDP port of VXLAN (RFC 7348, section 5).
pub(crate) const VXLAN_PORT: u16 = 4789;
pub(crate) const BRIDGE_PREFIX: &str = "plg-";
/// How often the firewall rules are checked, and so the longest that they stay missing after a firewall reload.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const IPTABLES: &str = "iptables";
const IP6TABLES: &str = "ip6tables";
/// The link-local range (RFC 3927), plus the metadata addresses of Azure, Alibaba and (formerly) Oracle.
const METADATA_IPV4: [&str; 4] = [
    "169.254.0.0/16",
    "168.63.129.16/32",
    "100.100.100.200/32",
    "192.0.0.192/32",
];
/// IPv6 metadata addresses of AWS, Google, Oracle, Linode and Scaleway.
const METADATA_IPV6: [&str; 5] = [
    "fd00:ec2::/32",
    "fd20:ce::254/128",
    "fd00:c1::a9fe:a9fe/128",
    "fd00:a9fe:a9fe::1/128",
    "fd00:42::42/128",
];

/// Returns each firewall rule, in `--list-rules` format, with the program (iptables or ip6tables) that adds it.
fn rules(bridge: Option<&str>) -> Vec<(&'static str, String)> {
    let gang_bridges = format!("{BRIDGE_PREFIX}+");
    let mut rules = Vec::new();
    for link in bridge.into_iter().chain([gang_bridges.as_str()]) {
        let clouds = METADATA_IPV4.map(|address| (IPTABLES, address)).into_iter();
        for (program, address) in clouds.chain(METADATA_IPV6.map(|address| (IP6TABLES, address))) {
            // Allow DNS, which some clouds serve at these addresses.
            let packets = format!("-d {address} -i {link} -p tcp -m tcp ! --dport 53");
            rules.push((program, format!("PREROUTING {packets} -j DROP")));
        }
        for program in [IPTABLES, IP6TABLES] {
            rules.push((
                program,
                format!("PREROUTING -i {link} -p udp -m udp --dport {VXLAN_PORT} -j DROP"),
            ));
        }
    }
    rules
}

/// Adds any missing rules. IPv6 failures are ignored if containers have no IPv6 addresses.
pub(crate) async fn ensure_rules(capabilities: &Capabilities) -> Result<(), LaunchFailure> {
    let listed = list_rules().await;
    for (program, rule) in rules(capabilities.bridge.as_deref()) {
        // `--check` spawns a process, so run it only for rules that are missing or listed in another format.
        let existing = listed.get(usize::from(program == IP6TABLES));
        if existing
            .is_some_and(|all| String::from_utf8_lossy(all).contains(&format!("-A {rule}\n")))
        {
            continue;
        }
        let firewall = async |action: &str| {
            let mut command = Command::new(program);
            command.args(["--wait", "--table", "raw", action]);
            let _crash_point = around("run firewall command", action);
            links::run_checked(command.args(rule.split(' ')), "").await
        };
        if firewall("--check").await.is_err()
            && let Err(error) = firewall("--insert").await
            && (program == IPTABLES || capabilities.has_ipv6)
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Lists the raw PREROUTING chain of each address family, for detecting changes.
pub(crate) async fn list_rules() -> Vec<Vec<u8>> {
    let mut listed = Vec::new();
    for program in [IPTABLES, IP6TABLES] {
        if program == IP6TABLES && !Path::new("/proc/net/if_inet6").exists() {
            continue;
        }
        let mut command = Command::new(program);
        command.args(["--wait", "--table", "raw", "--list-rules", "PREROUTING"]);
        let command = command.stdout(Stdio::piped()).stderr(Stdio::null());
        let output = subprocess::run(command, "").await;
        listed.push(output.map(|output| output.stdout).unwrap_or_default());
    }
    listed
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_e2e::{preconditions, skip};
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    use std::fs::File;
    use std::os::fd::AsFd as _;
    use std::process::Child;

    struct NetworkNamespace(Child);

    impl NetworkNamespace {
        /// Moves this thread, and the processes that it spawns, into a new namespace.
        fn enter() -> std::io::Result<Self> {
            let mut sleeping = std::process::Command::new("unshare");
            sleeping.args(["--net", "sh", "-c", "echo; exec sleep 1000"]);
            let mut child = sleeping.stdout(Stdio::piped()).spawn()?;
            let network = format!("/proc/{}/ns/net", child.id());
            if let Some(stdout) = &mut child.stdout {
                std::io::Read::read_exact(stdout, &mut [0])?;
            }
            let entered = Self(child);
            let kind = Some(LinkNameSpaceType::Network);
            move_into_link_name_space(File::open(network)?.as_fd(), kind)?;
            Ok(entered)
        }
    }

    impl Drop for NetworkNamespace {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    #[test]
    fn restores_ipv4_and_ipv6_rules_after_firewall_reload() {
        if !preconditions::is_root() {
            return skip("needs root");
        }
        if !preconditions::succeeds("unshare", &["--net", "true"]) {
            return skip("no network namespaces");
        }
        let has_raw_table = |program| {
            preconditions::succeeds("unshare", &["--net", program, "--table", "raw", "--list"])
        };
        if !has_raw_table(IPTABLES) || !has_raw_table(IP6TABLES) {
            return skip("no ip or iptables");
        }
        // Run on a separate thread, because a thread that enters the namespace stays in it.
        let test = std::thread::spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            let _network = NetworkNamespace::enter().unwrap();
            runtime.block_on(async {
                let capabilities = Capabilities {
                    bridge: Some("docker0".to_owned()),
                    has_ipv6: true,
                    ..Capabilities::default()
                };
                ensure_rules(&capabilities).await.unwrap();
                let installed = list_rules().await;
                let [ipv4, ipv6] = [0, 1].map(|at| String::from_utf8_lossy(&installed[at]));
                assert!(
                    ipv4.contains("-d 169.254.0.0/16 -i docker0 -p tcp"),
                    "{ipv4}"
                );
                assert!(
                    ipv6.contains("-d fd00:ec2::/32 -i docker0 -p tcp"),
                    "{ipv6}"
                );
                ensure_rules(&capabilities).await.unwrap();
                assert_eq!(list_rules().await, installed, "adding rules is idempotent");
                for program in [IPTABLES, IP6TABLES] {
                    let mut flush = Command::new(program);
                    let flushed = flush.args(["--table", "raw", "--flush"]).status().await;
                    assert!(flushed.unwrap().success());
                }
                assert_ne!(list_rules().await, installed);
                ensure_rules(&capabilities).await.unwrap();
                assert_eq!(list_rules().await, installed);
            });
        });
        test.join().unwrap();
    }
}
