//! Ports that stay free until a test's server listens on them, and while that server restarts.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::TcpSocket;

/// An address that the kernel gives to nobody else for as long as this process lives. A server can listen on it if it
/// sets `SO_REUSEADDR`, as servers do; until then connections are refused.
pub fn free_address() -> SocketAddr {
    reserve().unwrap_or_else(|error| panic!("failed to reserve a port: {error}"))
}

/// A socket that is bound and never listens. A listener that is closed again would not do: its port can be handed out
/// anew, and a child that another thread starts meanwhile keeps it listening until `exec`.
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
