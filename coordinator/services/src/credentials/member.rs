//! A clustered coordinator's identity and its copy of the CA.
//!
//! Both are stored in `member/` under the data folder, with owner-only permissions. Without that folder the coordinator
//! is standalone and listens on loopback.

use super::secrets;
use crate::private_files;
use crate::private_files::FileError;
use coordinator_driver::DriverHandle;
use coordinator_driver::storage::StartMode;
use http::Method;
use platform_proto::http::{ClusterView, CoordinatorAnnouncement, JoinAnswer};
use platform_spec::FEATURE_LEVEL;
use platform_transport::{
    CERTIFICATE_LIFETIME, CallError, Certificate, CertificateAuthority, Connector, Identity,
    JoinToken, Party, SigningRequest, Subject, TransportError, call, client_config, connector,
    join,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

const FOLDER: &str = "member";
const STARTED_MARKER: &str = "begun";
const ANNOUNCE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Identity and credentials of a clustered coordinator.
pub struct Member {
    /// Contents of `member.json`.
    pub info: MemberInfo,
    pub ca: CertificateAuthority,
    pub identity: Arc<Identity>,
}

/// Persistent identity of a cluster member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    pub id: u64,
    pub credential: String,
    /// `HOST:PORT` advertised to peers, agents and clients.
    pub address: String,
    /// Peer addresses by id, as of the time of joining.
    pub coordinators: BTreeMap<u64, String>,
}

/// Errors from creating, joining or loading a cluster membership.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// The data folder already belongs to a cluster member.
    #[error("{} already contains coordinator {id} of a cluster", folder.display())]
    Exists { folder: PathBuf, id: u64 },
    /// The data folder belongs to a standalone coordinator.
    #[error("{} contains a standalone coordinator", folder.display())]
    Standalone { folder: PathBuf },
    /// The coordinator has run before, but its Raft log is missing.
    #[error(
        "the Raft log of coordinator {id} is missing from {}: voting with an empty log is unsafe", folder.display()
    )]
    LogMissing { folder: PathBuf, id: u64 },
    /// Reading or writing a membership file failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// No id could be generated.
    #[error(transparent)]
    Random(#[from] secrets::RandomError),
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The cluster rejected the request or did not respond.
    #[error(transparent)]
    Join(#[from] CallError),
}

impl Member {
    /// Creates the first member of a new cluster. Fails if the folder is in use or not writable.
    pub fn bootstrap(data_folder: &Path, address: &str) -> Result<Self, MemberError> {
        check_unused(data_folder)?;
        let ca = CertificateAuthority::new(SystemTime::now())?;
        let info = MemberInfo {
            id: 1,
            credential: secrets::credential_id()?,
            address: address.to_owned(),
            coordinators: BTreeMap::new(),
        };
        write(data_folder, &info, &ca)?;
        Self::with_new_certificate(info, ca)
    }

    /// Joins a cluster. Fails if the folder is in use, the token is rejected, or the cluster is unreachable.
    pub async fn join(
        data_folder: &Path,
        join_address: &str,
        token: &JoinToken,
        address: &str,
    ) -> Result<Self, MemberError> {
        check_unused(data_folder)?;
        let (_, response) = join(
            join_address,
            token,
            Some(address.to_owned()),
            None,
            FEATURE_LEVEL,
        )
        .await?;
        let JoinAnswer {
            credential,
            authority: ca,
            coordinators,
            coordinator: Some(assigned),
            ..
        } = response
        else {
            let reason = "the join response has no coordinator id".to_owned();
            let address = join_address.to_owned();
            return Err(CallError::Unavailable { address, reason }.into());
        };
        let ca = CertificateAuthority::from_pem(&ca, &assigned.authority_key)?;
        let info = MemberInfo {
            id: assigned.id,
            credential,
            address: address.to_owned(),
            coordinators,
        };
        write(data_folder, &info, &ca)?;
        Self::with_new_certificate(info, ca)
    }

    /// Loads the membership, or `None` for a standalone coordinator. Fails if a file is missing or corrupt.
    pub fn load(data_folder: &Path) -> Result<Option<Self>, MemberError> {
        let folder = data_folder.join(FOLDER);
        if !folder.join("member.json").exists() {
            return Ok(None);
        }
        let info = read(&folder, "member.json")?;
        let info: MemberInfo = serde_json::from_str(&info)
            .map_err(|error| file_error(&folder.join("member.json"))(error.into()))?;
        let ca = CertificateAuthority::from_pem(
            &read(&folder, "authority.pem")?,
            &read(&folder, "authority.key")?,
        )?;
        Self::with_new_certificate(info, ca).map(Some)
    }

    /// Issues a new certificate from the local CA key. This happens on every start.
    fn with_new_certificate(
        info: MemberInfo,
        ca: CertificateAuthority,
    ) -> Result<Self, MemberError> {
        let request = SigningRequest::new()?;
        let certificate = issue_certificate(&ca, &info, &request.request_pem)?;
        let identity = Identity::new(ca.certificate_pem(), &certificate, &request.key_pem)?;
        Ok(Self { info, ca, identity })
    }

    pub fn is_bootstrap_member(&self) -> bool {
        self.info.coordinators.is_empty()
    }

    /// Returns how to initialize the Raft log if there is none. Fails if an earlier log was lost, because a member that
    /// has forgotten its acknowledgements must not vote.
    pub fn start_mode(&self, data_folder: &Path) -> Result<StartMode, MemberError> {
        if self.has_started(data_folder) && !data_folder.join("raft").join("snapshots").exists() {
            return Err(MemberError::LogMissing {
                folder: data_folder.to_owned(),
                id: self.info.id,
            });
        }
        Ok(if self.is_bootstrap_member() {
            StartMode::Bootstrap
        } else {
            StartMode::Join
        })
    }

    pub fn has_started(&self, data_folder: &Path) -> bool {
        data_folder.join(FOLDER).join(STARTED_MARKER).exists()
    }

    /// Writes the marker that makes a missing Raft log an error on later starts.
    pub fn mark_started(&self, data_folder: &Path) -> Result<(), MemberError> {
        let path = data_folder.join(FOLDER).join(STARTED_MARKER);
        private_files::write_private(&path, b"").map_err(file_error(&path))?;
        Ok(())
    }

    /// Returns a mutual TLS connector for peers. Fails if the CA certificate is invalid.
    pub fn connector(&self) -> Result<Connector, TransportError> {
        Ok(connector(client_config(&self.identity)?))
    }

    /// Returns the TLS acceptor. Fails if the CA certificate is invalid.
    pub fn acceptor(&self, public: Option<&Certificate>) -> Result<TlsAcceptor, TransportError> {
        let config = self.identity.server_config(public)?;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    /// Renews this member's certificate. Fails if the OS cannot supply random bytes.
    pub fn renew(&self) -> Result<(), TransportError> {
        let request = SigningRequest::new()?;
        let certificate = issue_certificate(&self.ca, &self.info, &request.request_pem)?;
        self.identity.renew(&certificate, &request.key_pem)
    }
}

/// Renews the certificate at half its lifetime, and announces changes of address or feature level.
pub async fn maintain(member: Arc<Member>, driver: DriverHandle, shutdown: CancellationToken) {
    let mut renewals = tokio::time::interval(CERTIFICATE_LIFETIME / 2);
    renewals.tick().await;
    let mut applied = driver.watch();
    loop {
        applied.borrow_and_update();
        let is_announced = driver.read(|state| {
            let known = state.cluster().coordinators.get(&member.info.id);
            // A coordinator that is not yet or no longer a member has nothing to announce.
            known.is_none_or(|known| {
                known.address == member.info.address && known.feature_level == FEATURE_LEVEL
            })
        });
        let retry = if is_announced {
            None
        } else {
            announce(&member).await.err()
        };
        if let Some(error) = &retry {
            tracing::warn!(%error, "failed to announce this coordinator's address and feature level");
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = renewals.tick() => {
                if let Err(error) = member.renew() {
                    tracing::error!(%error, "failed to renew the certificate; the current one expires in 12 hours");
                }
            }
            () = tokio::time::sleep(ANNOUNCE_RETRY_INTERVAL), if retry.is_some() => {}
            changed = applied.changed(), if retry.is_none() => if changed.is_err() {
                return;
            },
        }
    }
}

/// Announces this coordinator's address and feature level through its own API, which forwards to the leader.
async fn announce(member: &Member) -> Result<(), MemberError> {
    let announcement = CoordinatorAnnouncement {
        address: member.info.address.clone(),
        feature_level: FEATURE_LEVEL,
    };
    let path = "/v1/cluster/self";
    let to = &member.info.address;
    let _: ClusterView = call(member.connector()?, to, Method::PUT, path, &announcement).await?;
    Ok(())
}

fn issue_certificate(
    ca: &CertificateAuthority,
    info: &MemberInfo,
    request: &str,
) -> Result<String, TransportError> {
    let subject = Subject {
        party: Party::Coordinator(info.id),
        credential: info.credential.clone(),
    };
    let host = info.address.rsplit_once(':').map_or("", |(host, _)| host);
    let hosts = [host, "localhost", "127.0.0.1"].map(str::to_owned);
    ca.issue(request, &subject, &hosts, SystemTime::now())
}

/// Fails if the data folder already has a membership or a Raft log.
pub fn check_unused(data_folder: &Path) -> Result<(), MemberError> {
    if let Some(member) = Member::load(data_folder)? {
        return Err(MemberError::Exists {
            folder: data_folder.to_owned(),
            id: member.info.id,
        });
    }
    if data_folder.join("raft").exists() {
        return Err(MemberError::Standalone {
            folder: data_folder.to_owned(),
        });
    }
    Ok(())
}

/// Writes the membership files. `member.json` comes last, because it marks the folder as initialized.
fn write(
    data_folder: &Path,
    info: &MemberInfo,
    ca: &CertificateAuthority,
) -> Result<(), MemberError> {
    let folder = data_folder.join(FOLDER);
    crate::private_files::private_folder(&folder)?;
    let text = serde_json::to_string_pretty(info)
        .map_err(|error| file_error(&folder.join("member.json"))(error.into()))?;
    for (name, content) in [
        ("authority.pem", ca.certificate_pem()),
        ("authority.key", ca.key_pem()),
        ("member.json", &text),
    ] {
        let path = folder.join(name);
        private_files::write_private(&path, content.as_bytes()).map_err(file_error(&path))?;
    }
    Ok(())
}

fn read(folder: &Path, name: &str) -> Result<String, FileError> {
    let path = folder.join(name);
    std::fs::read_to_string(&path).map_err(file_error(&path))
}

fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> FileError + use<> {
    let path = path.to_owned();
    move |source| FileError { path, source }
}
