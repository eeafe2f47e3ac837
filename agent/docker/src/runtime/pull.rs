//! Resolves a run's image name to a local image.

use super::state::Shared;
use crate::daemon::images::Image;
use agent_core::Key;
use agent_runtime::Progress;
use agent_runtime::attempt::LaunchFailure;

impl Shared {
    /// Returns the image, pulling it if it is missing or outdated.
    pub(super) async fn image(
        &self,
        key: Key,
        name: &str,
        progress: &Progress,
    ) -> Result<Image, LaunchFailure> {
        let local = self.find_image(key, name).await?;
        if let Some(local) = &local {
            let is_pulled = self.pulled.has(name, &local.id);
            if !self.daemon.is_outdated(name, local, is_pulled).await {
                self.record_use(name, None);
                return Ok(local.clone());
            }
        }
        let pulled = self.daemon.pull(name, |detail| progress.report(detail));
        match (pulled.await, local) {
            (Ok(()), before) => {
                let pulled = self.find_image(key, name).await?;
                if let Some(before) = before {
                    self.remove_superseded(&before.id).await;
                }
                self.record_use(name, pulled.as_ref().map(|image| image.id.as_str()));
                self.pulled.evict(&self.daemon).await;
                pulled.ok_or_else(|| {
                    LaunchFailure::node(format!(
                        "image {name} was removed as soon as it was pulled"
                    ))
                })
            }
            (Err(failure), None) => Err(failure),
            (Err(failure), Some(local)) => {
                progress.report(format!("using this node's older copy of {name}: {failure}"));
                self.record_use(name, None);
                Ok(local)
            }
        }
    }

    /// Looks up a local image and protects it from removal while the rank exists.
    async fn find_image(&self, key: Key, name: &str) -> Result<Option<Image>, LaunchFailure> {
        let found = self.daemon.image(name).await?;
        if let Some(image) = &found {
            self.pinned().insert(key, image.id.clone());
        }
        Ok(found)
    }

    /// Records an image use. `pulled` is the id of an image that was just pulled.
    fn record_use(&self, image: &str, pulled: Option<&str>) {
        if let Err(error) = self.pulled.record_use(image, pulled) {
            tracing::warn!(image, %error, "failed to record image use");
        }
    }

    /// Removes an image that has lost its tag, unless a rank on this node still uses the image.
    async fn remove_superseded(&self, image: &str) {
        let is_pinned = self.pinned().values().any(|pinned| pinned == image);
        if !is_pinned && let Err(error) = self.daemon.remove_if_untagged(image).await {
            tracing::warn!(image, %error, "failed to remove an untagged image");
        }
    }
}
