//! A clustered coordinator's identity and its copy of the CA.
//!
//! Both are stored in `member/` under the data folder, with owner-only permissions. Without that folder the coordinator
//! is standalone and listens on loopback.

use super::secrets;
use crate::private_files;
use crate::private_files::FileError;
use coordinator_driver::storage::StartMode;
use platform_proto::http::{CaKeys, ClusterKeys, JoinAnswer};
use platform_spec::FEATURE_LEVEL;
use platform_transport::{
    CallError, Certificate, CertificateAuthority, Connector, Identity, JoinToken, Party,
    SigningRequest, Subject, TransportError, client_config, connector, join,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::SystemTime;
use tokio_rustls::TlsAcceptor;

const FOLDER: &str = "member";
const STARTED_MARKER: &str = "begun";
const INFO_FILE: &str = "member.json";
const KEYS_FILE: &str = "keys.json";

/// Identity and credentials of a clustered coordinator.
pub struct Member {
    /// Contents of `member.json`.
    pub info: MemberInfo,
    pub identity: Arc<Identity>,
    folder: PathBuf,
    secrets_key: String,
    ca: RwLock<Arc<CertificateAuthority>>,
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
    /// New addresses of peers, given by an operator, that the replicated state does not have yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub moved: BTreeMap<u64, String>,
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
    #[error(
        "this coordinator's key cannot decrypt the cluster's CA: copy member/keys.json from another coordinator"
    )]
    WrongKey,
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
        Self::bootstrap_with(data_folder, address, secrets::join_secret()?, None)
    }

    /// Like [`Self::bootstrap`], with the keys of an earlier installation.
    pub fn bootstrap_with(
        data_folder: &Path,
        address: &str,
        secrets_key: String,
        ca: Option<CaKeys>,
    ) -> Result<Self, MemberError> {
        check_unused(data_folder)?;
        let ca = match ca {
            Some(ca) => ca,
            None => CertificateAuthority::new(SystemTime::now())?.keys().clone(),
        };
        let info = MemberInfo {
            id: 1,
            credential: secrets::credential_id()?,
            address: address.to_owned(),
            coordinators: BTreeMap::new(),
            moved: BTreeMap::new(),
        };
        Self::create(data_folder, info, ClusterKeys { secrets_key, ca })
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
        let keys = match assigned.keys {
            Some(keys) => keys,
            None => legacy_keys(&ca, &assigned.authority_key)?,
        };
        let info = MemberInfo {
            id: assigned.id,
            credential,
            address: address.to_owned(),
            coordinators,
            moved: BTreeMap::new(),
        };
        Self::create(data_folder, info, keys)
    }

    /// Writes the membership files. `member.json` comes last, because it marks the folder as initialized.
    fn create(
        data_folder: &Path,
        info: MemberInfo,
        keys: ClusterKeys,
    ) -> Result<Self, MemberError> {
        let member = Self::with_new_certificate(data_folder.join(FOLDER), info, keys)?;
        private_files::private_folder(&member.folder)?;
        member.save_keys(&member.ca())?;
        member.save_info(&member.info)?;
        Ok(member)
    }

    /// Loads the membership, or `None` for a standalone coordinator. Fails if a file is missing or corrupt.
    pub fn load(data_folder: &Path) -> Result<Option<Self>, MemberError> {
        let folder = data_folder.join(FOLDER);
        if !folder.join(INFO_FILE).exists() {
            return Ok(None);
        }
        let info = read_json(&folder, INFO_FILE)?;
        let keys = match folder.join(KEYS_FILE).exists() {
            true => read_json(&folder, KEYS_FILE)?,
            false => legacy_keys(
                &read(&folder, "authority.pem")?,
                &read(&folder, "authority.key")?,
            )?,
        };
        Self::with_new_certificate(folder, info, keys).map(Some)
    }

    /// Issues a new certificate from the local CA key. This happens on every start.
    fn with_new_certificate(
        folder: PathBuf,
        info: MemberInfo,
        keys: ClusterKeys,
    ) -> Result<Self, MemberError> {
        let ca = CertificateAuthority::from_keys(keys.ca)?;
        let request = SigningRequest::new()?;
        let certificate = issue_certificate(&ca, &info, &request.request_pem)?;
        Ok(Self {
            info,
            identity: Identity::new(&ca.trust_bundle(), &certificate, &request.key_pem)?,
            folder,
            secrets_key: keys.secrets_key,
            ca: RwLock::new(Arc::new(ca)),
        })
    }

    pub fn ca(&self) -> Arc<CertificateAuthority> {
        Arc::clone(&self.ca.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn keys(&self) -> ClusterKeys {
        self.keys_with(&self.ca())
    }

    fn keys_with(&self, ca: &CertificateAuthority) -> ClusterKeys {
        ClusterKeys {
            secrets_key: self.secrets_key.clone(),
            ca: ca.keys().clone(),
        }
    }

    /// Stores and uses a CA, unless the current one is at least as new.
    pub(super) fn set_ca(&self, keys: CaKeys) -> Result<(), MemberError> {
        let mut current = self.ca.write().unwrap_or_else(PoisonError::into_inner);
        if keys.generation > current.keys().generation {
            let ca = CertificateAuthority::from_keys(keys)?;
            self.save_keys(&ca)?;
            self.renew_with(&ca)?;
            *current = Arc::new(ca);
        }
        Ok(())
    }

    /// Writes `keys.json`. The two PEM files are copies, for other programs and for older versions.
    fn save_keys(&self, ca: &CertificateAuthority) -> Result<(), FileError> {
        self.write(
            KEYS_FILE,
            &format!("{:#}", serde_json::json!(self.keys_with(ca))),
        )?;
        self.write("authority.pem", &ca.trust_bundle())?;
        self.write("authority.key", ca.key_pem())
    }

    /// Replaces `member.json`, which the next start reads.
    pub fn save_info(&self, info: &MemberInfo) -> Result<(), FileError> {
        self.write(INFO_FILE, &format!("{:#}", serde_json::json!(info)))
    }

    /// Writes a file unless it has this content already, so that a start needs no free space.
    fn write(&self, name: &str, content: &str) -> Result<(), FileError> {
        if read(&self.folder, name).is_ok_and(|stored| stored == content) {
            return Ok(());
        }
        let path = self.folder.join(name);
        private_files::write_private(&path, content.as_bytes()).map_err(file_error(&path))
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

    /// Writes the marker that makes a missing Raft log an error on later starts, and any key file that is missing.
    pub fn mark_started(&self) -> Result<(), FileError> {
        self.save_keys(&self.ca())?;
        self.write(STARTED_MARKER, "")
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
        // Hold the lock, so that a concurrent rotation is not undone.
        self.renew_with(&self.ca.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn renew_with(&self, ca: &CertificateAuthority) -> Result<(), TransportError> {
        let request = SigningRequest::new()?;
        let certificate = issue_certificate(ca, &self.info, &request.request_pem)?;
        self.identity
            .renew(&ca.trust_bundle(), &certificate, &request.key_pem)
    }
}

/// Returns the keys of a cluster that was created before feature level 17. Its first CA's key also protects secrets.
fn legacy_keys(certificate_pem: &str, key_pem: &str) -> Result<ClusterKeys, TransportError> {
    let ca = CertificateAuthority::from_pem(certificate_pem, key_pem)?;
    Ok(ClusterKeys {
        secrets_key: key_pem.trim().to_owned(),
        ca: ca.keys().clone(),
    })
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

fn read_json<T: serde::de::DeserializeOwned>(folder: &Path, name: &str) -> Result<T, FileError> {
    let parsed = serde_json::from_str(&read(folder, name)?);
    parsed.map_err(|error| file_error(&folder.join(name))(error.into()))
}

fn read(folder: &Path, name: &str) -> Result<String, FileError> {
    let path = folder.join(name);
    std::fs::read_to_string(&path).map_err(file_error(&path))
}

fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> FileError + use<> {
    let path = path.to_owned();
    move |source| FileError { path, source }
}
