//! Where runs that await others' end will start.
//!
//! Each chooses in its turn, beside those before it. One of those may have chosen the only node on which a later one
//! fits, whose victims would then have been stopped in vain. So a run that finds no seat chooses again before all others,
//! and that stands if they all find seats too.

use crate::placement::{Gang, Inventory};
use coordinator_core::placement::RankPlacement;
use coordinator_core::runs::Run;
use platform_spec::{RankDemand, RunId};

/// What a run will have once others have left.
pub struct Nomination {
    /// As what it is tried.
    pub demand: RankDemand,
    /// Where; nowhere if what was stopped for it is of no use any more.
    pub ranks: Vec<RankPlacement>,
}

/// A waiting run, and those that are stopping for it.
pub struct Preemptor<'a> {
    pub run: &'a Run,
    pub victims: Vec<&'a Run>,
}

/// The seats of one pool. Each is taken out of the room that is passed in.
pub struct Nominations<'a> {
    /// Runs that leave for nobody.
    leaving: Vec<&'a Run>,
    taken: Vec<(Preemptor<'a>, Nomination)>,
}

impl<'a> Nominations<'a> {
    pub fn new(leaving: Vec<&'a Run>) -> Self {
        Self {
            leaving,
            taken: Vec::new(),
        }
    }

    /// Seats a run in the first of these ways that has room, and says in which.
    pub fn nominate(
        &mut self,
        inventory: &mut Inventory,
        preemptor: Preemptor<'a>,
        variants: &[RankDemand],
    ) -> Option<RankDemand> {
        let nominated = self
            .take(inventory, &preemptor, variants)
            .or_else(|| self.take_first(inventory, &preemptor, variants))?;
        let demand = nominated.demand.clone();
        self.taken.push((preemptor, nominated));
        Some(demand)
    }

    /// Every run that has a seat.
    pub fn into_entries(self) -> impl Iterator<Item = (RunId, Nomination)> {
        self.taken
            .into_iter()
            .map(|(preemptor, nominated)| (preemptor.run.id, nominated))
    }

    /// Takes what a run will have once these have left: its victims, and if they are not enough those who leave for nobody.
    fn take(
        &self,
        inventory: &mut Inventory,
        preemptor: &Preemptor<'_>,
        variants: &[RankDemand],
    ) -> Option<Nomination> {
        let leaving = Some(&self.leaving[..]).filter(|leaving| !leaving.is_empty());
        let nominated = std::iter::once(&[][..]).chain(leaving).find_map(|others| {
            let ranks = || {
                preemptor
                    .victims
                    .iter()
                    .chain(others)
                    .flat_map(|run| run.live_ranks())
            };
            ranks().for_each(|rank| inventory.release(rank));
            let nominated = variants.iter().find_map(|variant| {
                let ranks = inventory.choose(variant, Gang::of(preemptor.run, &[]))?;
                let demand = variant.clone();
                Some(Nomination { demand, ranks })
            });
            // They have not left yet.
            ranks().for_each(|rank| inventory.undo_release(rank));
            nominated
        })?;
        inventory.reallocate(&nominated.demand, &nominated.ranks);
        Some(nominated)
    }

    /// Lets a run choose before all that are seated. Nothing changes unless they all find seats again.
    fn take_first(
        &mut self,
        inventory: &mut Inventory,
        preemptor: &Preemptor<'_>,
        variants: &[RankDemand],
    ) -> Option<Nomination> {
        if preemptor.victims.is_empty() || self.taken.is_empty() {
            return None;
        }
        for (_, nominated) in &self.taken {
            inventory.deallocate(&nominated.demand, &nominated.ranks);
        }
        // The others keep their ways, by which quotas have counted them.
        let others = self
            .taken
            .iter()
            .map(|(other, nominated)| (other, std::slice::from_ref(&nominated.demand)));
        let order = std::iter::once((preemptor, variants)).chain(others);
        let nominations: Vec<Nomination> = order
            .map_while(|(one, variants)| self.take(inventory, one, variants))
            .collect();
        if nominations.len() <= self.taken.len() {
            for nominated in &nominations {
                inventory.deallocate(&nominated.demand, &nominated.ranks);
            }
            for (_, nominated) in &self.taken {
                inventory.reallocate(&nominated.demand, &nominated.ranks);
            }
            return None;
        }
        let mut nominations = nominations.into_iter();
        let own = nominations.next();
        for ((_, nominated), new) in self.taken.iter_mut().zip(nominations) {
            *nominated = new;
        }
        own
    }
}
