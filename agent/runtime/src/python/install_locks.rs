//! One after the other for each key: what two runs want at once is made once.

use crate::Progress;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::{Mutex as Gate, OwnedMutexGuard};

/// Whose turn it is, by key.
#[derive(Debug, Default)]
pub struct InstallLocks {
    locks: Mutex<HashMap<String, Weak<Gate<()>>>>,
}

impl InstallLocks {
    /// Waits for a turn, which ends when it is dropped. Whoever had it before may have left nothing to do.
    pub async fn acquire(&self, key: &str, progress: &Progress) -> OwnedMutexGuard<()> {
        let mutex = self.mutex(key);
        if let Ok(guard) = Arc::clone(&mutex).try_lock_owned() {
            return guard;
        }
        progress.report("waiting for another run to install the same requirements");
        mutex.lock_owned().await
    }

    fn mutex(&self, key: &str) -> Arc<Gate<()>> {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        // Who waits or works keeps the gate: a newcomer with another would work beside them.
        locks.retain(|_, mutex| mutex.strong_count() > 0);
        if let Some(mutex) = locks.get(key).and_then(Weak::upgrade) {
            return mutex;
        }
        let mutex = Arc::new(Gate::new(()));
        locks.insert(key.to_owned(), Arc::downgrade(&mutex));
        mutex
    }
}
