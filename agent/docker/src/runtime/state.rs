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
    /// This node's VXLAN endpoint, or `None` if it cannot create gang networks.
    pub(super) gang_address: Option<IpAddr>,
    pub(super) environments: Environments,
    pub(super) pulled: PulledImages,
    /// Local image names, or `None` until the daemon has listed them.
    pub(super) images: Mutex<Option<Arc<BTreeSet<String>>>>,
    /// The image id of each rank, protected from removal while the rank exists.
    pub(super) pinned: Mutex<BTreeMap<Key, String>>,
    pub(super) prepared: Mutex<BTreeMap<Key, PreparedImage>>,
    pub(super) ranks: Mutex<BTreeMap<Key, RankState>>,
    /// Set if the firewall rules could not be installed.
    pub(super) health_warning: Mutex<Option<String>>,
    pub(super) handle: Handle,
}

/// State of a rank whose start was requested.
#[derive(Debug, Clone)]
pub(crate) enum RankState {
    /// The start is in flight. A signal received meanwhile is sent once the container runs.
    Starting {
        pending: Option<Signal>,
    },
    Running {
        process: u32,
        observation: Observation,
        folder: PathBuf,
    },
    Ended {
        observation: Observation,
    },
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
        // Ignore send errors, which occur only while the agent shuts down.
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
