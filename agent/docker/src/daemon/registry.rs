//! Pulls images, and checks whether a registry has a newer image under the same tag.

use super::capabilities::CONNECT_TIMEOUT;
use super::client::Daemon;
use super::errors::{DAEMON_REQUEST, error_message};
use super::images::Image;
use super::storage::is_on_docker_hub;
use super::{credentials, failures};
use agent_host::crash_points::around;
use agent_runtime::attempt::LaunchFailure;
use bollard::query_parameters::CreateImageOptionsBuilder;
use futures::StreamExt;
use platform_spec::runs::images::ImageName;
use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

const PULL_IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const PULL_RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];
const DOCKER_HUB_LOOKUP_INTERVAL: Duration = Duration::from_secs(600);
/// How long to skip registry lookups after one fails, so that they do not delay every run by seconds.
const FAILED_LOOKUP_BACKOFF: Duration = Duration::from_secs(60);
/// The default tag, and the only one that is checked for updates.
const LATEST_TAG: &str = "latest";
const PULL_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

impl Daemon {
    /// Returns whether the registry has a different image under `latest`; false if it is unreachable. `is_pulled` means
    /// that this agent pulled the image, even if the daemon does not record its origin.
    pub(crate) async fn is_outdated(&self, name: &str, local: &Image, is_pulled: bool) -> bool {
        let Some(parsed) = ImageName::parse(name) else {
            return false;
        };
        let is_latest = parsed.digest.is_none() && parsed.tag.unwrap_or(LATEST_TAG) == LATEST_TAG;
        // Never update a locally built image: the registry's image of that name may belong to someone else.
        if !is_latest || !(local.is_from_registry || is_pulled) {
            return false;
        }
        // Avoid repeating a recent lookup on Docker Hub, which counts each one against its pull rate limit.
        let is_rate_limited = is_on_docker_hub(&parsed);
        let lookups = || {
            self.registry_lookups
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        let is_recent = lookups()
            .get(name)
            .is_some_and(|(at, succeeded)| match succeeded {
                true => is_rate_limited && at.elapsed() < DOCKER_HUB_LOOKUP_INTERVAL,
                false => at.elapsed() < FAILED_LOOKUP_BACKOFF,
            });
        if is_recent {
            return false;
        }
        let login = credentials::for_image(name, self.credentials_file.clone()).await;
        let _crash_point = around(DAEMON_REQUEST, "query a registry");
        let request = self.client().inspect_registry_image(name, login);
        let response = tokio::time::timeout(CONNECT_TIMEOUT, request).await;
        let found = response.ok().and_then(Result::ok);
        lookups().insert(name.to_owned(), (Instant::now(), found.is_some()));
        let digest = found.and_then(|found| found.descriptor.digest);
        digest.is_some_and(|digest| !local.digests.contains(&digest))
    }

    /// Pulls an image, retrying transient registry errors.
    pub(crate) async fn pull(
        &self,
        image: &str,
        report: impl Fn(String) + Send + Sync,
    ) -> Result<(), LaunchFailure> {
        for pause in PULL_RETRY_DELAYS {
            match self.pull_once(image, &report).await {
                Err(message) if failures::is_transient(&message) => {
                    report(format!(
                        "image {image}: retrying the pull after a registry error: {}",
                        message.trim()
                    ));
                    tokio::time::sleep(pause).await;
                }
                pulled => return pulled.map_err(|message| failures::pull(image, &message)),
            }
        }
        let pulled = self.pull_once(image, &report).await;
        pulled.map_err(|message| failures::pull(image, &message))
    }

    async fn pull_once(
        &self,
        image: &str,
        report: &(impl Fn(String) + Send + Sync),
    ) -> Result<(), String> {
        let login = credentials::for_image(image, self.credentials_file.clone()).await;
        let _crash_point = around(DAEMON_REQUEST, "pull an image");
        let options = CreateImageOptionsBuilder::default()
            .from_image(&with_tag(image))
            .build();
        let mut responses = std::pin::pin!(self.client().create_image(Some(options), None, login));
        let mut layers = BTreeMap::<String, (i64, i64)>::new();
        let mut reported = None::<Instant>;
        report(format!("pulling image {image}"));
        loop {
            let response = match tokio::time::timeout(PULL_IDLE_TIMEOUT, responses.next()).await {
                Ok(None) => return Ok(()),
                Ok(Some(Ok(response))) => response,
                Ok(Some(Err(error))) => return Err(error_message(error)),
                Err(_) => {
                    return Err(format!(
                        "i/o timeout: no progress for {} s",
                        PULL_IDLE_TIMEOUT.as_secs()
                    ));
                }
            };
            if let (Some(layer), Some(detail)) = (response.id, response.progress_detail)
                && let (Some(current), Some(total)) = (detail.current, detail.total)
                && response.status.as_deref() == Some("Downloading")
            {
                layers.insert(layer, (current, total));
                if reported.is_none_or(|at| at.elapsed() >= PULL_PROGRESS_INTERVAL) {
                    reported = Some(Instant::now());
                    let current: i64 = layers.values().map(|(current, _)| current).sum();
                    let total: i64 = layers.values().map(|(_, total)| total).sum();
                    report(format!(
                        "pulling image {image}: {} of {} MiB",
                        current >> 20,
                        total >> 20
                    ));
                }
            }
        }
    }
}

/// Adds the default tag, because pulling an untagged name would fetch all tags.
fn with_tag(image: &str) -> String {
    match ImageName::parse(image) {
        Some(name) if name.tag.is_none() && name.digest.is_none() => {
            format!("{image}:{LATEST_TAG}")
        }
        _ => image.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_default_tag_only_without_tag_or_digest() {
        assert_eq!(with_tag("a"), "a:latest");
        assert_eq!(
            with_tag("r.example:5000/team/a"),
            "r.example:5000/team/a:latest"
        );
        assert_eq!(
            with_tag("r.example:5000/team/a:1"),
            "r.example:5000/team/a:1"
        );
        let pinned = format!("a@sha256:{}", "0f".repeat(32));
        assert_eq!(with_tag(&pinned), pinned);
    }
}
