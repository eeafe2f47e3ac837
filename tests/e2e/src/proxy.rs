//! A TCP proxy that adds latency and can block one direction.
//!
//! Blocked data is delivered late instead of dropped, as with TCP retransmission, so peers also see stale messages.

use crate::random::Random;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// A direction of traffic through the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Client to server.
    Up,
    /// Server to client.
    Down,
}

/// A listener that forwards all connections to one address.
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    max_delay: Duration,
}

struct State {
    blocked: Option<Direction>,
    random: Random,
}

impl Proxy {
    /// Starts a proxy to `target` that delays each chunk by a random time of up to `max_delay`.
    pub fn start(target: SocketAddr, random: Random, max_delay: Duration) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0")
            .unwrap_or_else(|error| panic!("failed to bind the proxy: {error}"));
        let address = listener
            .local_addr()
            .unwrap_or_else(|error| panic!("failed to get the proxy's address: {error}"));
        let shared = Arc::new(Shared {
            state: Mutex::new(State {
                blocked: None,
                random,
            }),
            changed: Condvar::new(),
            max_delay,
        });
        let for_connections = Arc::clone(&shared);
        // This thread is never stopped, which is acceptable because tests create only a few proxies.
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(target) else {
                    continue;
                };
                let _ = (client.set_nodelay(true), server.set_nodelay(true));
                let (Ok(client_writer), Ok(server_reader)) =
                    (client.try_clone(), server.try_clone())
                else {
                    continue;
                };
                let (up, down) = (Arc::clone(&for_connections), Arc::clone(&for_connections));
                thread::spawn(move || up.forward(Direction::Up, client, server));
                thread::spawn(move || down.forward(Direction::Down, server_reader, client_writer));
            }
        });
        Proxy { address, shared }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Blocks one direction until [`Self::heal`] is called.
    pub fn block(&self, direction: Direction) {
        self.shared.state().blocked = Some(direction);
    }

    /// Unblocks traffic, delivering the delayed data first.
    pub fn heal(&self) {
        self.shared.state().blocked = None;
        self.shared.changed.notify_all();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn forward(&self, direction: Direction, mut from: TcpStream, mut to: TcpStream) {
        let mut chunk = [0; 64 << 10];
        loop {
            let read = from.read(&mut chunk).unwrap_or(0);
            self.wait(direction);
            if read == 0 || to.write_all(&chunk[..read]).is_err() {
                let _ = to.shutdown(Shutdown::Write);
                let _ = from.shutdown(Shutdown::Read);
                return;
            }
        }
    }

    /// Sleeps for a random delay, then waits until the direction is unblocked.
    fn wait(&self, direction: Direction) {
        let mut state = self.state();
        let max_delay_us = u64::try_from(self.max_delay.as_micros()).unwrap_or(u64::MAX);
        let delay = Duration::from_micros(state.random.between(0, max_delay_us.max(1)));
        if !delay.is_zero() {
            drop(state);
            thread::sleep(delay);
            state = self.state();
        }
        while state.blocked == Some(direction) {
            state = self
                .changed
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }
}
