//! What a coordinator of a cluster keeps about itself: who it is, and the authority.
//!
//! All of it lies in `member/` beneath the data folder, readable by its owner alone. Where there is no
//! such folder the coordinator serves alone, on loopback.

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
/// Between two tries to tell the leader of a new address or program.
const ANNOUNCE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A coordinator of a cluster.
pub struct Member {
    /// What is written in `member.json`.
    pub info: MemberInfo,
    /// Signs certificates.
    pub ca: CertificateAuthority,
    /// Its own certificate.
    pub identity: Arc<Identity>,
}

/// Who it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// Its id.
    pub id: u64,
    /// Id of its credential.
    pub credential: String,
    /// Where the others, agents and clients reach it, `HOST:PORT`.
    pub address: String,
    /// The others, as they were when it joined.
    pub coordinators: BTreeMap<u64, String>,
}

/// Why a coordinator could not become a member.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// It is one already.
    #[error("{} already contains coordinator {id} of a cluster", folder.display())]
    Exists {
        /// Its folder.
        folder: PathBuf,
        /// Its id.
        id: u64,
    },
    /// The folder has served without a cluster.
    #[error("{} contains a standalone coordinator", folder.display())]
    Standalone {
        /// Its folder.
        folder: PathBuf,
    },
    /// Its log is gone.
    #[error(
        "the Raft log of coordinator {id} is missing from {}: voting with an empty log is unsafe", folder.display()
    )]
    LogMissing {
        /// Its folder.
        folder: PathBuf,
        /// Its id.
        id: u64,
    },
    /// A file of its own.
    #[error(transparent)]
    File(#[from] FileError),
    /// No id could be generated.
    #[error(transparent)]
    Random(#[from] secrets::RandomError),
    /// Certificates.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The cluster said no, or nothing.
    #[error(transparent)]
    Join(#[from] CallError),
}

impl Member {
    /// Makes the first member of a new cluster in an empty folder.
    ///
    /// # Errors
    ///
    /// The folder is in use, or cannot be written.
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

    /// Joins a cluster by a token.
    ///
    /// # Errors
    ///
    /// The folder is in use, the token does not let it in, or nobody answers.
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

    /// What the folder holds; `None` where it serves alone.
    ///
    /// # Errors
    ///
    /// A file is missing or spoilt.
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

    /// Whoever holds the authority needs nobody for a certificate: each start makes a new one.
    fn with_new_certificate(
        info: MemberInfo,
        ca: CertificateAuthority,
    ) -> Result<Self, MemberError> {
        let request = SigningRequest::new()?;
        let certificate = issue_certificate(&ca, &info, &request.request_pem)?;
        let identity = Identity::new(ca.certificate_pem(), &certificate, &request.key_pem)?;
        Ok(Self { info, ca, identity })
    }

    /// Whether it began the cluster.
    pub fn is_bootstrap_member(&self) -> bool {
        self.info.coordinators.is_empty()
    }

    /// How its log begins when there is none.
    ///
    /// # Errors
    ///
    /// There was one, and it is gone: what this coordinator has agreed to is forgotten, so it must not
    /// vote as if it had never been.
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

    /// Whether it has served before.
    pub fn has_started(&self, data_folder: &Path) -> bool {
        data_folder.join(FOLDER).join(STARTED_MARKER).exists()
    }

    /// From now on its log must be there.
    ///
    /// # Errors
    ///
    /// What the disk says.
    pub fn mark_started(&self, data_folder: &Path) -> Result<(), MemberError> {
        let path = data_folder.join(FOLDER).join(STARTED_MARKER);
        private_files::write_private(&path, b"").map_err(file_error(&path))?;
        Ok(())
    }

    /// Connects to others of the cluster, and proves who this is.
    ///
    /// # Errors
    ///
    /// The authority is spoilt.
    pub fn connector(&self) -> Result<Connector, TransportError> {
        Ok(connector(client_config(&self.identity)?))
    }

    /// Takes connections by TLS.
    ///
    /// # Errors
    ///
    /// The authority is spoilt.
    pub fn acceptor(&self, public: Option<&Certificate>) -> Result<TlsAcceptor, TransportError> {
        let config = self.identity.server_config(public)?;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    /// Certifies itself anew.
    ///
    /// # Errors
    ///
    /// The kernel gave no randomness.
    pub fn renew(&self) -> Result<(), TransportError> {
        let request = SigningRequest::new()?;
        let certificate = issue_certificate(&self.ca, &self.info, &request.request_pem)?;
        self.identity.renew(&certificate, &request.key_pem)
    }
}

/// Renews the certificate at half of its life, and tells the cluster where this coordinator is and what
/// its program supports, when that has changed.
pub async fn maintain(member: Arc<Member>, driver: DriverHandle, shutdown: CancellationToken) {
    let mut renewals = tokio::time::interval(CERTIFICATE_LIFETIME / 2);
    renewals.tick().await;
    let mut applied = driver.watch();
    loop {
        applied.borrow_and_update();
        let is_announced = driver.read(|state| {
            let known = state.cluster().coordinators.get(&member.info.id);
            // One that is not known yet, or any more, has nothing to say.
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

/// Asks itself, and with it whoever leads.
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

/// Checks that a data folder belongs to no coordinator yet.
///
/// # Errors
///
/// It has a membership or a log.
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

/// The card last: with it the folder is a member's.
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
