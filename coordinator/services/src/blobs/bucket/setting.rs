//! Which bucket the installation uses, and whether this coordinator can read and write it now.
//!
//! The replicated state names the bucket; `--files` only requests one. Attaching a bucket takes three steps, each safe
//! to repeat: record its URL with a new installation id, write that id to the owner marker, and record that it is in
//! use. After that the marker is polled. If it is missing, the endpoint is wrong or the bucket was emptied, so reads
//! fail instead of reporting files as missing. If it has another id, the bucket is only read.
//!
//! A single coordinator renews the id at each start. An earlier copy of its data folder is then no longer the owner, so
//! it cannot collect newer files as garbage.

use super::objects::Bucket;
use crate::credentials::secrets::random_hex;
use coordinator_core::commands::{Command, SetBucket};
use coordinator_core::state::Event;
use coordinator_driver::{DriverHandle, ProposeError};
use coordinator_replica::Role;
use coordinator_tracking::BlobError;
use object_store::PutMode;
use platform_spec::{BucketRecord, BucketUrl, LEADER, OPERATIONS_LEVEL};
use std::fmt;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for checking a bucket. Without keys, the search for credentials alone can take minutes.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// A coordinator's settings for storing files.
#[derive(Clone, Default)]
pub struct FilesConfig {
    /// The value of `--files`.
    pub url: Option<BucketUrl>,
    /// Environment variables, which include the provider's credentials.
    pub variables: Vec<(String, String)>,
}

impl FilesConfig {
    /// Takes the credentials from the environment of this process.
    pub fn from_env(url: Option<BucketUrl>) -> Self {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        Self {
            url,
            variables: variables.collect(),
        }
    }
}

impl fmt::Debug for FilesConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("FilesConfig")
            .field("url", &self.url)
            .finish_non_exhaustive()
    }
}

/// Why the installation cannot use a bucket.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    #[error(
        "this installation stores its files in {current}, not in {requested}; remove --files or set it to {current}"
    )]
    OtherBucket { current: String, requested: String },
    #[error(
        "{0} belongs to another installation. Use another prefix or, if this installation replaces that one, run: \
         platform storage migrate --files {0} --take-over"
    )]
    Foreign(BucketUrl),
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl From<BlobError> for AttachError {
    fn from(error: BlobError) -> Self {
        Self::Unavailable(cause(error))
    }
}

fn cause(error: BlobError) -> String {
    match error {
        BlobError::Unavailable(cause) => cause,
        error => error.to_string(),
    }
}

#[derive(Default)]
struct Status {
    /// Result of the last read of the owner marker.
    access: Option<Result<Bucket, String>>,
    problem: Option<String>,
}

pub struct BucketSetting {
    config: FilesConfig,
    driver: DriverHandle,
    /// Client for the bucket in use, which never changes.
    client: OnceLock<Bucket>,
    status: Mutex<Status>,
    attaching: tokio::sync::Mutex<()>,
}

impl BucketSetting {
    pub fn new(config: FilesConfig, driver: DriverHandle) -> Self {
        Self {
            config,
            driver,
            client: OnceLock::new(),
            status: Mutex::default(),
            attaching: tokio::sync::Mutex::default(),
        }
    }

    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self) -> Option<BucketRecord> {
        self.driver.read(|state| state.cluster().bucket.clone())
    }

    fn is_owner(&self, marker: &str) -> bool {
        self.record().is_some_and(|record| record.matches(marker))
    }

    fn in_use(&self) -> Option<BucketRecord> {
        self.record().filter(|record| record.is_in_use)
    }

    /// Returns the bucket that is in use or, if there is none, the one that is requested.
    pub fn url(&self) -> Option<BucketUrl> {
        match self.record() {
            Some(record) if record.is_in_use || self.config.url.is_none() => Some(record.url),
            _ => self.config.url.clone(),
        }
    }

    /// Returns why files cannot be written to the bucket now.
    pub fn problem(&self) -> Option<String> {
        self.status().problem.clone()
    }

    /// Checks `--files` against the state, and the provider's variables for syntax. Sends no request.
    pub fn check_config(&self) -> Result<(), AttachError> {
        self.config
            .url
            .iter()
            .try_for_each(|url| self.open(url).map(drop))
    }

    fn open(&self, url: &BucketUrl) -> Result<Bucket, AttachError> {
        let current = self
            .in_use()
            .map(|record| record.url)
            .or_else(|| self.config.url.clone());
        match current.filter(|current| current != url) {
            Some(current) => Err(AttachError::OtherBucket {
                current: current.to_string(),
                requested: url.to_string(),
            }),
            None => Ok(Bucket::open(url, &self.config.variables)?),
        }
    }

    /// Returns the bucket in use. Fails at once if the last poll failed, so that requests do not queue up.
    pub(in crate::blobs) async fn cached(&self) -> Result<Option<Bucket>, BlobError> {
        let access = self.status().access.clone();
        match access {
            Some(access) => access.map(Some).map_err(BlobError::Unavailable),
            None => self.checked().await,
        }
    }

    /// Returns the bucket in use, after reading its owner marker.
    pub(in crate::blobs) async fn checked(&self) -> Result<Option<Bucket>, BlobError> {
        let Some(record) = self.in_use() else {
            return Ok(None);
        };
        let access = Box::pin(self.read_marker(&record)).await.map_err(cause);
        self.status().access = Some(access.clone());
        self.report(match &access {
            Ok(bucket) => bucket
                .is_foreign
                .then(|| AttachError::Foreign(record.url).to_string()),
            Err(cause) => Some(cause.clone()),
        });
        access.map(Some).map_err(BlobError::Unavailable)
    }

    async fn read_marker(&self, record: &BucketRecord) -> Result<Bucket, BlobError> {
        let url = &record.url;
        let mut bucket = match self.client.get() {
            Some(bucket) => bucket.clone(),
            None => {
                let opened = Bucket::open(url, &self.config.variables)?;
                self.client.get_or_init(|| opened).clone()
            }
        };
        let owner = read_owner(&bucket).await?.ok_or_else(|| {
            BlobError::Unavailable(format!(
                "{url}/owner is missing. Check the coordinator's endpoint or, if that object was deleted, run: \
                 platform storage migrate --files {url} --take-over"
            ))
        })?;
        // Read the state again, because the id may have been renewed during the request.
        bucket.is_foreign = !self.is_owner(&owner);
        Ok(bucket)
    }

    fn report(&self, problem: Option<String>) {
        metrics::gauge!("coordinator_bucket_up").set(u8::from(problem.is_none()));
        let previous = std::mem::replace(&mut self.status().problem, problem.clone());
        match (previous, problem) {
            (None, Some(problem)) => tracing::warn!("cannot store files in the bucket: {problem}"),
            (Some(_), None) => tracing::info!("the bucket is available again"),
            _ => {}
        }
    }

    /// Checks that [`Self::attach`] can read the bucket and may claim it. Changes nothing.
    pub async fn check_attach(
        &self,
        url: &BucketUrl,
        take_over: bool,
    ) -> Result<Bucket, AttachError> {
        if !self
            .driver
            .read(|state| state.cluster().supports(OPERATIONS_LEVEL))
        {
            return Err(ProposeError::NotSupported {
                needed: OPERATIONS_LEVEL,
            }
            .into());
        }
        let bucket = self.open(url)?;
        let is_foreign = match read_owner(&bucket).await? {
            Some(owner) => !self.is_owner(&owner),
            None if !take_over && self.checked().await?.is_some() => false,
            // Files of unknown origin would be collected as garbage.
            None => bucket.has_blobs().await?,
        };
        match is_foreign && !take_over {
            true => Err(AttachError::Foreign(url.clone())),
            false => Ok(bucket),
        }
    }

    /// Makes the installation store its files in a bucket. Only the leader can do this.
    pub async fn attach(
        &self,
        url: &BucketUrl,
        take_over: bool,
        actor: &str,
    ) -> Result<(), AttachError> {
        let _attaching = self.attaching.lock().await;
        let bucket = self.check_attach(url, take_over).await?;
        bucket.check_writable().await?;
        if let Some(record) = self.in_use() {
            if take_over {
                self.renew(&bucket, record, actor).await?;
            }
        } else {
            let mut record = match self.record().filter(|record| record.url == *url) {
                Some(record) => record,
                None => {
                    let record = BucketRecord {
                        url: url.clone(),
                        owner: new_owner()?,
                        previous_owner: None,
                        is_in_use: false,
                    };
                    self.propose(actor, record.clone()).await?;
                    record
                }
            };
            let mode = if take_over {
                PutMode::Overwrite
            } else {
                PutMode::Create
            };
            if !bucket.claim(&record.owner, mode).await? {
                return Err(AttachError::Foreign(url.clone()));
            }
            record.is_in_use = true;
            self.propose(actor, record).await?;
        }
        self.checked().await?;
        Ok(())
    }

    /// Replaces the installation id, first in the state and then in the marker.
    async fn renew(
        &self,
        bucket: &Bucket,
        mut record: BucketRecord,
        actor: &str,
    ) -> Result<(), AttachError> {
        // If the marker has the previous id, only the second step remains.
        if record.previous_owner.is_none() || read_owner(bucket).await? != record.previous_owner {
            record.previous_owner = Some(std::mem::replace(&mut record.owner, new_owner()?));
            self.propose(actor, record.clone()).await?;
        }
        match bucket.claim(&record.owner, PutMode::Overwrite).await? {
            true => Ok(()),
            false => Err(AttachError::Foreign(record.url)),
        }
    }

    async fn renew_after_start(&self) -> Result<(), AttachError> {
        let _attaching = self.attaching.lock().await;
        let is_single = self
            .driver
            .read(|state| state.cluster().coordinators.len() <= 1);
        match (self.checked().await?, self.in_use()) {
            (Some(bucket), Some(record)) if is_single && !bucket.is_foreign => {
                self.renew(&bucket, record, LEADER).await
            }
            _ => Ok(()),
        }
    }

    async fn propose(&self, actor: &str, bucket: BucketRecord) -> Result<(), AttachError> {
        let command = Command::SetBucket(SetBucket { bucket });
        match self
            .driver
            .propose(actor, None, command)
            .await?
            .events
            .first()
        {
            Some(Event::Rejected { refusal }) => {
                Err(AttachError::Unavailable(refusal.message.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Reads the owner marker or, on the leader, attaches a requested bucket. Returns whether a bucket was readable.
    pub async fn poll(&self) -> bool {
        if self.in_use().is_none()
            && self.driver.role() == Role::Leader
            && let Some(url) = self.url()
            && let Err(error) = self.attach(&url, false, LEADER).await
        {
            self.report(Some(error.to_string()));
        }
        matches!(self.checked().await, Ok(Some(_)))
    }

    /// Polls until the future is dropped.
    pub(in crate::blobs) async fn run(&self) {
        while !self.poll().await {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        while let Err(error) = self.renew_after_start().await {
            tracing::debug!(%error, "failed to renew the bucket's owner marker");
            tokio::time::sleep(RETRY_INTERVAL).await;
            self.poll().await;
        }
        // A coordinator that has just joined did not know the cluster's bucket when it started.
        if let Err(error) = self.check_config() {
            tracing::error!("ignoring --files: {error}");
        }
        loop {
            let is_readable = self.poll().await;
            tokio::time::sleep(if is_readable {
                POLL_INTERVAL
            } else {
                RETRY_INTERVAL
            })
            .await;
        }
    }
}

fn new_owner() -> Result<String, AttachError> {
    random_hex::<16>().map_err(|error| AttachError::Unavailable(error.to_string()))
}

async fn read_owner(bucket: &Bucket) -> Result<Option<String>, BlobError> {
    tokio::time::timeout(CHECK_TIMEOUT, bucket.owner())
        .await
        .map_err(|_| {
            BlobError::Unavailable(format!(
                "{}: timed out; check the coordinator's credentials and endpoint",
                bucket.url()
            ))
        })?
}
