//! Quotas, priorities, placement and preemption.

mod decisions;
mod explain;
mod fair_share;
mod gangs;
mod gpu_models;
mod gpu_sharing;
mod ordering;
mod pools;
mod priorities;
mod quotas;
mod reclaim;
mod replay;
mod topology;
