//! Who gets which devices next: [`plan`] proposes, [`crate::state::State::apply`] decides.
//!
//! Reads the state and changes nothing. A plan may be stale or cut short without harm, for every
//! item is checked again when it is applied. In each pool runs for which others were stopped come first,
//! then what is within a guarantee, then what borrows ([`pass`]); what is guaranteed and finds no room
//! takes it back from whoever has borrowed it ([`claims`]), and nobody else starts where it will. Where members go is [`place`]'s.
//! In a pool that shares time, small runs move to make room for a larger one ([`moves`]).
//!
//! A run that names several pools starts in the first of them that has room: every pool is looked at for
//! those that name it first, then for those that name one before it, and so on. Others give way to it, and
//! devices are kept for it, in its first pool alone, and nobody is stopped for one that has room elsewhere.
//!
//! A run of the front that finds no room for too long has devices kept for it ([`reserve`]), and others
//! use them until they are complete.
//!
//! Deliberately lacks a memory of its own: the same state and time give the same plan on every machine.
//! What a [`Planner`] keeps between plans it only keeps so as not to derive it again.

mod absent;
mod claims;
pub mod decisions;
mod elsewhere;
mod estimate;
mod explain;
mod fairness;
mod forecast;
mod held;
mod idle;
mod kept;
mod models;
mod moves;
mod order;
mod outlook;
mod pass;
pub mod place;
mod planner;
mod reach;
mod reserve;
mod seats;
pub mod stalls;
mod trial;
mod turns;

pub use absent::explain as explain_absent_nodes;
pub use estimate::{Durations, Estimate, estimate};
pub use explain::{Tier, Waiting, explain, explain_spec, held, pool_with_room};
pub use forecast::{Start, preempted_by, start_of};
pub use idle::{IdleWatch, Reading, UNREAD_AFTER_US};
pub use outlook::{Change, GivesWay, Holder, Outlook, Position, Until, outlook};
pub use planner::Planner;
pub use reserve::{BEYOND_LIMIT_US, MOST_RESERVATIONS, Reservation};
pub use trial::Trial;

use crate::model::RunId;
use crate::state::{Placement, Preemption, State};

/// Placements proposed in one plan at most: one log entry stays small, and the next plan sees what
/// became of them.
pub const MOST_PLACEMENTS: usize = 256;

/// Lines of one tenant that may find no room in one pool before the pass gives up on that tenant. Each
/// costs a look at the pool; people ask for a few dozen different shapes.
pub const MOST_LINES_REFUSED: usize = 256;

/// Proposed changes, not yet fact.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// Devices for waiting runs.
    pub placements: Vec<Placement>,
    /// Runs to be stopped and queued again, so that others can start.
    pub preemptions: Vec<Preemption>,
    /// Devices kept for runs that wait: nobody behind them in the order was placed there who would
    /// not be gone in time.
    pub reservations: Vec<Reservation>,
    /// When to plan again even if nothing changes until then: a run that is left alone for its first
    /// while may be stopped from then on, and one that is held may be tried again.
    pub again_at_us: Option<u64>,
}

impl Plan {
    /// Whether it proposes nothing.
    pub fn is_empty(&self) -> bool {
        self.placements.is_empty() && self.preemptions.is_empty()
    }

    /// Whether it gives a run devices, in whatever pool.
    fn places(&self, run: RunId) -> bool {
        self.placements.iter().any(|placed| placed.run == run)
    }

    fn look_again_at(&mut self, at_us: u64) {
        keep_earliest(&mut self.again_at_us, at_us);
    }
}

fn keep_earliest(earliest_us: &mut Option<u64>, at_us: u64) {
    *earliest_us = Some(earliest_us.map_or(at_us, |other_us| other_us.min(at_us)));
}

/// Proposes devices for waiting runs, and which runs give way to them. Who plans often keeps a
/// [`Planner`], which proposes the same and does not read every node each time.
pub fn plan(state: &State, now_us: u64) -> Plan {
    Planner::default().plan(state, now_us)
}
