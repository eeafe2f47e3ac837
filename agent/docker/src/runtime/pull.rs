//! The image that a run gets by the name that it asks for.

use super::state::Shared;
use crate::daemon::images::Image;
use agent_core::Key;
use agent_runtime::Progress;
use agent_runtime::attempt::LaunchFailure;

impl Shared {
    /// The image of this name, pulled where it is not here or an older one is.
    pub(super) async fn image(
        &self,
        key: Key,
        asked: &str,
        progress: &Progress,
    ) -> Result<Image, LaunchFailure> {
        let known = self.find_image(key, asked).await?;
        if let Some(known) = &known {
            let is_pulled = self.pulled.has(asked, &known.id);
            if !self.engine.has_moved(asked, known, is_pulled).await {
                self.note_use(asked, None);
                return Ok(known.clone());
            }
        }
        let pulled = self.engine.pull(asked, |detail| progress.report(detail));
        match (pulled.await, known) {
            (Ok(()), before) => {
                let pulled = self.find_image(key, asked).await?;
                if let Some(before) = before {
                    self.let_go(&before.id).await;
                }
                self.note_use(asked, pulled.as_ref().map(|image| image.id.as_str()));
                self.pulled.evict(&self.engine).await;
                pulled.ok_or_else(|| {
                    LaunchFailure::node(format!(
                        "image {asked} was removed as soon as it was pulled"
                    ))
                })
            }
            (Err(failure), None) => Err(failure),
            (Err(failure), Some(known)) => {
                progress.report(format!(
                    "going on with the older {asked} of this node: {failure}"
                ));
                self.note_use(asked, None);
                Ok(known)
            }
        }
    }

    /// The image that a name means here, which the member needs from now on.
    async fn find_image(&self, key: Key, name: &str) -> Result<Option<Image>, LaunchFailure> {
        let found = self.engine.image(name).await?;
        if let Some(image) = &found {
            self.needed().insert(key, image.id.clone());
        }
        Ok(found)
    }

    /// With the id of an image that was pulled just now.
    fn note_use(&self, image: &str, pulled: Option<&str>) {
        if let Err(error) = self.pulled.note(image, pulled) {
            tracing::warn!(image, %error, "nobody will know that it was used");
        }
    }

    /// Removes an image that has lost its name, unless a run needs it.
    async fn let_go(&self, image: &str) {
        let is_needed = self.needed().values().any(|needed| needed == image);
        if !is_needed && let Err(error) = self.engine.remove_unnamed(image).await {
            tracing::warn!(image, %error, "an image without a name stays");
        }
    }
}
