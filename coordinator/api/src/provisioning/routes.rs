//! The HTTP operations for provisioners.

use super::jobs;
use crate::server::operations::Access::Provisioners;
use crate::server::operations::{Routes, routes};
use crate::server::paths;

pub(crate) fn authenticated_routes() -> Routes {
    routes! {
        Provisioners:
        /// Report a pool's jobs on its host cluster, and read which jobs it should have
        /// If `version` is current, the request waits up to a second for a change.
        sync_jobs = POST paths::SYNC_JOBS, Provisioners => jobs::sync;
        /// Claim a job and get its join tokens
        /// A job can be claimed once. A retry with the same idempotency key returns the same tokens while they are unused.
        claim_job = POST paths::CLAIM_JOB, Provisioners => jobs::claim;
    }
}
