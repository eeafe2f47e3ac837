//! One after the other for each key: what two runs want at once is made once.

use crate::Progress;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::{Mutex as Gate, OwnedMutexGuard};

/// Whose turn it is, by key.
#[derive(Debug, Default)]
pub struct Turns {
    gates: Mutex<HashMap<String, Weak<Gate<()>>>>,
}

impl Turns {
    /// Waits for a turn, which ends when it is dropped. Whoever had it before may have left nothing to do.
    pub async fn take(&self, key: &str, progress: &Progress) -> OwnedMutexGuard<()> {
        let gate = self.gate(key);
        if let Ok(turn) = Arc::clone(&gate).try_lock_owned() {
            return turn;
        }
        progress.report("waiting for another run to install the same requirements");
        gate.lock_owned().await
    }

    fn gate(&self, key: &str) -> Arc<Gate<()>> {
        let mut gates = self.gates.lock().unwrap_or_else(PoisonError::into_inner);
        // Who waits or works keeps the gate: a newcomer with another would work beside them.
        gates.retain(|_, gate| gate.strong_count() > 0);
        if let Some(gate) = gates.get(key).and_then(Weak::upgrade) {
            return gate;
        }
        let gate = Arc::new(Gate::new(()));
        gates.insert(key.to_owned(), Arc::downgrade(&gate));
        gate
    }
}
