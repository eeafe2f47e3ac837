//! Injectable defects, modelled on real bugs in similar systems. They verify that the simulator can detect bugs.

use clap::ValueEnum;
use coordinator_core::commands;
use coordinator_core::commands::{Command, QuotaChange};
use coordinator_core::state::State;
use platform_spec::PoolName;

/// A defect to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Defect {
    /// A coordinator sends messages before its write is durable.
    SendBeforePersist,
    /// A disk acknowledges a write and then loses it.
    LyingDisk,
    /// Each member applies commands with its local time instead of the log's timestamp.
    LocalClock,
    /// A new leader reuses heartbeat times from its previous term.
    StaleHeartbeats,
    /// A node is declared lost as soon as its session closes.
    LostWithItsSession,
    /// An agent keeps its processes running after its lease expires.
    UnfencedAgent,
    /// A coordinator accepts an agent's report about an outdated attempt (a stale epoch).
    EpochUnchecked,
    /// An agent does not resend exit reports after reconnecting.
    EndToldOnce,
    /// A restarted agent does not adopt its running processes.
    ForgetfulAgent,
    /// An agent starts a second process when an assignment is redelivered.
    StartedAgain,
    /// A client retries with a new idempotency key.
    NewKeyForRetry,
    /// A coordinator serves reads from its local state without checking that it is up to date (Raft's read index).
    StaleRead,
    /// A resumed watch skips the events that the watcher missed.
    WatchBeginsNow,
    /// A lagging coordinator resends events that the watcher has already seen.
    WatchRepeats,
    /// An outbox record is dropped during export.
    RecordDropped,
    /// A redelivered ledger row is stored twice.
    LedgerRowDoubled,
    /// A ledger row is stored with less usage than the run had.
    LedgerRowHalved,
    /// A snapshot's index is one higher than the last entry it contains.
    SnapshotAhead,
    /// A node lists one of its devices under two names.
    DeviceListedTwice,
    /// Quotas are not rechecked when a plan is applied.
    QuotaUnchecked,
    /// Budgets are not rechecked when a plan is applied.
    BudgetUnchecked,
    /// A coordinator fills in a missing cost tag instead of rejecting the run.
    TagFilledIn,
    /// An audit entry's actor is altered during export.
    AuditRewritten,
    /// Files are replicated on upload but never repaired.
    FilesNotRepaired,
    /// A coordinator is removed although it has the last copy of a file.
    LastCopyRemoved,
    /// Garbage collection ignores that a stored file was uploaded again.
    ReuseUnnoticed,
    /// An upload of a deleted file leaves its tombstone in place.
    TombstoneKept,
    /// The cluster stays on the rules of feature level 21, under which a replacement replica is a new batch run.
    ReplicasAsBatchRuns,
    /// The cluster stays on the rules of feature level 22, under which a quota counts only compute shares.
    QuotaOfComputeOnly,
    /// The leader notifies nobody of a lasting outage.
    OutageNotNotified,
}

impl Defect {
    pub fn all() -> &'static [Self] {
        Self::value_variants()
    }

    /// Returns command pairs that lift a limit before a plan is proposed and restore it afterwards. This simulates a
    /// missing check without modifying the production state machine.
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
