//! Cluster membership: addresses, feature levels and credentials. Raft decides which coordinators vote.

use super::types::{
    Cluster, Coordinator, CredentialHolder, JoinToken, Joiner, MAX_JOIN_TOKEN_TTL_US,
};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{Epoch, NodeName};

/// Maximum length of `HOST:PORT`, enough for a host name of 253 characters.
const MAX_ADDRESS_BYTES: usize = 260;

impl State {
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Clears the membership, so that this state can seed a new cluster. Nodes stay members if it has the same CA.
    pub fn leave_cluster(&mut self, keeps_ca: bool) {
        let mut old = std::mem::take(&mut self.cluster);
        if keeps_ca {
            old.credentials
                .retain(|_, holder| matches!(holder, CredentialHolder::Agent { .. }));
            (self.cluster.credentials, self.cluster.ca) = (old.credentials, old.ca);
        }
    }

    /// Prepares a state that was restored from a backup or a truncated log.
    ///
    /// Nodes, the database and calendars may still refer to ids and epochs from the lost entries, so counters skip ahead.
    /// No node gets new work until its agent reconnects.
    pub fn reset_after_restore(&mut self, now_us: u64) {
        // Use the time in microseconds as the next epoch. No cluster issues epochs fast enough to have reached it.
        self.next_epoch = self.next_epoch.max(now_us);
        self.storage.reset_after_restore();
        self.next_run = next_id_after_restore(self.next_run);
        self.support.last_request = next_id_after_restore(self.support.last_request);
        self.support.last_entry = next_id_after_restore(self.support.last_entry);
        for node in self.nodes.values_mut() {
            node.is_unheard = node.has_agent() && !node.is_lost();
        }
        self.reset_provisioned_pools(now_us);
        self.reindex();
    }

    /// Advances the counter of epochs (the fencing tokens of attempts) past an epoch that an agent has seen.
    pub(crate) fn advance_epoch(&mut self, epoch: Epoch) -> ApplyResult {
        // Reject an implausibly high epoch, which could exhaust the counter. Epochs never exceed the time in
        // microseconds, so allow that plus an hour of clock skew.
        let latest = self.time_us.saturating_add(3_600 * 1_000_000);
        if epoch.0 > latest {
            return Err(
                Rejection::invalid(format!("epoch {} was never granted", epoch.0))
                    .allowed(format!("up to {latest}")),
            );
        }
        self.next_epoch = self.next_epoch.max(epoch.0 + 1);
        Ok(vec![Event::ClusterChanged])
    }

    pub(super) fn bootstrap_cluster(
        &mut self,
        address: &str,
        feature_level: u32,
        credential: &str,
    ) -> ApplyResult {
        if !self.cluster.coordinators.is_empty() {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                "the cluster already has coordinators",
            )
            .hint("add a coordinator with: platform coordinator join ADDRESS --token TOKEN"));
        }
        check_address(address)?;
        self.admit_coordinator(1, address, feature_level, credential);
        Ok(vec![Event::Joined {
            credential: credential.to_owned(),
            coordinator: Some(1),
        }])
    }

    pub(super) fn create_join_token(&mut self, hash: &str, token: &JoinToken) -> ApplyResult {
        if token.expires_us <= self.time_us
            || token.expires_us > self.time_us + MAX_JOIN_TOKEN_TTL_US
        {
            return Err(
                Rejection::invalid("the join token's expiry is out of range")
                    .allowed("1 s to 1 h from now"),
            );
        }
        let now_us = self.time_us;
        let tokens = &mut self.cluster.join_tokens;
        tokens.retain(|_, token| token.expires_us > now_us);
        tokens.insert(hash.to_owned(), token.clone());
        Ok(vec![Event::ClusterChanged])
    }

    /// Adds a coordinator or agent to the cluster, and consumes its join token.
    pub(crate) fn join(
        &mut self,
        hash: &str,
        credential: &str,
        address: Option<&str>,
        feature_level: u32,
    ) -> ApplyResult {
        let unknown = || {
            Rejection::refused("the join token is unknown, used or expired").hint(
                "ask a platform administrator for a new one: platform cluster token --role coordinator|agent",
            )
        };
        let token = self.cluster.join_tokens.get(hash).ok_or_else(unknown)?;
        if token.expires_us <= self.time_us {
            return Err(unknown());
        }
        let joined = match (&token.joiner, address) {
            (Joiner::Agent { node }, None) => {
                let holder = CredentialHolder::Agent { node: node.clone() };
                // Revoke the credential of the node's previous agent.
                self.cluster.credentials.retain(|_, other| *other != holder);
                let credentials = &mut self.cluster.credentials;
                credentials.insert(credential.to_owned(), holder);
                let node = node.clone();
                self.replace_agent(&node);
                None
            }
            (Joiner::Coordinator, Some(address)) => {
                check_address(address)?;
                let coordinators = &self.cluster.coordinators;
                if let Some((id, _)) = coordinators
                    .iter()
                    .find(|(_, other)| other.address == address)
                {
                    return Err(Rejection::new(
                        RejectionKind::Conflict,
                        format!("address {address} is already used by coordinator {id}"),
                    )
                    .hint(format!(
                        "if that coordinator is permanently gone: platform cluster remove {id}"
                    )));
                }
                if feature_level < self.cluster.feature_level {
                    return Err(Rejection::refused(format!(
                        "this version supports feature level {feature_level}, but the cluster is at {}",
                        self.cluster.feature_level
                    ))
                    .hint("install the version that the other coordinators run"));
                }
                let id = self.cluster.last_coordinator + 1;
                self.admit_coordinator(id, address, feature_level, credential);
                Some(id)
            }
            (Joiner::Agent { .. }, Some(_)) => {
                return Err(Rejection::refused("this join token is for an agent")
                    .hint("platform cluster token --role coordinator"));
            }
            (Joiner::Coordinator, None) => {
                return Err(Rejection::refused("this join token is for a coordinator")
                    .hint("platform cluster token --role agent --node NAME"));
            }
        };
        self.cluster.join_tokens.remove(hash);
        Ok(vec![Event::Joined {
            credential: credential.to_owned(),
            coordinator: joined,
        }])
    }

    fn admit_coordinator(&mut self, id: u64, address: &str, feature_level: u32, credential: &str) {
        let coordinator = Coordinator {
            address: address.to_owned(),
            feature_level,
            joined_us: self.time_us,
        };
        self.cluster.last_coordinator = id;
        self.cluster.coordinators.insert(id, coordinator);
        let credentials = &mut self.cluster.credentials;
        credentials.insert(credential.to_owned(), CredentialHolder::Coordinator { id });
        self.raise_feature_level();
    }

    pub(super) fn set_coordinator(
        &mut self,
        id: u64,
        address: &str,
        feature_level: u32,
    ) -> ApplyResult {
        check_address(address)?;
        let coordinator = self
            .cluster
            .coordinators
            .get_mut(&id)
            .ok_or_else(|| unknown_coordinator(id))?;
        coordinator.address = address.to_owned();
        coordinator.feature_level = feature_level;
        self.raise_feature_level();
        Ok(vec![Event::ClusterChanged])
    }

    /// Switches the state machine to the behaviour of feature level `level`, starting with the next log entry.
    pub(super) fn adopt_rules(&mut self, level: u32) -> Vec<Event> {
        if level <= self.rules {
            return Vec::new();
        }
        self.start_confirmation_limit(level);
        self.notifications.add_new_default_topics(self.rules, level);
        self.rules = level;
        if level >= platform_spec::QUOTAS_LEVEL {
            self.update_share_ranges();
            self.reprice_live_grants(self.time_us);
        }
        // Update every pool's queue, because the time at which a queued run becomes overdue depends on the feature
        // level.
        for pool in self.pools.keys().cloned().collect::<Vec<_>>() {
            self.reorder_pool(&pool);
        }
        vec![Event::ClusterChanged]
    }

    /// Returns the feature level whose rules are in effect.
    pub fn rules(&self) -> u32 {
        self.rules
    }

    /// Raises the feature level to the highest that all coordinators support. The level is never lowered, because
    /// existing log entries may depend on it.
    fn raise_feature_level(&mut self) {
        let coordinators = self.cluster.coordinators.values();
        let supported = coordinators.map(|one| one.feature_level).min().unwrap_or(0);
        self.cluster.feature_level = self.cluster.feature_level.max(supported);
    }

    pub(super) fn remove_coordinator(&mut self, id: u64) -> ApplyResult {
        if self.cluster.coordinators.remove(&id).is_none() {
            return Err(unknown_coordinator(id));
        }
        let holder = CredentialHolder::Coordinator { id };
        self.cluster.credentials.retain(|_, other| *other != holder);
        self.raise_feature_level();
        Ok(vec![Event::ClusterChanged])
    }

    /// Removes all coordinators except `survivor`.
    pub(super) fn recover_cluster(&mut self, survivor: u64) -> ApplyResult {
        if !self.cluster.coordinators.contains_key(&survivor) {
            return Err(unknown_coordinator(survivor));
        }
        let cluster = &mut self.cluster;
        cluster.coordinators.retain(|id, _| *id == survivor);
        cluster.credentials.retain(|_, holder| match holder {
            CredentialHolder::Coordinator { id } => *id == survivor,
            CredentialHolder::Agent { .. } => true,
        });
        self.raise_feature_level();
        Ok(vec![Event::ClusterChanged])
    }

    /// Revokes the credential of a node's agent, even if its certificate is still valid.
    pub(super) fn revoke_agent(&mut self, node: &NodeName) -> ApplyResult {
        let holder = CredentialHolder::Agent { node: node.clone() };
        let credentials = &mut self.cluster.credentials;
        let before = credentials.len();
        credentials.retain(|_, other| *other != holder);
        if credentials.len() == before {
            return Err(Rejection::new(
                RejectionKind::NotFound,
                format!("no agent has joined as node {node}"),
            )
            .hint("see the nodes with: platform nodes list"));
        }
        Ok(vec![Event::ClusterChanged])
    }
}

/// Returns the first ID after a restore, high enough to be unused even if lost log entries raised IDs tenfold.
fn next_id_after_restore(id: u64) -> u64 {
    const MIN_ID: u64 = 10_000;
    let power = id.checked_ilog10().unwrap_or(0) + 2;
    10_u64.saturating_pow(power).max(MIN_ID)
}

fn unknown_coordinator(id: u64) -> Rejection {
    Rejection::new(
        RejectionKind::NotFound,
        format!("coordinator {id} does not exist"),
    )
    .hint("see the coordinators with: platform cluster status")
}

/// Checks that `address` has the form `HOST:PORT`.
pub fn check_address(address: &str) -> Result<(), Rejection> {
    let is_valid = address.len() <= MAX_ADDRESS_BYTES
        && address.rsplit_once(':').is_some_and(|(host, port)| {
            let is_host = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte);
            !host.is_empty()
                && host.bytes().all(is_host)
                && port.parse::<u16>().is_ok_and(|port| port > 0)
        });
    if is_valid {
        return Ok(());
    }
    Err(Rejection::invalid(format!("{address:?} is not an address")).allowed("HOST:PORT"))
}
