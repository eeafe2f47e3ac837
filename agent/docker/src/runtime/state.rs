//! The state that the tasks of the Docker runtime share.

use crate::container::spec::{Limits, PreparedImage};
use crate::daemon::client::Daemon;
use crate::environments::Environments;
use crate::image_cache::PulledImages;
use crate::labels::Owner;
use agent_core::{Key, Observation, Signal};
use agent_runtime::attempt::Attempt;
use agent_runtime::{NodeContext, RuntimeEvent};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::runtime::Handle;

#[derive(Debug)]
pub(crate) struct Shared {
    pub(super) context: Arc<NodeContext>,
    pub(super) daemon: Daemon,
    pub(super) owner: Owner,
    /// Where other nodes reach the networks that it lays for gangs; absent: it can lay none.
    pub(super) gang_address: Option<IpAddr>,
    pub(super) environments: Environments,
    pub(super) pulled: PulledImages,
    /// Names of those that are here; absent: the engine has yet to say.
    pub(super) images: Mutex<Option<Arc<BTreeSet<String>>>>,
    /// Ids of the images that members need until they are forgotten.
    pub(super) pinned: Mutex<BTreeMap<Key, String>>,
    /// What attempts are started from that are prepared, until they are forgotten.
    pub(super) prepared: Mutex<BTreeMap<Key, PreparedImage>>,
    pub(super) ranks: Mutex<BTreeMap<Key, RankState>>,
    /// What containers are not kept from, and why.
    pub(super) health_warning: Mutex<Option<String>>,
    pub(super) handle: Handle,
}

/// What is known of a member whose start was asked for.
#[derive(Debug, Clone)]
pub(crate) enum RankState {
    /// The engine is being asked; a signal that comes meanwhile is sent once it lives.
    Starting { pending: Option<Signal> },
    /// It lives.
    Running {
        process: u32,
        observation: Observation,
        /// The attempt's.
        folder: PathBuf,
    },
    /// It has ended, and this was said.
    Ended { observation: Observation },
}

impl Shared {
    pub(super) fn ranks(&self) -> MutexGuard<'_, BTreeMap<Key, RankState>> {
        self.ranks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn prepared(&self) -> MutexGuard<'_, BTreeMap<Key, PreparedImage>> {
        self.prepared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn images(&self) -> MutexGuard<'_, Option<Arc<BTreeSet<String>>>> {
        self.images.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn pinned(&self) -> MutexGuard<'_, BTreeMap<Key, String>> {
        self.pinned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn report(&self, key: Key, observation: Observation) {
        // The supervisor is gone only when the agent ends; nobody is left to tell.
        let _ = self.context.events.send(RuntimeEvent { key, observation });
    }

    pub(super) fn limits(&self, attempt: &Attempt) -> Limits {
        Limits::of(
            &attempt.assignment,
            self.context.devices,
            &self.daemon.capabilities(),
        )
    }
}
