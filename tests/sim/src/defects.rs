//! Defects that can be planted, each a mistake that somebody has made in a system like this one. A
//! simulator that does not find them proves nothing by finding none.

use clap::ValueEnum;
use coordinator_core::commands;
use coordinator_core::commands::{Command, QuotaChange};
use coordinator_core::state::State;
use platform_spec::PoolName;

/// One planted defect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Defect {
    /// A coordinator sends before its disk has confirmed.
    SendBeforePersist,
    /// A disk confirms a write and forgets it.
    LyingDisk,
    /// A command takes effect at the time of each member's own clock.
    LocalClock,
    /// A new leader believes what it heard of agents when it led before.
    StaleHeartbeats,
    /// A node is believed dead when its session breaks.
    LostWithItsSession,
    /// An agent goes on when its lease is over.
    UnfencedAgent,
    /// Reports count whatever epoch they are of.
    EpochUnchecked,
    /// An agent tells of an end once, and not again on its next session.
    EndToldOnce,
    /// An agent that starts again does not look for what it had started.
    ForgetfulAgent,
    /// An agent starts once more what it is told of once more.
    StartedAgain,
    /// A client asks again with another key.
    NewKeyForRetry,
    /// A read is answered by whatever a member has applied.
    StaleRead,
    /// A coordinator tells a watcher who comes back only of what happens from now on.
    WatchBeginsNow,
    /// A coordinator that lags tells a watcher once more what he knows from another.
    WatchRepeats,
    /// A record is left out on its way to the books.
    RecordDropped,
    /// A ledger row is booked again when it is sent again.
    LedgerRowDoubled,
    /// A run's end is booked without what it held.
    LedgerRowHalved,
    /// A snapshot is saved and says that it holds one entry more than it does.
    SnapshotAhead,
    /// A node lists one of its devices under two names.
    DeviceListedTwice,
    /// Quota is not looked at again when a plan is applied.
    QuotaUnchecked,
    /// Budgets are not looked at again when a plan is applied.
    BudgetUnchecked,
    /// A coordinator writes the cost tag that a user has left out.
    TagFilledIn,
    /// An audit entry reaches the books with another actor.
    AuditRewritten,
    /// A file is copied at its upload, and never again.
    FilesNotRepaired,
    /// A coordinator is removed although it has the last copy of a file.
    LastCopyRemoved,
}

impl Defect {
    /// Every one.
    pub fn all() -> &'static [Self] {
        Self::value_variants()
    }

    /// What a leader takes out of the way before it proposes a plan, and puts back after it: a state that
    /// checks nothing cannot be had without another state than the real one, and this comes to the same.
    pub fn bypass_commands(self, state: &State) -> Vec<(Command, Command)> {
        match self {
            Self::QuotaUnchecked => {
                let pool = PoolName::default_pool();
                let tenants = state.tenants().values();
                let pairs = tenants.filter_map(|tenant| {
                    let quota = tenant.quota((&pool).into())?;
                    let restored = QuotaChange {
                        tenant: tenant.name.clone(),
                        pool: pool.clone(),
                        model: None,
                        gpu_milli: Some(quota.quota_milli),
                        limit_milli: quota.limit_milli,
                        lend_milli: quota.lend_milli,
                    };
                    let lifted = QuotaChange {
                        gpu_milli: None,
                        limit_milli: None,
                        lend_milli: None,
                        ..restored.clone()
                    };
                    Some((Command::SetQuota(lifted), Command::SetQuota(restored)))
                });
                pairs.collect()
            }
            Self::BudgetUnchecked => {
                let budgets = state.budgets().map(|account| &account.budget);
                budgets
                    .map(|budget| {
                        let name = budget.name.clone();
                        let budget = Box::new(budget.clone());
                        (
                            Command::RemoveBudget(commands::RemoveBudget { name }),
                            Command::SetBudget(commands::SetBudget { budget }),
                        )
                    })
                    .collect()
            }
            _ => Vec::new(),
        }
    }
}
