//! A private overlay network for the containers of one multi-node gang.
//!
//! Distributed training opens many unauthenticated ports: PyTorch's store deserializes whatever it receives. With host
//! networking, any container or machine could connect. So each node creates a bridge for its rank and connects it to
//! the other nodes with VXLAN (RFC 7348). All addresses derive from the assignment, so nodes need no coordination.
//!
//! The traffic is neither encrypted nor authenticated. Containers cannot forge it, but hosts on the nodes' network can.

use super::firewall::{self, BRIDGE_PREFIX, VXLAN_PORT};
use super::links::{self, exists};
use crate::daemon::capabilities::BRIDGE_NAME_OPTION;
use crate::daemon::client::Daemon;
use crate::labels::{LABEL_AGENT, Owner};
use agent_core::Assignment;
use agent_runtime::attempt::LaunchFailure;
use bollard::models::{
    EndpointIpamConfig, EndpointSettings, Ipam, IpamConfig, NetworkCreateRequest, NetworkingConfig,
};
use rustix::net::sockopt;
use sha2::{Digest, Sha256};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

/// Start of the gang subnets. 198.18.0.0/15 is reserved for benchmarks (RFC 2544), so corporate networks avoid it.
const FIRST_ADDRESS: u32 = 0xc612_0000;
const ADDRESS_COUNT: u32 = 1 << 17;
/// A VXLAN network identifier has 24 bits.
const VNI_COUNT: u64 = 1 << 24;
/// Encapsulation overhead in bytes: the Ethernet, VXLAN, UDP and IP headers.
const IPV4_OVERHEAD: u32 = 50;
const IPV6_OVERHEAD: u32 = 70;
const DEFAULT_MTU: u32 = 1500;
const TUNNEL_PREFIX: &str = "plx-";

/// One node's settings for the private overlay network that connects the containers of a multi-node run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct GangNetwork {
    vni: u64,
    subnet: String,
    /// The gateway address differs on each node, because each node routes its own rank's outbound traffic.
    gateway: Ipv4Addr,
    address: Ipv4Addr,
    /// Address of rank 0.
    master: Ipv4Addr,
    local: IpAddr,
    peers: Vec<IpAddr>,
}

impl GangNetwork {
    /// Derives the rank's overlay network settings. Returns `None` if the run has no overlay network.
    pub(crate) fn of(assignment: &Assignment) -> Option<Self> {
        let (rank, nodes) = (assignment.key.member, &assignment.gang_addresses);
        Self::plan(rank, nodes, assignment.epoch)
    }

    fn plan(rank: u32, nodes: &[IpAddr], epoch: u64) -> Option<Self> {
        let local = *nodes.get(rank as usize)?;
        // One address and one gateway per rank, plus the network and broadcast addresses.
        let size = u32::try_from(2 * nodes.len() + 2).ok()?;
        let size = size.checked_next_power_of_two()?;
        let subnets = u64::from(ADDRESS_COUNT / size).max(1);
        // Epochs are sequential, so subnets rarely collide on a node. If they do, the daemon rejects the second
        // network, and the next attempt gets a new epoch.
        let position = u32::try_from(epoch % subnets).ok()?;
        let first = FIRST_ADDRESS + position * size;
        Some(Self {
            vni: epoch % VNI_COUNT,
            subnet: format!("{}/{}", Ipv4Addr::from(first), size.leading_zeros() + 1),
            gateway: Ipv4Addr::from(first + size - 2 - rank),
            address: Ipv4Addr::from(first + 1 + rank),
            master: Ipv4Addr::from(first + 1),
            local,
            peers: nodes
                .iter()
                .copied()
                .filter(|node| *node != local)
                .collect(),
        })
    }

    pub(crate) fn master(&self) -> String {
        self.master.to_string()
    }

    /// Returns the configuration that attaches a container to the network `name`.
    pub(crate) fn endpoint(&self, name: &str) -> NetworkingConfig {
        let settings = EndpointSettings {
            ipam_config: Some(EndpointIpamConfig {
                ipv4_address: Some(self.address.to_string()),
                ..EndpointIpamConfig::default()
            }),
            ..EndpointSettings::default()
        };
        NetworkingConfig {
            endpoints_config: Some([(name.to_owned(), settings)].into()),
        }
    }

    /// Creates any missing parts of the network, which is named after the rank's container.
    pub(crate) async fn create(
        &self,
        daemon: &Daemon,
        owner: &Owner,
        name: &str,
    ) -> Result<(), LaunchFailure> {
        firewall::ensure_rules(&daemon.capabilities())
            .await
            .map_err(setup_error)?;
        let (bridge, tunnel) = (
            link_name(BRIDGE_PREFIX, name),
            link_name(TUNNEL_PREFIX, name),
        );
        let mtu = self.mtu();
        let network = NetworkCreateRequest {
            name: name.to_owned(),
            driver: Some("bridge".to_owned()),
            ipam: Some(Ipam {
                config: Some(vec![IpamConfig {
                    subnet: Some(self.subnet.clone()),
                    gateway: Some(self.gateway.to_string()),
                    ..IpamConfig::default()
                }]),
                ..Ipam::default()
            }),
            options: Some(
                [
                    (BRIDGE_NAME_OPTION.to_owned(), bridge.clone()),
                    ("com.docker.network.driver.mtu".to_owned(), mtu.to_string()),
                ]
                .into(),
            ),
            labels: Some([(LABEL_AGENT.to_owned(), owner.agent.clone())].into()),
            ..NetworkCreateRequest::default()
        };
        // Check whether the network exists first, because Docker before 25 would create a second one of that name.
        if !daemon.networks(owner).await?.contains(&network.name) {
            daemon.create_network(network).await?;
        }
        let mut links = String::new();
        if !exists(&tunnel) {
            let (vni, local) = (self.vni, self.local);
            links = format!(
                "link add {tunnel} type vxlan id {vni} dstport {VXLAN_PORT} local {local}\n"
            );
        }
        links += &format!("link set {tunnel} mtu {mtu} master {bridge} up\n");
        run_batch("ip", &links).await?;
        // Flood broadcast and unknown unicast frames to all other nodes.
        let mut fdb_commands = String::new();
        for peer in &self.peers {
            let _ = writeln!(
                fdb_commands,
                "fdb append 00:00:00:00:00:00 dev {tunnel} dst {peer}"
            );
        }
        run_batch("bridge", &fdb_commands).await
    }

    /// Returns the smallest path MTU to the other nodes, minus the encapsulation overhead.
    fn mtu(&self) -> u32 {
        let mtu_to = |peer: &IpAddr| {
            // Connecting a UDP socket only looks up the route and sends nothing.
            let socket = UdpSocket::bind((self.local, 0)).ok()?;
            socket.connect((*peer, VXLAN_PORT)).ok()?;
            match peer {
                IpAddr::V4(_) => sockopt::ip_mtu(&socket).ok()?.checked_sub(IPV4_OVERHEAD),
                IpAddr::V6(_) => sockopt::ipv6_mtu(&socket).ok()?.checked_sub(IPV6_OVERHEAD),
            }
        };
        let mtus = self.peers.iter().filter_map(mtu_to);
        mtus.min().unwrap_or(DEFAULT_MTU - IPV6_OVERHEAD)
    }
}

/// Checks that this node can create VXLAN devices.
pub(crate) async fn check(owner: &Owner) -> Result<(), LaunchFailure> {
    let tunnel = link_name(TUNNEL_PREFIX, &owner.agent);
    let vni = u64::from(digest(&owner.agent)) % VNI_COUNT;
    let delete = format!("link delete {tunnel}\n");
    // First delete any test device left behind by an agent that was killed during this check.
    let before = if exists(&tunnel) { &delete } else { "" };
    let add = format!("link add {tunnel} type vxlan id {vni} dstport {VXLAN_PORT}\n");
    run_batch("ip", &format!("{before}{add}{delete}")).await
}

/// Removes the network if it exists. Its container must be removed first.
pub(crate) async fn remove(daemon: &Daemon, name: &str) -> Result<(), LaunchFailure> {
    let tunnel = link_name(TUNNEL_PREFIX, name);
    if exists(&tunnel) {
        run_batch("ip", &format!("link delete {tunnel}\n")).await?;
    }
    if exists(&link_name(BRIDGE_PREFIX, name)) {
        daemon.remove_network(name).await?;
    }
    Ok(())
}

/// Derives a network interface name from a hash of `name`, because interface names are limited to 15 characters.
fn link_name(kind: &str, name: &str) -> String {
    format!("{kind}{:08x}", digest(name))
}

fn digest(name: &str) -> u32 {
    let digest = Sha256::digest(name);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

async fn run_batch(program: &str, lines: &str) -> Result<(), LaunchFailure> {
    links::run_batch(program, lines).await.map_err(setup_error)
}

fn setup_error(failure: LaunchFailure) -> LaunchFailure {
    failure.with_prefix("failed to create the private network between the run's nodes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn network(ranks: u8, rank: u32, epoch: u64) -> GangNetwork {
        let nodes: Vec<_> = (0..ranks).map(|number| [10, 0, 0, number].into()).collect();
        GangNetwork::plan(rank, &nodes, epoch).expect("a network")
    }

    #[test]
    fn second_of_two_ranks_gets_expected_subnet_address_and_peer() {
        let expected = GangNetwork {
            vni: 3,
            subnet: "198.18.0.24/29".to_owned(),
            gateway: [198, 18, 0, 29].into(),
            address: [198, 18, 0, 26].into(),
            master: [198, 18, 0, 25].into(),
            local: [10, 0, 0, 1].into(),
            peers: vec![[10, 0, 0, 0].into()],
        };
        assert_eq!(network(2, 1, 3), expected);
    }

    #[test]
    fn addresses_are_unique_for_any_number_of_ranks() {
        for ranks in 2..=u8::MAX {
            let epoch = 1_000_000_007;
            let all = (0..u32::from(ranks)).map(|rank| network(ranks, rank, epoch));
            let all: Vec<_> = all.collect();
            let addresses = all.iter().flat_map(|one| [one.address, one.gateway]);
            let addresses: BTreeSet<_> = addresses.map(u32::from).collect();
            assert_eq!(addresses.len(), 2 * usize::from(ranks));
            let (subnet, bits) = all[0].subnet.split_once('/').expect("a subnet");
            let first = u32::from(subnet.parse::<Ipv4Addr>().expect("an address"));
            let size = 1 << (32 - bits.parse::<u32>().expect("a number"));
            assert_eq!(first % size, 0, "{ranks} ranks");
            assert!((FIRST_ADDRESS..FIRST_ADDRESS + ADDRESS_COUNT).contains(&first));
            let (lowest, highest) = (addresses.first().copied(), addresses.last().copied());
            assert!(lowest > Some(first) && highest < Some(first + size - 1));
            assert!(all.iter().all(|one| one.subnet == all[0].subnet));
        }
    }
}
