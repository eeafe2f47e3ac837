//! What goes wrong: processes die, wires are cut one way or both, disks crawl, clocks jump, nodes are
//! switched off. Every fault is mended in the end.

use crate::disk::Disk;
use crate::network::Party;
use crate::state::coordinators::{Member, MemberEvent};
use crate::state::faults::Fault;
use crate::timing::DISK_DELAY_US;
use crate::world::{Happening, World};

/// An agent that is away for longer could not stop what it runs before its lease ends: a quarter of the
/// lease is its margin to do so, and half of a lease what the coordinator waits beyond it.
const LONGEST_AGENT_STOP_US: u64 = 4_000_000;

impl World {
    pub fn break_something(&mut self) {
        if self.has_healed {
            return;
        }
        let next_us = self.random.u64(200_000..4_000_000);
        self.after(next_us, Happening::Break);
        let member = self.random.usize(0..self.members.len());
        let machine = self.random.usize(0..self.machines.len());
        let other =
            (member + 1 + self.random.usize(0..self.members.len() - 1)) % self.members.len();
        let (fault, longest_us) = match self.random.u8(0..100) {
            0..20 => (Fault::MemberKilled(member), 6_000_000),
            20..28 => (
                Fault::Cut(Party::Member(member), Party::Member(other)),
                8_000_000,
            ),
            28..40 => (Fault::Isolated(Party::Member(member)), 8_000_000),
            // Longer than a lease, often.
            40..50 => (
                Fault::Cut(Party::Member(member), Party::Machine(machine)),
                25_000_000,
            ),
            50..58 => (Fault::Isolated(Party::Machine(machine)), 35_000_000),
            58..63 => (Fault::SlowDisk(member), 5_000_000),
            63..67 => (Fault::DiskError(member), 3_000_000),
            67..70 => (Fault::DiskFull(member), 5_000_000),
            // One at a time: the others hold what it held.
            70 if self.is_group_whole() && self.do_files_tolerate_a_loss() => {
                (Fault::DiskLost(member), 3_000_000)
            }
            70..76 => (Fault::ClockJumped(member), 20_000_000),
            76..79 => (Fault::ClockStopped(member), 10_000_000),
            79..84 => (Fault::Stopped(Party::Member(member)), 8_000_000),
            84..88 => (
                Fault::Stopped(Party::Machine(machine)),
                LONGEST_AGENT_STOP_US,
            ),
            88..94 => (Fault::AgentKilled(machine), LONGEST_AGENT_STOP_US / 2),
            _ => (Fault::Rebooted(machine), 30_000_000),
        };
        let lasts_us = self.random.u64(10_000..longest_us);
        *self.faults.entry(fault.kind()).or_default() += 1;
        let words = self.fault_words(fault);
        self.say(|| format!("{words}, for {:.3} s", lasts_us as f64 / 1e6));
        self.inflict(fault, lasts_us);
        self.after(lasts_us, Happening::Mend(fault));
    }

    fn inflict(&mut self, fault: Fault, lasts_us: u64) {
        match fault {
            Fault::MemberKilled(member) => {
                if self.members[member].running.is_some() {
                    self.member_event(member, MemberEvent::Crash);
                }
            }
            Fault::Cut(one, other) => {
                self.network.cut(one, other);
                if self.random.bool() {
                    self.network.cut(other, one);
                }
            }
            Fault::Isolated(party) => {
                let one_way = self.random.bool();
                for member in 0..self.members.len() {
                    self.network.cut(party, Party::Member(member));
                    if !one_way {
                        self.network.cut(Party::Member(member), party);
                    }
                }
            }
            Fault::SlowDisk(member) => self.members[member].disk_delay_us = 200_000,
            Fault::ClockJumped(member) => {
                self.members[member].clock_error_us = self.random.i64(-60_000_000..60_000_000);
            }
            Fault::DiskError(member) => self.members[member].fails_next_write = true,
            Fault::DiskFull(member) => self.members[member].is_full = true,
            Fault::DiskLost(member) => self.replace_member(member),
            Fault::ClockStopped(member) => {
                self.members[member]
                    .clock_stopped_us
                    .get_or_insert(self.now_us);
            }
            Fault::Stopped(party) => {
                self.stopped.insert(party, self.now_us + lasts_us);
            }
            Fault::AgentKilled(machine) => self.crash_agent(machine),
            Fault::Rebooted(machine) => self.reboot(machine),
        }
    }

    /// An operator removes a coordinator that will not come back, and lets a new one join on an empty disk.
    pub fn replace_member(&mut self, m: usize) {
        if self.members[m].running.is_some() {
            self.crash_member(m);
        }
        let member = &mut self.members[m];
        let life = member.life;
        self.wanted.remove(&member.id);
        self.last_member += 1;
        self.wanted.insert(self.last_member);
        *member = Member {
            life,
            ..Member::new(self.last_member, Disk::joining())
        };
    }

    /// Ends a fault.
    pub fn mend(&mut self, fault: Fault) {
        match fault {
            Fault::MemberKilled(member) | Fault::DiskError(member) | Fault::DiskLost(member) => {
                self.members[member].fails_next_write = false;
                self.start_member(member);
            }
            Fault::DiskFull(member) => self.space_returns(member),
            Fault::ClockStopped(member) => self.members[member].clock_stopped_us = None,
            // What waited for it happens at the end of the stop.
            Fault::Stopped(_) => {}
            Fault::Cut(one, other) => self.network.mend(one, other),
            Fault::Isolated(party) => {
                for member in 0..self.members.len() {
                    self.network.mend(party, Party::Member(member));
                }
            }
            Fault::SlowDisk(member) => self.members[member].disk_delay_us = DISK_DELAY_US,
            Fault::ClockJumped(member) => self.members[member].clock_error_us = 0,
            Fault::AgentKilled(machine) | Fault::Rebooted(machine) => self.start_agent(machine),
        }
    }

    /// No fault is left. What was broken at this moment is mended now.
    pub fn heal(&mut self) {
        self.has_healed = true;
        self.network.heal();
        self.stopped.clear();
        for m in 0..self.members.len() {
            let member = &mut self.members[m];
            member.disk_delay_us = DISK_DELAY_US;
            member.clock_error_us = 0;
            member.clock_stopped_us = None;
            member.fails_next_write = false;
            self.space_returns(m);
            self.start_member(m);
        }
        for machine in 0..self.machines.len() {
            self.start_agent(machine);
        }
    }
}
