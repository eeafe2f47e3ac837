//! Reads the package versions that `install.py` has written into an environment image.

use crate::daemon::client::{ContainerGuard, Daemon};
use crate::labels::Owner;
use agent_runtime::python::packages::InstalledPackages;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters::DownloadFromContainerOptionsBuilder;
use futures::StreamExt as _;
use std::collections::BTreeMap;
use std::io;
use tokio::sync::Mutex;

const FILE: &str = "/opt/platform/environment/packages.json";
/// Size limit of the package list, which untrusted code could have written. Enough for ten thousand packages.
const MAX_ARCHIVE_BYTES: usize = 1 << 20;
/// Maximum number of cached package lists: several times the number of images that a node stores.
const MAX_CACHED: usize = 128;

/// Package versions by image id, cached because reading them requires creating a container.
#[derive(Debug, Default)]
pub(super) struct ImagePackages(Mutex<BTreeMap<String, InstalledPackages>>);

impl ImagePackages {
    /// Returns `None` if the image is not on this node or cannot be read.
    pub(super) async fn get(
        &self,
        daemon: &Daemon,
        owner: &Owner,
        image: &str,
    ) -> Option<InstalledPackages> {
        let id = daemon.image(image).await.ok()??.id;
        let mut cached = self.0.lock().await;
        if let Some(installed) = cached.get(&id) {
            return Some(installed.clone());
        }
        let installed = read(daemon, owner, &id)
            .await
            .inspect_err(|error| tracing::warn!(image, %error, "cannot read the package versions"))
            .ok()?;
        if cached.len() >= MAX_CACHED {
            cached.pop_first();
        }
        cached.insert(id, installed.clone());
        Some(installed)
    }
}

/// Reads the file from a container that is never started, because Docker cannot copy from images.
async fn read(daemon: &Daemon, owner: &Owner, image: &str) -> io::Result<InstalledPackages> {
    let body = ContainerCreateBody {
        image: Some(image.to_owned()),
        entrypoint: Some(vec!["true".to_owned()]),
        labels: Some([owner.label()].into()),
        network_disabled: Some(true),
        ..ContainerCreateBody::default()
    };
    let client = daemon.client();
    let created = client.create_container(None, body).await;
    let container = ContainerGuard::new(daemon, created.map_err(io::Error::other)?.id);
    let options = DownloadFromContainerOptionsBuilder::default()
        .path(FILE)
        .build();
    let mut chunks = std::pin::pin!(client.download_from_container(container.id(), Some(options)));
    let mut archive = Vec::new();
    while let Some(chunk) = chunks.next().await {
        archive.extend_from_slice(&chunk.map_err(io::Error::other)?);
        if archive.len() > MAX_ARCHIVE_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
    }
    // If this fails, dropping the container retries in the background.
    let _ = daemon.remove(container.id()).await;
    let mut archive = tar::Archive::new(archive.as_slice());
    let file = archive.entries()?.next().ok_or(io::ErrorKind::NotFound)??;
    Ok(serde_json::from_reader(file)?)
}
