//! The simulated network: one-way and two-way partitions, delay, loss and duplication.

use fastrand::Rng;
use std::collections::BTreeSet;

/// A network endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Endpoint {
    /// A coordinator, by index.
    Member(usize),
    /// A GPU node, by index.
    Machine(usize),
    /// The endpoint shared by all users.
    Users,
}

/// Partitions and link quality of the simulated network.
#[derive(Debug, Default)]
pub struct Network {
    cut: BTreeSet<(Endpoint, Endpoint)>,
    pub loss_percent: u8,
    /// Percentage of datagrams delivered twice.
    pub duplication_percent: u8,
    /// Maximum one-way delay, in microseconds.
    pub max_delay_us: u64,
}

impl Network {
    /// Returns whether messages from `from` reach `to`.
    pub fn is_open(&self, from: Endpoint, to: Endpoint) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// Blocks traffic in one direction.
    pub fn cut(&mut self, from: Endpoint, to: Endpoint) {
        self.cut.insert((from, to));
    }

    /// Restores traffic in both directions.
    pub fn reconnect(&mut self, one: Endpoint, other: Endpoint) {
        self.cut.remove(&(one, other));
        self.cut.remove(&(other, one));
    }

    /// Removes all partitions, loss and duplication.
    pub fn heal(&mut self) {
        self.cut.clear();
        self.loss_percent = 0;
        self.duplication_percent = 0;
        self.max_delay_us = 2_000;
    }

    pub fn delay_us(&self, random: &mut Rng) -> u64 {
        random.u64(100..=self.max_delay_us.max(101))
    }

    /// Returns the delay in microseconds of each delivered copy of a datagram: none if lost, two if duplicated.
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
