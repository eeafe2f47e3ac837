//! Finds the TCP ports on which a run listens, and connects to them in the run's network namespace.

use agent_host::processes;
use agent_telemetry::ownership::belongs_to_run;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::{TcpSocket, TcpStream};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// `TCP_LISTEN` from the kernel's `tcp_states.h`, as formatted in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

/// A listening socket that one of a run's processes has open.
#[derive(Debug, Clone)]
pub(crate) struct Listener {
    pub(crate) address: SocketAddr,
    /// The process's folder in `/proc`.
    pub(super) process: PathBuf,
    /// The socket's link in the process's `fd` folder, and the link's target.
    descriptor: (PathBuf, PathBuf),
}

impl Listener {
    /// Returns whether the process still has the socket open, so that no other program can have taken its address.
    pub(crate) fn is_open(&self) -> bool {
        let (link, target) = &self.descriptor;
        fs::read_link(link).is_ok_and(|current| current == *target)
    }

    pub(crate) async fn connect(&self) -> io::Result<TcpStream> {
        let mut address = self.address;
        if address.ip().is_unspecified() {
            address.set_ip(match address {
                SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        let namespace = File::open(self.process.join("ns/net"))?;
        let stream = match connect_in(namespace, address).await {
            // Containers often have no IPv6 address, but their wildcard sockets accept IPv4 too.
            Err(error)
                if error.kind() != io::ErrorKind::PermissionDenied
                    && self.is_dual_stack_candidate()? =>
            {
                let namespace = File::open(self.process.join("ns/net"))?;
                connect_in(namespace, (Ipv4Addr::LOCALHOST, address.port()).into()).await?
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                self.connect_from_host().await?
            }
            connected => connected?,
        };
        match self.is_open() {
            true => Ok(stream),
            false => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }

    /// Returns whether this listens on `[::]`, and no IPv4 socket listens on the same port.
    fn is_dual_stack_candidate(&self) -> io::Result<bool> {
        if self.address.ip() != Ipv6Addr::UNSPECIFIED {
            return Ok(false);
        }
        let table = fs::read_to_string(self.process.join("net/tcp"))?;
        let is_taken = parse_sockets(&table)
            .any(|socket| socket.is_listening && socket.local.port() == self.address.port());
        Ok(!is_taken)
    }

    /// Connects to a container's own address, which needs no privileges.
    async fn connect_from_host(&self) -> io::Result<TcpStream> {
        let routes = fs::read_to_string(self.process.join("net/fib_trie"))?;
        let Some(ip) = local_address(&routes).filter(|_| !self.address.ip().is_loopback()) else {
            return Err(io::Error::other(
                "the agent does not run as root, so the command must listen on 0.0.0.0 in its container",
            ));
        };
        let stream = connect(TcpSocket::new_v4()?, (ip, self.address.port()).into()).await?;
        // With rootless Docker, the address means something else on the host.
        let own = stream.local_addr()?;
        let is_ours = |socket: &Socket| {
            (socket.remote.ip().to_canonical(), socket.remote.port()) == (own.ip(), own.port())
        };
        match sockets(&self.process).iter().any(is_ours) {
            true => Ok(stream),
            false => Err(io::Error::other(
                "the container's address is not reachable from the node",
            )),
        }
    }
}

pub(crate) fn is_host_namespace(namespace: &File) -> io::Result<bool> {
    Ok(namespace.metadata()?.ino() == fs::metadata("/proc/self/ns/net")?.ino())
}

/// Connects to `address` in a network namespace. Only root may enter one other than the agent's.
pub(crate) async fn connect_in(namespace: File, address: SocketAddr) -> io::Result<TcpStream> {
    let new_socket = move || match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    };
    if is_host_namespace(&namespace)? {
        return connect(new_socket()?, address).await;
    }
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // Use a throwaway thread, because it stays in the network namespace that it enters.
    std::thread::Builder::new()
        .name("netns".to_owned())
        .spawn(move || {
            let entered =
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network));
            let _ = sender.send(entered.map_err(io::Error::from).and_then(|()| new_socket()));
        })?;
    connect(receiver.await.map_err(io::Error::other)??, address).await
}

async fn connect(socket: TcpSocket, address: SocketAddr) -> io::Result<TcpStream> {
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(address)).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Returns the sockets on which `roots` or their descendants listen, on `port` if one is given.
pub(crate) async fn listeners(roots: &BTreeSet<u32>, port: Option<u16>) -> Vec<Listener> {
    let roots = roots.clone();
    tokio::task::spawn_blocking(move || scan(&roots, port))
        .await
        .unwrap_or_default()
}

fn scan(roots: &BTreeSet<u32>, port: Option<u16>) -> Vec<Listener> {
    let mut found = Vec::new();
    let root = roots
        .first()
        .map(|root| PathBuf::from(format!("/proc/{root}")));
    let mut candidates = root.as_deref().map(sockets).unwrap_or_default();
    candidates.retain(|socket| {
        socket.is_listening && port.is_none_or(|port| port == socket.local.port())
    });
    for (pid, process) in processes::all() {
        if candidates.is_empty() {
            break;
        }
        if !belongs_to_run(pid.as_raw_pid().cast_unsigned(), roots) {
            continue;
        }
        for file in fs::read_dir(process.join("fd"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let target = fs::read_link(file.path()).unwrap_or_default();
            if let Some(position) = candidates
                .iter()
                .position(|socket| socket.link_target == target)
            {
                found.push(Listener {
                    address: candidates.swap_remove(position).local,
                    process: process.clone(),
                    descriptor: (file.path(), target),
                });
            }
        }
    }
    found
}

/// A row of `/proc/net/tcp`.
struct Socket {
    local: SocketAddr,
    remote: SocketAddr,
    is_listening: bool,
    /// How the socket appears in `/proc/PID/fd`.
    link_target: PathBuf,
}

/// Returns the TCP sockets in a process's network namespace.
fn sockets(process: &Path) -> Vec<Socket> {
    let tables = ["net/tcp", "net/tcp6"]
        .map(|table| fs::read_to_string(process.join(table)).unwrap_or_default());
    tables
        .iter()
        .flat_map(|table| parse_sockets(table))
        .collect()
}

fn parse_sockets(table: &str) -> impl Iterator<Item = Socket> {
    table.lines().skip(1).filter_map(|line| {
        let mut fields = line.split_ascii_whitespace();
        Some(Socket {
            local: parse_address(fields.nth(1)?)?,
            remote: parse_address(fields.next()?)?,
            is_listening: fields.next()? == TCP_LISTEN,
            link_target: format!("socket:[{}]", fields.nth(5)?).into(),
        })
    })
}

/// Parses an address written as native-endian 32-bit words.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        let word = u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let address = match bytes.len() {
        4 => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        _ => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(address, port))
}

/// Returns the first address other than loopback that `/proc/net/fib_trie` lists as local.
fn local_address(routes: &str) -> Option<Ipv4Addr> {
    routes
        .lines()
        .zip(routes.lines().skip(1))
        .filter(|(_, route)| route.trim() == "/32 host LOCAL")
        .filter_map(|(leaf, _)| leaf.rsplit(' ').next()?.parse::<Ipv4Addr>().ok())
        .find(|address| !address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_listening_sockets_from_proc_net_tcp() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
            \x20  0: 0200007F:22B8 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1\n\
            \x20  1: 0200007F:22B8 0100007F:C001 01 00000000:00000000 00:00000000 00000000     0        0 4712 1\n\
            \x20  2: 00000000:0016 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4713 1\n\
            \x20  3: 00000000000000000000000000000000:1F90 00000000000000000000000000000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4714 1\n";
        let listening = parse_sockets(table).filter(|socket| socket.is_listening);
        let found: Vec<_> = listening
            .map(|socket| format!("{} {}", socket.local, socket.link_target.display()))
            .collect();
        assert_eq!(
            found,
            [
                "127.0.0.2:8888 socket:[4711]",
                "0.0.0.0:22 socket:[4713]",
                "[::]:8080 socket:[4714]"
            ]
        );
    }

    #[test]
    fn finds_the_address_of_a_container() {
        let routes = "Main:\n  |-- 127.0.0.1\n    /32 host LOCAL\n  |-- 172.18.0.0\n    /16 link UNICAST\n\
            \x20 |-- 172.18.0.2\n    /32 host LOCAL\n";
        assert_eq!(local_address(routes), Some(Ipv4Addr::new(172, 18, 0, 2)));
    }

    #[tokio::test]
    async fn finds_only_listeners_owned_by_the_rank() {
        let socket = std::net::TcpListener::bind("127.0.0.3:0").unwrap();
        let address = socket.local_addr().unwrap();
        let found = |root| scan(&BTreeSet::from([root]), Some(address.port()));
        let mut other = std::process::Command::new("sleep")
            .arg("100")
            .spawn()
            .unwrap();
        assert!(found(other.id()).is_empty());
        other.kill().unwrap();
        other.wait().unwrap();

        let listener = found(std::process::id()).remove(0);
        assert_eq!(
            listener.connect().await.unwrap().peer_addr().unwrap(),
            address
        );
        drop(socket);
        assert!(!listener.is_open());
    }
}
