//! A network for the members of one gang alone, where they live in containers on several nodes.
//!
//! Who trains together speaks on many ports, and believes whoever comes in there: PyTorch's store asks nobody who
//! they are, and loads what it is sent. On their nodes' own networks that could be any container and any machine. So
//! the engine of each node makes a bridge for the one member there, and a VXLAN device on it (RFC 7348) carries what
//! the members say to the nodes of the others. Nodes need to agree on nothing: every address follows from the
//! assignment.
//!
//! What the nodes send each other is neither sealed nor signed. No container can send the like; a machine in the
//! nodes' own network can.

use super::firewall::{self, BRIDGE, PORT};
use super::links::{self, exists};
use crate::daemon::capabilities::BRIDGE_LINK;
use crate::daemon::client::Engine;
use crate::labels::{LABEL_AGENT, Place};
use agent_core::Assignment;
use agent_runtime::attempt::LaunchFailure;
use bollard::models::{
    EndpointIpamConfig, EndpointSettings, Ipam, IpamConfig, NetworkCreateRequest, NetworkingConfig,
};
use rustix::net::sockopt;
use sha2::{Digest, Sha256};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

/// 198.18.0.0/15, which RFC 2544 sets aside for measurements: no company's own machines are there.
const FIRST_ADDRESS: u32 = 0xc612_0000;
const ADDRESSES: u32 = 1 << 17;
/// It has 24 bits for what tells one network from another.
const IDENTIFIERS: u64 = 1 << 24;
/// What being carried takes of a packet: the headers of Ethernet, VXLAN and UDP, and those of IPv4 or IPv6.
const HEADERS: u32 = 50;
const HEADERS_OF_IPV6: u32 = 70;
const USUAL_PACKET: u32 = 1500;
const TUNNEL: &str = "plx-";

/// The network of a gang, as the node of one member has to lay it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct GangNetwork {
    identifier: u64,
    subnet: String,
    /// Of this node alone: every node is a way out for its own member.
    gateway: Ipv4Addr,
    address: Ipv4Addr,
    /// The first member's.
    master: Ipv4Addr,
    here: IpAddr,
    others: Vec<IpAddr>,
}

impl GangNetwork {
    /// `None` where members share their nodes' networks.
    pub(crate) fn of(assignment: &Assignment) -> Option<Self> {
        let (rank, nodes) = (assignment.key.member, &assignment.gang_addresses);
        Self::plan(rank, nodes, assignment.epoch)
    }

    fn plan(rank: u32, nodes: &[IpAddr], epoch: u64) -> Option<Self> {
        let here = *nodes.get(rank as usize)?;
        // For each member its own address and its gateway's, and the two that no subnet gives away.
        let size = u32::try_from(2 * nodes.len() + 2).ok()?;
        let size = size.checked_next_power_of_two()?;
        let subnets = u64::from(ADDRESSES / size).max(1);
        // Two gangs that share a node seldom meet here, for epochs grow by one. When they do, the engine refuses the
        // second, and its next attempt has another epoch.
        let position = u32::try_from(epoch % subnets).ok()?;
        let first = FIRST_ADDRESS + position * size;
        Some(Self {
            identifier: epoch % IDENTIFIERS,
            subnet: format!("{}/{}", Ipv4Addr::from(first), size.leading_zeros() + 1),
            gateway: Ipv4Addr::from(first + size - 2 - rank),
            address: Ipv4Addr::from(first + 1 + rank),
            master: Ipv4Addr::from(first + 1),
            here,
            others: nodes.iter().copied().filter(|node| *node != here).collect(),
        })
    }

    /// Where the first member is.
    pub(crate) fn master(&self) -> String {
        self.master.to_string()
    }

    /// How a container becomes part of the network that has its name.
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

    /// Lays it, or what is missing of it, under the name of the member's container.
    pub(crate) async fn lay(
        &self,
        engine: &Engine,
        place: &Place,
        name: &str,
    ) -> Result<(), LaunchFailure> {
        firewall::keep_containers_out(&engine.ability())
            .await
            .map_err(cannot)?;
        let (bridge, tunnel) = (link(BRIDGE, name), link(TUNNEL, name));
        let largest = self.largest_packet();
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
                    (BRIDGE_LINK.to_owned(), bridge.clone()),
                    (
                        "com.docker.network.driver.mtu".to_owned(),
                        largest.to_string(),
                    ),
                ]
                .into(),
            ),
            labels: Some([(LABEL_AGENT.to_owned(), place.agent.clone())].into()),
            ..NetworkCreateRequest::default()
        };
        // Engines before version 25 would make another of the same name.
        if !engine.networks(place).await?.contains(&network.name) {
            engine.create_network(network).await?;
        }
        let mut links = String::new();
        if !exists(&tunnel) {
            let (identifier, here) = (self.identifier, self.here);
            links = format!(
                "link add {tunnel} type vxlan id {identifier} dstport {PORT} local {here}\n"
            );
        }
        links += &format!("link set {tunnel} mtu {largest} master {bridge} up\n");
        tell("ip", &links).await?;
        // What is for all of them, or for one not heard of yet, goes to every other node.
        let mut ways = String::new();
        for other in &self.others {
            let _ = writeln!(
                ways,
                "fdb append 00:00:00:00:00:00 dev {tunnel} dst {other}"
            );
        }
        tell("bridge", &ways).await
    }

    /// How long a packet within it may be, for what carries it to fit the ways between the nodes.
    fn largest_packet(&self) -> u32 {
        let to = |other: &IpAddr| {
            // Nothing is sent: the kernel says what it knows of the way.
            let socket = UdpSocket::bind((self.here, 0)).ok()?;
            socket.connect((*other, PORT)).ok()?;
            match other {
                IpAddr::V4(_) => sockopt::ip_mtu(&socket).ok()?.checked_sub(HEADERS),
                IpAddr::V6(_) => sockopt::ipv6_mtu(&socket)
                    .ok()?
                    .checked_sub(HEADERS_OF_IPV6),
            }
        };
        let ways = self.others.iter().filter_map(to);
        ways.min().unwrap_or(USUAL_PACKET - HEADERS_OF_IPV6)
    }
}

/// Whether this node can lay such networks.
///
/// # Errors
///
/// Why it cannot.
pub(crate) async fn check(place: &Place) -> Result<(), LaunchFailure> {
    let tunnel = link(TUNNEL, &place.agent);
    let identifier = u64::from(digest(&place.agent)) % IDENTIFIERS;
    let delete = format!("link delete {tunnel}\n");
    // An agent before this one may have been killed in between.
    let before = if exists(&tunnel) { &delete } else { "" };
    let add = format!("link add {tunnel} type vxlan id {identifier} dstport {PORT}\n");
    tell("ip", &format!("{before}{add}{delete}")).await
}

/// Takes away what [`GangNetwork::lay`] laid under this name, if anything. The container is gone.
pub(crate) async fn remove(engine: &Engine, name: &str) -> Result<(), LaunchFailure> {
    let tunnel = link(TUNNEL, name);
    if exists(&tunnel) {
        tell("ip", &format!("link delete {tunnel}\n")).await?;
    }
    if exists(&link(BRIDGE, name)) {
        engine.remove_network(name).await?;
    }
    Ok(())
}

/// A link's name has 15 characters at most.
fn link(kind: &str, name: &str) -> String {
    format!("{kind}{:08x}", digest(name))
}

fn digest(name: &str) -> u32 {
    let digest = Sha256::digest(name);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

/// Has a program of iproute2 do what these lines say.
async fn tell(program: &str, lines: &str) -> Result<(), LaunchFailure> {
    links::tell(program, lines).await.map_err(cannot)
}

fn cannot(failure: LaunchFailure) -> LaunchFailure {
    failure.about("no network for a gang can be laid here")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn network(members: u8, rank: u32, epoch: u64) -> GangNetwork {
        let nodes: Vec<_> = (0..members)
            .map(|number| [10, 0, 0, number].into())
            .collect();
        GangNetwork::plan(rank, &nodes, epoch).expect("a network")
    }

    #[test]
    fn the_second_of_two_is_beside_the_first_and_speaks_through_the_node_of_the_first() {
        let expected = GangNetwork {
            identifier: 3,
            subnet: "198.18.0.24/29".to_owned(),
            gateway: [198, 18, 0, 29].into(),
            address: [198, 18, 0, 26].into(),
            master: [198, 18, 0, 25].into(),
            here: [10, 0, 0, 1].into(),
            others: vec![[10, 0, 0, 0].into()],
        };
        assert_eq!(network(2, 1, 3), expected);
    }

    #[test]
    fn in_gangs_of_any_size_nobody_has_the_address_of_another() {
        for members in 2..=u8::MAX {
            let epoch = 1_000_000_007;
            let all = (0..u32::from(members)).map(|rank| network(members, rank, epoch));
            let all: Vec<_> = all.collect();
            let addresses = all.iter().flat_map(|one| [one.address, one.gateway]);
            let addresses: BTreeSet<_> = addresses.map(u32::from).collect();
            assert_eq!(addresses.len(), 2 * usize::from(members));
            let (subnet, bits) = all[0].subnet.split_once('/').expect("a subnet");
            let first = u32::from(subnet.parse::<Ipv4Addr>().expect("an address"));
            let size = 1 << (32 - bits.parse::<u32>().expect("a number"));
            assert_eq!(first % size, 0, "{members} members");
            assert!((FIRST_ADDRESS..FIRST_ADDRESS + ADDRESSES).contains(&first));
            let (lowest, highest) = (addresses.first().copied(), addresses.last().copied());
            assert!(lowest > Some(first) && highest < Some(first + size - 1));
            assert!(all.iter().all(|one| one.subnet == all[0].subnet));
        }
    }
}
