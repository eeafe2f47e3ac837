//! Sets aside ("nominates") nodes for preemptors: runs that wait for the runs they preempted (victims) to exit.
//!
//! Preemptors choose nodes in order, so an earlier preemptor may take the only node that fits a later one. A preemptor
//! that finds no node therefore tries again, choosing before all the others. The new assignment is used if every
//! preemptor still fits.

use crate::placement::{Gang, Inventory, Placer};
use coordinator_core::placement::RankPlacement;
use coordinator_core::runs::Run;
use platform_spec::{RankDemand, RunId};

/// The placement set aside for a waiting run until the runs that it preempted have exited.
pub struct Nomination {
    /// The resources that each rank needs, narrowed to one GPU model if quotas require that.
    pub demand: RankDemand,
    /// The nodes and devices set aside for the run. Empty if the freed capacity is no longer usable.
    pub ranks: Vec<RankPlacement>,
}

/// A waiting run and the runs being preempted for it.
pub struct Preemptor<'a> {
    pub run: &'a Run,
    pub victims: Vec<&'a Run>,
}

/// A pool's placements set aside for runs that preempted others. Each is subtracted from the caller's inventory.
pub struct Nominations<'a> {
    placer: Placer<'a>,
    /// Runs that are stopping for a reason other than preemption.
    leaving: Vec<&'a Run>,
    taken: Vec<(Preemptor<'a>, Nomination)>,
}

impl<'a> Nominations<'a> {
    pub fn new(placer: Placer<'a>, leaving: Vec<&'a Run>) -> Self {
        Self {
            placer,
            leaving,
            taken: Vec::new(),
        }
    }

    /// Sets aside a placement for the first of the run's alternative demands that fits, and returns that demand.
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

    /// Returns each waiting run with the placement that was set aside for it.
    pub fn into_entries(self) -> impl Iterator<Item = (RunId, Nomination)> {
        self.taken
            .into_iter()
            .map(|(preemptor, nominated)| (preemptor.run.id, nominated))
    }

    /// Sets aside the capacity that the runs preempted for this run will free, and other stopping runs' if needed.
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
                let ranks = self.placer.choose(
                    inventory,
                    preemptor.run,
                    variant,
                    Gang::of(preemptor.run, &[]),
                )?;
                let demand = variant.clone();
                Some(Nomination { demand, ranks })
            });
            // Undo the simulated release, because the stopping runs still hold their resources.
            ranks().for_each(|rank| inventory.undo_release(rank));
            nominated
        })?;
        inventory.reallocate(&nominated.demand, &nominated.ranks);
        Some(nominated)
    }

    /// Reassigns the set-aside nodes with this run choosing first. Rolls back unless all the other runs still fit.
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
        // The other runs keep their chosen GPU models, which are already counted against quotas.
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
