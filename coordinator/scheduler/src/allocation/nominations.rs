//! Where runs that await others' end will start.
//!
//! Each chooses in its turn, beside those before it. One of those may have chosen the only node on which a later one
//! fits, whose victims would then have been stopped in vain. So a run that finds no seat chooses again before all others,
//! and that stands if they all find seats too.

use crate::placement::{Gang, Inventory};
use coordinator_core::placement::MemberPlacement;
use coordinator_core::runs::Run;
use platform_spec::{MemberDemand, RunId};

/// What a run will have once others have left.
pub struct Awaited {
    /// As what it is tried.
    pub demand: MemberDemand,
    /// Where; nowhere if what was stopped for it is of no use any more.
    pub members: Vec<MemberPlacement>,
}

/// A waiting run, and those that are stopping for it.
pub struct Claimant<'a> {
    pub run: &'a Run,
    pub victims: Vec<&'a Run>,
}

/// The seats of one pool. Each is taken out of the room that is passed in.
pub struct Seats<'a> {
    /// Runs that leave for nobody.
    leaving: Vec<&'a Run>,
    taken: Vec<(Claimant<'a>, Awaited)>,
}

impl<'a> Seats<'a> {
    pub fn new(leaving: Vec<&'a Run>) -> Self {
        Self {
            leaving,
            taken: Vec::new(),
        }
    }

    /// Seats a run in the first of these ways that has room, and says in which.
    pub fn seat(
        &mut self,
        room: &mut Inventory,
        claimant: Claimant<'a>,
        ways: &[MemberDemand],
    ) -> Option<MemberDemand> {
        let seat = self
            .take(room, &claimant, ways)
            .or_else(|| self.take_first(room, &claimant, ways))?;
        let demand = seat.demand.clone();
        self.taken.push((claimant, seat));
        Some(demand)
    }

    /// Every run that has a seat.
    pub fn into_awaited(self) -> impl Iterator<Item = (RunId, Awaited)> {
        self.taken
            .into_iter()
            .map(|(claimant, seat)| (claimant.run.id, seat))
    }

    /// Takes what a run will have once these have left: its victims, and if they are not enough those who leave for nobody.
    fn take(
        &self,
        room: &mut Inventory,
        claimant: &Claimant<'_>,
        ways: &[MemberDemand],
    ) -> Option<Awaited> {
        let leaving = Some(&self.leaving[..]).filter(|leaving| !leaving.is_empty());
        let seat = std::iter::once(&[][..]).chain(leaving).find_map(|others| {
            let members = || {
                claimant
                    .victims
                    .iter()
                    .chain(others)
                    .flat_map(|run| run.live_members())
            };
            members().for_each(|member| room.release(member));
            let seat = ways.iter().find_map(|way| {
                let members = room.choose(way, Gang::of(claimant.run, &[]))?;
                let demand = way.clone();
                Some(Awaited { demand, members })
            });
            // They have not left yet.
            members().for_each(|member| room.hold_again(member));
            seat
        })?;
        room.take_back(&seat.demand, &seat.members);
        Some(seat)
    }

    /// Lets a run choose before all that are seated. Nothing changes unless they all find seats again.
    fn take_first(
        &mut self,
        room: &mut Inventory,
        claimant: &Claimant<'_>,
        ways: &[MemberDemand],
    ) -> Option<Awaited> {
        if claimant.victims.is_empty() || self.taken.is_empty() {
            return None;
        }
        for (_, seat) in &self.taken {
            room.give_back(&seat.demand, &seat.members);
        }
        // The others keep their ways, by which quotas have counted them.
        let others = self
            .taken
            .iter()
            .map(|(other, seat)| (other, std::slice::from_ref(&seat.demand)));
        let order = std::iter::once((claimant, ways)).chain(others);
        let seats: Vec<Awaited> = order
            .map_while(|(one, ways)| self.take(room, one, ways))
            .collect();
        if seats.len() <= self.taken.len() {
            for seat in &seats {
                room.give_back(&seat.demand, &seat.members);
            }
            for (_, seat) in &self.taken {
                room.take_back(&seat.demand, &seat.members);
            }
            return None;
        }
        let mut seats = seats.into_iter();
        let own = seats.next();
        for ((_, seat), new) in self.taken.iter_mut().zip(seats) {
            *seat = new;
        }
        own
    }
}
