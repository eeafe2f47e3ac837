//! Image requests to the Docker daemon: inspect, build, push, list and remove.

use super::client::Daemon;
use super::errors::{DAEMON_REQUEST, error_message, is_not_found, status, unavailable};
use super::{credentials, failures};
use crate::labels::LABEL_SBOM;
use agent_host::clock;
use agent_host::crash_points::around;
use agent_runtime::attempt::LaunchFailure;
use bollard::body_full;
use bollard::errors::Error;
use bollard::query_parameters::{
    BuildImageOptionsBuilder, EventsOptionsBuilder, ListImagesOptions, ListImagesOptionsBuilder,
    PruneImagesOptionsBuilder, PushImageOptionsBuilder, RemoveImageOptions,
};
use futures::{Stream, StreamExt, stream};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::ready;
use std::time::Duration;

/// Images used more recently than this are never evicted.
const MIN_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Maximum image names reported to the coordinator, newest first.
const MAX_IMAGE_NAMES: usize = 200;
const MAX_PRUNE_TRIES: usize = 40;
const PRUNE_RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Image {
    pub(crate) id: String,
    /// Repository digests. Some daemons also assign them to locally built images.
    pub(crate) digests: Vec<String>,
    /// Whether the image was pulled from the registry that its name refers to.
    pub(crate) is_from_registry: bool,
    /// Environment variables as `NAME=value`.
    pub(crate) environment: Vec<String>,
    /// Whether the image has ONBUILD instructions, which can run as any user.
    pub(crate) has_onbuild: bool,
}

impl Image {
    /// Returns the repository digest, or the id if there is none.
    pub(crate) fn digest(&self) -> &str {
        self.digests.first().unwrap_or(&self.id)
    }
}

/// Selects images idle for over a day, sparing the first `limit`. `entries` must be sorted by ascending idle time.
pub(crate) fn evictable<T>(
    entries: impl IntoIterator<Item = (T, Duration)>,
    limit: usize,
) -> impl DoubleEndedIterator<Item = T> {
    let excess: Vec<(T, Duration)> = entries.into_iter().skip(limit).collect();
    let excess = excess.into_iter().filter(|(_, age)| *age > MIN_RETENTION);
    excess.map(|(image, _)| image)
}

/// Yields the image names now and after each change. Ends on error, so that the caller retries rather than keep a stale
/// list until the next change.
pub(crate) fn watch_names<Names, Fut>(
    changes: impl Stream<Item = ()>,
    names: Names,
) -> impl Stream<Item = BTreeSet<String>>
where
    Names: Fn() -> Fut,
    Fut: Future<Output = Result<BTreeSet<String>, LaunchFailure>>,
{
    let responses = stream::iter([()]).chain(changes).then(move |()| names());
    responses.scan((), |_, response| {
        if let Err(error) = &response {
            tracing::debug!(%error, "failed to list images");
        }
        ready(response.ok())
    })
}

#[derive(Debug)]
pub(crate) struct BuildRequest<'a> {
    pub(crate) name: &'a str,
    /// Base image name, for error messages.
    pub(crate) base: &'a str,
    pub(crate) context: Vec<u8>,
    pub(crate) labels: BTreeMap<String, String>,
}

impl Daemon {
    pub(crate) async fn image(&self, name: &str) -> Result<Option<Image>, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "inspect an image");
        let info = match self.client().inspect_image(name).await {
            Ok(info) => info,
            Err(error) if is_not_found(&error) => return Ok(None),
            // The daemon rejects an invalid name with status 400.
            Err(error) if status(&error) == Some(400) => {
                return Err(failures::pull(name, &error_message(error)));
            }
            Err(error) => return Err(unavailable(error)),
        };
        let is_from_registry = self.capabilities().store.is_from_registry(name, &info);
        let id = info.id.unwrap_or_default();
        let digests = info.repo_digests.unwrap_or_default().into_iter();
        let digests = digests.filter_map(|name| Some(name.split_once('@')?.1.to_owned()));
        Ok(Some(Image {
            digests: digests.collect(),
            is_from_registry,
            id,
            has_onbuild: info.config.as_ref().is_some_and(|config| {
                let commands = config.on_build.as_deref();
                commands.is_some_and(|commands| !commands.is_empty())
            }),
            environment: info
                .config
                .and_then(|config| config.env)
                .unwrap_or_default(),
        }))
    }

    /// Builds an image without running any commands. Dropping the future cancels the build.
    pub(crate) async fn build(&self, build: BuildRequest<'_>) -> Result<(), LaunchFailure> {
        let options = BuildImageOptionsBuilder::default()
            .t(build.name)
            .labels(&build.labels.into_iter().collect::<HashMap<_, _>>())
            .networkmode("none")
            .forcerm(true)
            // Disable the cache: layers shared with another build could be pruned together with that build.
            .nocache(true)
            .build();
        let context = body_full(build.context.into());
        let _crash_point = around(DAEMON_REQUEST, "build an image");
        let mut responses = std::pin::pin!(self.client().build_image(options, None, Some(context)));
        while let Some(response) = responses.next().await {
            match response {
                Ok(_) => {}
                Err(error) if status(&error).is_some() || is_stream_error(&error) => {
                    return Err(failures::build(build.base, &error_message(error)));
                }
                Err(error) => return Err(unavailable(error)),
            }
        }
        Ok(())
    }

    pub(crate) async fn prune_dangling(&self, labels: &[String]) -> Result<(), LaunchFailure> {
        let filters = HashMap::from([("label", labels.to_vec())]);
        let options = PruneImagesOptionsBuilder::default()
            .filters(&filters)
            .build();
        let _crash_point = around(DAEMON_REQUEST, "prune intermediate images");
        for _ in 0..MAX_PRUNE_TRIES {
            match self.client().prune_images(Some(options.clone())).await {
                // Another prune is in progress, and the daemon allows only one at a time. Wait and retry.
                Err(error) if status(&error) == Some(409) => {
                    tokio::time::sleep(PRUNE_RETRY_INTERVAL).await
                }
                pruned => return pruned.map(|_| ()).map_err(unavailable),
            }
        }
        Err(LaunchFailure::node(
            "timed out waiting for another Docker image prune to finish",
        ))
    }

    pub(crate) async fn push(&self, repository: &str, tag: &str) -> Result<(), LaunchFailure> {
        let options = PushImageOptionsBuilder::default().tag(tag).build();
        let login = credentials::for_image(repository, self.credentials_file.clone()).await;
        let _crash_point = around(DAEMON_REQUEST, "push an image");
        let mut responses =
            std::pin::pin!(self.client().push_image(repository, Some(options), login));
        while let Some(response) = responses.next().await {
            response.map_err(|error| LaunchFailure::node(error_message(error)))?;
        }
        Ok(())
    }

    /// Lists the tags and digests of local images, excluding environment images built by the platform.
    pub(crate) async fn image_names(&self) -> Result<BTreeSet<String>, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "list image names");
        let images = self.client().list_images(None::<ListImagesOptions>).await;
        let mut images = images.map_err(unavailable)?;
        images.sort_by_key(|image| Reverse(image.created));
        images.retain(|image| !image.labels.contains_key(LABEL_SBOM));
        let names = images
            .into_iter()
            .flat_map(|image| image.repo_tags.into_iter().chain(image.repo_digests))
            .filter(|name| !name.contains("<none>"));
        Ok(names.take(MAX_IMAGE_NAMES).collect())
    }

    /// Yields an item for each image event. Ends when the daemon disconnects.
    pub(crate) fn image_changes(&self) -> impl Stream<Item = ()> {
        let filters = HashMap::from([("type", vec!["image"])]);
        // The events request is not sent until the stream is first polled, so ask for all events since now.
        let since = (clock::now().wall_us / 1_000_000).to_string();
        let options = EventsOptionsBuilder::default();
        let options = options.filters(&filters).since(&since).build();
        let _crash_point = around(DAEMON_REQUEST, "watch images");
        let events = self.client().events(Some(options));
        events.take_while(|event| ready(event.is_ok())).map(drop)
    }

    /// Lists the name and age of each image with the label.
    pub(crate) async fn images_with_label(
        &self,
        label: &str,
    ) -> Result<Vec<(String, Duration)>, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "list images");
        let filters = HashMap::from([("label", vec![label.to_owned()])]);
        let options = ListImagesOptionsBuilder::default()
            .filters(&filters)
            .build();
        let images = self
            .client()
            .list_images(Some(options))
            .await
            .map_err(unavailable)?;
        let now = Duration::from_micros(clock::now().wall_us);
        let entries = images.into_iter().filter_map(|image| {
            let created = Duration::from_secs(u64::try_from(image.created).ok()?);
            let name = image.repo_tags.into_iter().next()?;
            Some((name, now.saturating_sub(created)))
        });
        Ok(entries.collect())
    }

    /// Removes an image if it has no tags and no container uses it.
    pub(crate) async fn remove_if_untagged(&self, id: &str) -> Result<(), LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "inspect an image");
        let info = self.client().inspect_image(id).await;
        let is_untagged = info.is_ok_and(|info| info.repo_tags.unwrap_or_default().is_empty());
        if is_untagged {
            self.remove_image(id).await?;
        }
        Ok(())
    }

    /// Removes an image unless a container uses it. Returns whether it is gone.
    pub(crate) async fn remove_image(&self, name: &str) -> Result<bool, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "remove an image");
        let removed = self
            .client()
            .remove_image(name, None::<RemoveImageOptions>, None)
            .await;
        match removed {
            Ok(_) => Ok(true),
            Err(error) if is_not_found(&error) => Ok(true),
            Err(error) if status(&error) == Some(409) => Ok(false),
            Err(error) => Err(unavailable(error)),
        }
    }
}

fn is_stream_error(error: &Error) -> bool {
    matches!(error, Error::DockerStreamError { .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn stops_watching_for_image_changes_when_listing_images_fails() {
        // One image event, and then no more.
        let changes = stream::iter([()]).chain(stream::pending());
        let local = BTreeSet::from(["a:1".to_owned()]);
        let calls = Cell::new(0);
        let names = || {
            calls.set(calls.get() + 1);
            ready(match calls.get() {
                1 => Ok(local.clone()),
                _ => Err(LaunchFailure::node("the engine does not answer")),
            })
        };
        let lists: Vec<_> = watch_names(changes, names).collect().await;
        assert_eq!((lists, calls.get()), (vec![local.clone()], 2));
    }
}
