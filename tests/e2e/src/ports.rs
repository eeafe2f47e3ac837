//! Reserves ports for test servers, so that nothing else takes them before a server starts or while it restarts.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::TcpSocket;

/// Reserves a loopback address for the lifetime of this process. A server that sets `SO_REUSEADDR` can listen on it.
/// Until then, connections are refused.
pub fn free_address() -> SocketAddr {
    reserve().unwrap_or_else(|error| panic!("failed to reserve a port: {error}"))
}

/// Reserves a port by binding a socket that never listens or closes. A briefly opened listener would be racy: the
/// kernel can reassign its port, and a child forked by another thread keeps it listening until `exec`.
fn reserve() -> io::Result<SocketAddr> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let address = socket.local_addr()?;
    std::mem::forget(socket);
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn reserved_port_refuses_connections_until_server_listens() {
        let address = free_address();
        assert!(TcpStream::connect(address).is_err());
        assert!(TcpSocket::new_v4().unwrap().bind(address).is_err());
        let _server = TcpListener::bind(address).unwrap();
        assert!(TcpStream::connect(address).is_ok());
    }
}
