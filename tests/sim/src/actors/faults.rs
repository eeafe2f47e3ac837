//! Fault injection: crashes, partitions, slow disks, clock jumps and reboots. Every fault is eventually repaired.

use crate::disk::Disk;
use crate::network::Endpoint;
use crate::state::coordinators::{Member, MemberEvent};
use crate::state::faults::Fault;
use crate::timing::DISK_DELAY_US;
use crate::world::{SimEvent, World};

/// Longest pause after which an agent can still stop its runs before they restart elsewhere. The agent's safety margin
/// is a quarter of the lease, and the coordinator waits another half lease after expiry.
const MAX_AGENT_PAUSE_US: u64 = 4_000_000;

impl World {
    pub fn inject_random_fault(&mut self) {
        if self.has_healed {
            return;
        }
        let next_us = self.random.u64(200_000..4_000_000);
        self.schedule(next_us, SimEvent::InjectFault);
        let member = self.random.usize(0..self.members.len());
        let machine = self.random.usize(0..self.machines.len());
        let other =
            (member + 1 + self.random.usize(0..self.members.len() - 1)) % self.members.len();
        let (fault, max_duration_us) = match self.random.u8(0..100) {
            0..20 => (Fault::MemberKilled(member), 6_000_000),
            20..28 => (
                Fault::Partition(Endpoint::Member(member), Endpoint::Member(other)),
                8_000_000,
            ),
            28..40 => (Fault::Isolated(Endpoint::Member(member)), 8_000_000),
            // These partitions often last longer than a node's lease.
            40..50 => (
                Fault::Partition(Endpoint::Member(member), Endpoint::Machine(machine)),
                25_000_000,
            ),
            50..58 => (Fault::Isolated(Endpoint::Machine(machine)), 35_000_000),
            58..63 => (Fault::SlowDisk(member), 5_000_000),
            63..67 => (Fault::DiskError(member), 3_000_000),
            67..70 => (Fault::DiskFull(member), 5_000_000),
            // Destroy a coordinator's disk only if the other coordinators have all of its data.
            70 if self.is_membership_converged() && self.files_tolerate_member_loss() => {
                (Fault::DiskLost(member), 3_000_000)
            }
            70..76 => (Fault::ClockJumped(member), 20_000_000),
            76..79 => (Fault::ClockStopped(member), 10_000_000),
            79..84 => (Fault::Paused(Endpoint::Member(member)), 8_000_000),
            84..88 => (
                Fault::Paused(Endpoint::Machine(machine)),
                MAX_AGENT_PAUSE_US,
            ),
            88..94 => (Fault::AgentKilled(machine), MAX_AGENT_PAUSE_US / 2),
            _ => (Fault::Rebooted(machine), 30_000_000),
        };
        let duration_us = self.random.u64(10_000..max_duration_us);
        self.count(fault.kind());
        let description = self.describe_fault(fault);
        self.log_line(|| format!("{description}, for {:.3} s", duration_us as f64 / 1e6));
        self.inject_fault(fault, duration_us);
        self.schedule(duration_us, SimEvent::RepairFault(fault));
    }

    fn inject_fault(&mut self, fault: Fault, duration_us: u64) {
        match fault {
            Fault::MemberKilled(member) => {
                if self.members[member].running.is_some() {
                    self.handle_member_event(member, MemberEvent::Crash);
                }
            }
            Fault::Partition(one, other) => {
                self.network.cut(one, other);
                if self.random.bool() {
                    self.network.cut(other, one);
                }
            }
            Fault::Isolated(endpoint) => {
                let one_way = self.random.bool();
                for member in 0..self.members.len() {
                    self.network.cut(endpoint, Endpoint::Member(member));
                    if !one_way {
                        self.network.cut(Endpoint::Member(member), endpoint);
                    }
                }
            }
            Fault::SlowDisk(member) => self.members[member].disk_delay_us = 200_000,
            Fault::ClockJumped(member) => {
                self.members[member].clock_error_us = self.random.i64(-60_000_000..60_000_000);
            }
            Fault::DiskError(member) => self.members[member].fails_next_write = true,
            Fault::DiskFull(member) => self.members[member].is_disk_full = true,
            Fault::DiskLost(member) => self.replace_member(member),
            Fault::ClockStopped(member) => {
                self.members[member]
                    .clock_stopped_us
                    .get_or_insert(self.now_us);
            }
            Fault::Paused(endpoint) => {
                self.paused.insert(endpoint, self.now_us + duration_us);
            }
            Fault::AgentKilled(machine) => self.crash_agent(machine),
            Fault::Rebooted(machine) => self.reboot(machine),
        }
    }

    /// Replaces a coordinator with a new member on an empty disk, as an operator would.
    pub fn replace_member(&mut self, m: usize) {
        if self.members[m].running.is_some() {
            self.crash_member(m);
        }
        let member = &mut self.members[m];
        let incarnation = member.incarnation;
        self.desired_members.remove(&member.id);
        self.last_member += 1;
        self.desired_members.insert(self.last_member);
        *member = Member {
            incarnation,
            ..Member::new(self.last_member, Disk::joining())
        };
    }

    pub fn repair_fault(&mut self, fault: Fault) {
        match fault {
            Fault::MemberKilled(member) | Fault::DiskError(member) | Fault::DiskLost(member) => {
                self.members[member].fails_next_write = false;
                self.start_member(member);
            }
            Fault::DiskFull(member) => self.free_disk_space(member),
            Fault::ClockStopped(member) => self.members[member].clock_stopped_us = None,
            // Nothing to do: the paused process's events are already scheduled for the end of the pause.
            Fault::Paused(_) => {}
            Fault::Partition(one, other) => self.network.reconnect(one, other),
            Fault::Isolated(endpoint) => {
                for member in 0..self.members.len() {
                    self.network.reconnect(endpoint, Endpoint::Member(member));
                }
            }
            Fault::SlowDisk(member) => self.members[member].disk_delay_us = DISK_DELAY_US,
            Fault::ClockJumped(member) => self.members[member].clock_error_us = 0,
            Fault::AgentKilled(machine) | Fault::Rebooted(machine) => self.start_agent(machine),
        }
    }

    /// Repairs all active faults and stops injecting new ones.
    pub fn heal(&mut self) {
        self.has_healed = true;
        self.schedule(0, SimEvent::CheckRecovery);
        self.network.heal();
        self.paused.clear();
        for m in 0..self.members.len() {
            let member = &mut self.members[m];
            member.disk_delay_us = DISK_DELAY_US;
            member.clock_error_us = 0;
            member.clock_stopped_us = None;
            member.fails_next_write = false;
            self.free_disk_space(m);
            self.start_member(m);
        }
        for machine in 0..self.machines.len() {
            self.start_agent(machine);
        }
    }
}
