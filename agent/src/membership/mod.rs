//! This node's standing in a cluster: its key, its certificate, and where the coordinators are.
//!
//! It lies in `member/` beneath the agent's folder, readable by its owner alone. A certificate holds for
//! a day and is renewed at half of it; a node that was off for longer joins again.

pub(crate) mod agent_key;

use agent_host::clock;
use agent_host::crash_points::around;
use agent_host::disk::replace_private;
use platform_proto::http::{RenewalAnswer, RenewalRequest};
use platform_transport::{
    Backoff, CallError, Connector, Identity, JoinToken, LIFETIME, Party, Request, SERVER_NAME,
    TransportError, call, client_config, connector,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio_util::sync::CancellationToken;

const FILE: &str = "member.json";
/// So often it is looked whether the certificate is due: the clock of a node that slept has moved on.
const LOOK_EVERY: Duration = Duration::from_secs(300);
/// A network that is still away after minutes is not asked for each second.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// Of an agent no more is asked than that it speaks the protocol.
const FEATURE_LEVEL: u32 = 1;

/// Why a node is no member.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The cluster said no, and why.
    #[error("{}", .0.message)]
    Refused(Box<platform_proto::http::ErrorBody>),
    /// Nobody answered, or with something else.
    #[error("{0}")]
    Failed(String),
    /// Its own files.
    #[error("{}: {error}", path.display())]
    Storage {
        /// Where.
        path: PathBuf,
        /// What the disk said.
        error: io::Error,
    },
}

impl From<CallError> for JoinError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(body) => Self::Refused(body),
            other => Self::Failed(other.to_string()),
        }
    }
}

impl From<TransportError> for JoinError {
    fn from(error: TransportError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// What is kept, whole or not at all.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Card {
    authority: String,
    certificate: String,
    key: String,
    certified_us: u64,
    coordinators: BTreeMap<u64, String>,
}

/// A node that has joined.
#[derive(Debug)]
pub struct Membership {
    folder: PathBuf,
    identity: Arc<Identity>,
    card: RwLock<Card>,
}

/// Joins the cluster of which `address` is a coordinator.
///
/// # Errors
///
/// The token does not let this node in, or nobody answers.
pub async fn join(folder: &Path, address: &str, token: &JoinToken) -> Result<(), JoinError> {
    let storage = |error| JoinError::Storage {
        path: folder.to_owned(),
        error,
    };
    let own_key = agent_key::read_or_draw(folder).map_err(storage)?;
    let joined = platform_transport::join(address, token, None, Some(&own_key), FEATURE_LEVEL);
    let (key, answer) = joined.await?;
    // Whoever is not let in leaves nothing behind.
    agent_key::keep(folder, &own_key).map_err(storage)?;
    let card = Card {
        authority: answer.authority,
        certificate: answer.certificate,
        key,
        certified_us: clock::now().wall_us,
        coordinators: answer.coordinators,
    };
    save(folder, &card)
}

/// The membership that a folder holds, if any.
///
/// # Errors
///
/// It is spoilt.
pub fn load(folder: &Path) -> Result<Option<Arc<Membership>>, JoinError> {
    let path = folder.join("member").join(FILE);
    let storage = |error| JoinError::Storage {
        path: path.clone(),
        error,
    };
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(storage(error)),
    };
    let damaged = |why: &dyn std::fmt::Display| {
        let why = format!(
            "it holds no membership of a cluster ({why}): remove it, and join again with a new token; what runs here goes on"
        );
        storage(io::Error::new(io::ErrorKind::InvalidData, why))
    };
    let card: Card = serde_json::from_slice(&text).map_err(|error| damaged(&error))?;
    let identity = Identity::new(&card.authority, &card.certificate, &card.key);
    let identity = identity.map_err(|error| damaged(&error))?;
    Ok(Some(Arc::new(Membership {
        folder: folder.to_owned(),
        identity,
        card: RwLock::new(card),
    })))
}

fn save(folder: &Path, card: &Card) -> Result<(), JoinError> {
    let _place = around("persist", "membership");
    let folder = folder.join("member");
    let path = folder.join(FILE);
    let write = || replace_private(&folder, FILE, &serde_json::to_vec_pretty(card)?);
    write().map_err(|error| JoinError::Storage { path, error })
}

impl Membership {
    fn card(&self) -> Card {
        self.card
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    fn certificate_age(&self) -> Duration {
        let now_us = clock::now().wall_us;
        Duration::from_micros(now_us.saturating_sub(self.card().certified_us))
    }

    /// Whether its certificate has ended, as after a day without power: the node has to join again.
    pub fn is_over(&self) -> bool {
        self.certificate_age() >= LIFETIME
    }

    /// The name by which it has joined: no coordinator listens to the node under another.
    pub fn node(&self) -> Option<String> {
        match self.identity.subject()?.party {
            Party::Agent(node) => Some(node),
            Party::Coordinator(_) | Party::Gateway(_) => None,
        }
    }

    /// Where the coordinators answer, with commas between.
    pub fn urls(&self) -> String {
        let coordinators = self.card().coordinators.into_values();
        let urls: Vec<String> = coordinators.map(|one| format!("https://{one}")).collect();
        urls.join(",")
    }

    /// Certificate of the cluster's authority, PEM.
    pub(crate) fn authority(&self) -> String {
        self.card().authority
    }

    /// The address to ask for, whichever coordinator answers.
    pub(crate) fn any(&self) -> String {
        format!("https://{SERVER_NAME}")
    }

    /// Connects to whichever coordinator answers, and proves which node this is.
    ///
    /// # Errors
    ///
    /// The authority is spoilt.
    pub(crate) fn connector(&self) -> Result<Connector, TransportError> {
        let coordinators = self.card().coordinators.into_values();
        let addresses = coordinators.filter_map(|one| format!("https://{one}").parse().ok());
        Ok(connector(client_config(&self.identity)?).to_any_of(addresses.collect()))
    }

    /// What this node proves itself with.
    pub(crate) fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// Whether the cluster is on this one machine, by the addresses at which it is known.
    pub(crate) fn is_on_one_machine(&self) -> bool {
        let coordinators = self.card().coordinators.into_values();
        let mut hosts = coordinators.map(|one| match one.rsplit_once(':') {
            Some((host, _)) => host.trim_matches(['[', ']']).to_owned(),
            None => one,
        });
        hosts.all(|host| {
            let address = host.parse::<IpAddr>();
            host == "localhost" || address.is_ok_and(|address| address.is_loopback())
        })
    }

    /// This machine's address on the network of the coordinators: there others reach it, too.
    ///
    /// # Errors
    ///
    /// None of them can be reached from here.
    pub(crate) async fn own_address(&self) -> io::Result<IpAddr> {
        let mut failure = io::Error::other("no coordinator is known");
        let mut own = None;
        for coordinator in self.card().coordinators.values() {
            let found = async {
                let address = tokio::net::lookup_host(coordinator).await?.next();
                let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
                let any: IpAddr = match address {
                    SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                    SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
                };
                // Nothing is sent: the kernel only chooses the way.
                let socket = UdpSocket::bind((any, 0)).await?;
                socket.connect(address).await?;
                Ok(socket.local_addr()?.ip())
            };
            match found.await {
                // A coordinator on this very machine says nothing of how others reach it.
                Ok(address) if address.is_loopback() => own = Some(address),
                Ok(address) => return Ok(address),
                Err(error) => failure = error,
            }
        }
        own.ok_or(failure)
    }

    /// Whether others reach this node there: who knows a way within its own machine alone is reached by nobody else.
    pub(crate) fn is_reached_at(&self, own: IpAddr) -> bool {
        !own.is_loopback() || self.is_on_one_machine()
    }

    /// Asks on for an address at which others reach this node, less and less often, and says each time that there is
    /// one.
    pub(crate) async fn look_for_address(&self, pause: Duration, found: impl Fn()) {
        let backoff = Backoff::new(pause, LONGEST_PAUSE);
        for retries in 0.. {
            tokio::time::sleep(backoff.delay(retries)).await;
            let own = self.own_address().await;
            if own.is_ok_and(|own| self.is_reached_at(own)) {
                found();
            }
        }
    }

    /// Renews the certificate when half of its life is over, until `shutdown`.
    pub(crate) async fn keep(&self, shutdown: CancellationToken) {
        let mut looks = tokio::time::interval(LOOK_EVERY);
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                _ = looks.tick() => {}
            }
            if self.certificate_age() < LIFETIME / 2 {
                continue;
            }
            if let Err(error) = self.renew().await {
                tracing::warn!(%error, "the certificate is not renewed yet");
            }
        }
    }

    async fn renew(&self) -> Result<(), JoinError> {
        let request = Request::new()?;
        let body = RenewalRequest {
            certificate_request: request.request_pem,
        };
        let path = "/v1/certificates";
        let place = around("ask for", "a certificate");
        let answer: RenewalAnswer = call(
            self.connector()?,
            SERVER_NAME,
            http::Method::POST,
            path,
            &body,
        )
        .await?;
        drop(place);
        let card = Card {
            authority: self.card().authority,
            certificate: answer.certificate,
            key: request.key_pem,
            certified_us: clock::now().wall_us,
            coordinators: answer.coordinators,
        };
        save(&self.folder, &card)?;
        self.identity.renew(&card.certificate, &card.key)?;
        *self.card.write().unwrap_or_else(PoisonError::into_inner) = card;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_transport::{Authority, Subject};
    use std::time::SystemTime;

    fn member(coordinators: &[&str]) -> Membership {
        let authority = Authority::new(SystemTime::now()).unwrap();
        let request = Request::new().unwrap();
        let subject = Subject {
            party: Party::Agent("node-7".to_owned()),
            credential: "c1".to_owned(),
        };
        let certified = authority.certify(&request.request_pem, &subject, &[], SystemTime::now());
        let card = Card {
            authority: authority.certificate_pem().to_owned(),
            certificate: certified.unwrap(),
            key: request.key_pem,
            certified_us: 0,
            coordinators: known(coordinators),
        };
        Membership {
            folder: PathBuf::new(),
            identity: Identity::new(&card.authority, &card.certificate, &card.key).unwrap(),
            card: RwLock::new(card),
        }
    }

    fn known(coordinators: &[&str]) -> BTreeMap<u64, String> {
        let addresses = coordinators.iter().map(|address| (*address).to_owned());
        (1..).zip(addresses).collect()
    }

    #[tokio::test]
    async fn a_node_that_was_there_before_its_network_learns_where_it_is_reached() {
        let member = member(&[]);
        assert!(member.own_address().await.is_err());
        let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
        let found = || {
            let _ = tell.send(());
        };
        let looking = member.look_for_address(Duration::from_millis(1), found);
        tokio::pin!(looking);
        assert!(futures::poll!(&mut looking).is_pending());
        member.card.write().unwrap().coordinators = known(&["127.0.0.1:7477"]);
        tokio::select! {
            () = &mut looking => unreachable!("it goes on until it is dropped"),
            found = told.recv() => assert!(found.is_some()),
        }
    }

    #[test]
    fn a_node_is_called_as_its_certificate_says() {
        assert_eq!(member(&[]).node().as_deref(), Some("node-7"));
    }

    #[test]
    fn a_way_within_the_machine_is_one_for_others_only_where_all_are_on_it() {
        let (within, network) = ([127, 0, 0, 1].into(), [10, 0, 0, 7].into());
        let alone = member(&["localhost:7477", "127.0.0.1:7478"]);
        assert!(alone.is_reached_at(within) && alone.is_reached_at(network));
        let others = member(&["localhost:7477", "two:7477"]);
        assert!(!others.is_reached_at(within) && others.is_reached_at(network));
    }
}
