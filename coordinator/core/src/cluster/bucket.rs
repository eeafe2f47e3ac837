//! The bucket that stores the files. It is part of the state, so that all coordinators use the same one.

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{BucketRecord, OPERATIONS_LEVEL};
use serde::{Deserialize, Serialize};

/// Choose the bucket, start using it, or renew its owner id. A bucket that is in use cannot be replaced.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetBucket {
    pub bucket: BucketRecord,
}

impl CommandHandler for SetBucket {
    fn feature_level(&self) -> u32 {
        OPERATIONS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let current = state.cluster.bucket.as_ref().filter(|one| one.is_in_use);
        if let Some(current) =
            current.filter(|one| one.url != self.bucket.url || !self.bucket.is_in_use)
        {
            let message = format!("the files are already stored in {}", current.url);
            return Err(Rejection::new(RejectionKind::Conflict, message));
        }
        state.cluster.bucket = Some(self.bucket.clone());
        Ok(vec![Event::ClusterChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.bucket.url.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("in_use", &self.bucket.is_in_use)
    }
}

impl State {
    /// Sets the bucket of a state that is being restored from a backup.
    pub fn restore_bucket(&mut self, bucket: Option<BucketRecord>) {
        self.cluster.bucket = bucket;
    }
}
