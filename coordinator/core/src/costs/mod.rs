//! Prices, ledger rows and wasted GPU time.

mod charges;
mod clock_jumps;
mod history;
mod host_resources;
mod ledger;
mod memory_shares;
mod meters;
mod overhead;
mod prices;
mod rules;
mod waste;

pub use charges::*;
pub use history::*;
pub use ledger::*;
pub(crate) use meters::NodeMeter;
pub use waste::*;
