//! Serializes installs per key, so that concurrent runs build an environment only once.

use crate::Progress;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::{Mutex as Gate, OwnedMutexGuard};

/// A set of async locks, one per key.
#[derive(Debug, Default)]
pub struct InstallLocks {
    locks: Mutex<HashMap<String, Weak<Gate<()>>>>,
}

impl InstallLocks {
    /// Acquires the install lock for `key`. The task that held it before may already have built the environment.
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
        // Drop only mutexes that nobody holds or waits for, so that a key never has two mutexes.
        locks.retain(|_, mutex| mutex.strong_count() > 0);
        if let Some(mutex) = locks.get(key).and_then(Weak::upgrade) {
            return mutex;
        }
        let mutex = Arc::new(Gate::new(()));
        locks.insert(key.to_owned(), Arc::downgrade(&mutex));
        mutex
    }
}
