//! The engine's side of environment images: built, pushed, and removed in their time.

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

/// One that was wanted since is likely to be wanted again.
const MIN_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Names that are told of: the newest are the likeliest to be asked for.
const MAX_IMAGE_NAMES: usize = 200;
/// How often an engine is asked to remove what is left over, and how long it is left alone in between.
const MAX_PRUNE_TRIES: usize = 40;
const PRUNE_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// An image that lies on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Image {
    /// Of its content: no registry can change what it names.
    pub(crate) id: String,
    /// Of what a registry would have: an engine may give them to images that were built here, too.
    pub(crate) digests: Vec<String>,
    /// The registry that its name leads to has had it.
    pub(crate) is_from_registry: bool,
    /// Variables that it sets, `NAME=value`.
    pub(crate) environment: Vec<String>,
    /// It has the builder do something whenever an image is built on it, as whatever user.
    pub(crate) has_onbuild: bool,
}

impl Image {
    /// By which registries know it; its id where none can.
    pub(crate) fn digest(&self) -> &str {
        self.digests.first().unwrap_or(&self.id)
    }
}

/// Of images by how long nobody has wanted them, the last wanted first, those past the limit that nobody is likely to
/// want again, or is about to start.
pub(crate) fn evictable<T>(
    entries: impl IntoIterator<Item = (T, Duration)>,
    limit: usize,
) -> impl DoubleEndedIterator<Item = T> {
    let excess: Vec<(T, Duration)> = entries.into_iter().skip(limit).collect();
    let excess = excess.into_iter().filter(|(_, age)| *age > MIN_RETENTION);
    excess.map(|(image, _)| image)
}

/// What `names` answers now and after each change. It ends when an answer fails, or no change can come any more: whoever
/// waited for the next one could have an old list for days.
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

/// What is to be built.
#[derive(Debug)]
pub(crate) struct BuildRequest<'a> {
    pub(crate) name: &'a str,
    /// The image that was named, for messages.
    pub(crate) base: &'a str,
    pub(crate) context: Vec<u8>,
    pub(crate) labels: BTreeMap<String, String>,
}

impl Daemon {
    /// The image, if it lies on this node.
    pub(crate) async fn image(&self, name: &str) -> Result<Option<Image>, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "inspect an image");
        let info = match self.client().inspect_image(name).await {
            Ok(info) => info,
            Err(error) if is_not_found(&error) => return Ok(None),
            // A name that is no name is refused as a bad request.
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

    /// Builds an image, for which nothing is run. Dropping the future ends the build.
    pub(crate) async fn build(&self, build: BuildRequest<'_>) -> Result<(), LaunchFailure> {
        let options = BuildImageOptionsBuilder::default()
            .t(build.name)
            .labels(&build.labels.into_iter().collect::<HashMap<_, _>>())
            .networkmode("none")
            .forcerm(true)
            // What another build has left could be taken over, and is removed with that.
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

    /// Removes the images with all of these labels that have no name, and that nothing is built on.
    pub(crate) async fn prune_dangling(&self, labels: &[String]) -> Result<(), LaunchFailure> {
        let filters = HashMap::from([("label", labels.to_vec())]);
        let options = PruneImagesOptionsBuilder::default()
            .filters(&filters)
            .build();
        let _crash_point = around(DAEMON_REQUEST, "remove what a build left");
        for _ in 0..MAX_PRUNE_TRIES {
            match self.client().prune_images(Some(options.clone())).await {
                // An engine does one at a time, and somebody else's is under way.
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

    /// Gives an image to the registry that its name begins with.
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

    /// Names of the images that lie here, by tag and by digest. What was built here for runs is no run's to ask for.
    pub(crate) async fn image_names(&self) -> Result<BTreeSet<String>, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "tell which images it has");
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

    /// Something for each image that comes, goes or is named; the end when the engine is gone.
    pub(crate) fn image_changes(&self) -> impl Stream<Item = ()> {
        let filters = HashMap::from([("type", vec!["image"])]);
        // The question goes out when somebody first waits, and what came before that is not to be missed.
        let since = (clock::now().wall_us / 1_000_000).to_string();
        let options = EventsOptionsBuilder::default();
        let options = options.filters(&filters).since(&since).build();
        let _crash_point = around(DAEMON_REQUEST, "tell when images change");
        let events = self.client().events(Some(options));
        events.take_while(|event| ready(event.is_ok())).map(drop)
    }

    /// Name and age of the images with a label.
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

    /// Removes an image that has lost its last name to another, unless a container uses it.
    pub(crate) async fn remove_if_untagged(&self, id: &str) -> Result<(), LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "inspect an image");
        let info = self.client().inspect_image(id).await;
        let is_untagged = info.is_ok_and(|info| info.repo_tags.unwrap_or_default().is_empty());
        if is_untagged {
            self.remove_image(id).await?;
        }
        Ok(())
    }

    /// Removes an image, unless a container uses it; whether it is gone.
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

/// Whether the engine itself says what went wrong, in the stream of a build.
fn is_stream_error(error: &Error) -> bool {
    matches!(error, Error::DockerStreamError { .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn image_watch_ends_when_listing_fails() {
        // One image comes, and then none for days.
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
