//! A way between two processes that can be slow, or cut in one direction while the other stays open.
//!
//! Nothing is lost on it: what is sent into a cut waits and arrives late, as packets do that are sent
//! again until they get through. So whoever is behind it also meets the messages of the past.

use crate::random::Random;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// A direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From who connected to who was connected to.
    Up,
    /// The answers.
    Down,
}

/// A listener that passes everything on to one address.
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
    /// In front of this address. Each piece is delayed by up to so much, as the seed says.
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
        // Ends with the process: a test's proxies are few.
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

    /// Where to connect to.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Lets nothing through this way until it is healed.
    pub fn block(&self, direction: Direction) {
        self.shared.state().blocked = Some(direction);
    }

    /// Lets everything through, first what has waited.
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

    /// Until the piece in hand may go on.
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
