//! The wires between parties: cut one way or both, slow, lossy, and fond of repeating themselves.

use fastrand::Rng;
use std::collections::BTreeSet;

/// Who speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Endpoint {
    /// A coordinator, by position.
    Member(usize),
    /// A GPU node, by position.
    Machine(usize),
    /// All users: they sit in one office.
    Users,
}

/// Every wire.
#[derive(Debug, Default)]
pub struct Network {
    cut: BTreeSet<(Endpoint, Endpoint)>,
    /// Datagrams in a hundred that are lost.
    pub loss_percent: u8,
    /// Datagrams in a hundred that come twice.
    pub duplication_percent: u8,
    /// The longest way, in microseconds.
    pub max_delay_us: u64,
}

impl Network {
    /// Whether what `from` says reaches `to`.
    pub fn is_open(&self, from: Endpoint, to: Endpoint) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// Cuts one direction.
    pub fn cut(&mut self, from: Endpoint, to: Endpoint) {
        self.cut.insert((from, to));
    }

    /// Mends both directions.
    pub fn reconnect(&mut self, one: Endpoint, other: Endpoint) {
        self.cut.remove(&(one, other));
        self.cut.remove(&(other, one));
    }

    /// Mends everything, and lets nothing be lost any more.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.loss_percent = 0;
        self.duplication_percent = 0;
        self.max_delay_us = 2_000;
    }

    /// How long a message takes.
    pub fn delay_us(&self, random: &mut Rng) -> u64 {
        random.u64(100..=self.max_delay_us.max(101))
    }

    /// When the copies of a datagram arrive, in microseconds from now: none, one or two, in any order
    /// with others.
    pub fn datagram(&self, from: Endpoint, to: Endpoint, random: &mut Rng) -> Vec<u64> {
        if !self.is_open(from, to) || random.u8(0..100) < self.loss_percent {
            return Vec::new();
        }
        let mut arrivals = vec![self.delay_us(random)];
        if random.u8(0..100) < self.duplication_percent {
            arrivals.push(self.delay_us(random) * 3);
        }
        arrivals
    }
}
