//! Pulls images, and checks whether a registry has a newer image under the same tag.

use super::capabilities::CONNECT_TIMEOUT;
use super::client::Engine;
use super::errors::{ENGINE, words};
use super::images::Image;
use super::storage::is_on_hub;
use super::{credentials, failures};
use agent_host::crash_points::around;
use agent_runtime::attempt::LaunchFailure;
use bollard::query_parameters::CreateImageOptionsBuilder;
use futures::StreamExt;
use platform_spec::runs::images::ImageName;
use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

/// A registry that says nothing for this long is away.
const PULL_SILENCE: Duration = Duration::from_secs(120);
/// How long to wait before a registry that cannot be reached is asked again.
const PULL_AGAIN: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];
const ASK_HUB_AGAIN: Duration = Duration::from_secs(600);
/// A registry that did not answer costs each run that asks it seconds.
const ASK_AWAY_AGAIN: Duration = Duration::from_secs(60);
/// What a name without a tag means, and what each release takes over from the last.
const MOVING_TAG: &str = "latest";
/// Between two words on a pull's progress.
const PULL_REPORT: Duration = Duration::from_secs(1);

impl Engine {
    /// Whether the registry from which an image came has another one by now under a name that moves. One that is away has
    /// not. `is_pulled`: this agent has pulled it, whatever the engine says.
    pub(crate) async fn has_moved(&self, name: &str, known: &Image, is_pulled: bool) -> bool {
        let Some(parsed) = ImageName::parse(name) else {
            return false;
        };
        let moves = parsed.digest.is_none() && parsed.tag.unwrap_or(MOVING_TAG) == MOVING_TAG;
        // Of the name of an image that was built here a registry has a stranger's, if any.
        if !moves || !(known.is_from_registry || is_pulled) {
            return false;
        }
        // Docker's own counts each question as a pull, of which everybody has few.
        let is_counted = is_on_hub(&parsed);
        let known_names = || self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        let is_recent =
            known_names()
                .get(name)
                .is_some_and(|(at, has_answered)| match has_answered {
                    true => is_counted && at.elapsed() < ASK_HUB_AGAIN,
                    false => at.elapsed() < ASK_AWAY_AGAIN,
                });
        if is_recent {
            return false;
        }
        let login = credentials::of(name, self.logins.clone()).await;
        let _place = around(ENGINE, "ask a registry for");
        let asked = self.client().inspect_registry_image(name, login);
        let answer = tokio::time::timeout(CONNECT_TIMEOUT, asked).await;
        let found = answer.ok().and_then(Result::ok);
        known_names().insert(name.to_owned(), (Instant::now(), found.is_some()));
        let digest = found.and_then(|found| found.descriptor.digest);
        digest.is_some_and(|digest| !known.digests.contains(&digest))
    }

    /// Pulls an image. A registry that is away for a moment costs no run; one that stays away is told as such.
    pub(crate) async fn pull(
        &self,
        image: &str,
        report: impl Fn(String) + Send + Sync,
    ) -> Result<(), LaunchFailure> {
        for pause in PULL_AGAIN {
            match self.pull_once(image, &report).await {
                Err(message) if failures::may_pass(&message) => {
                    report(format!(
                        "image {image}: its registry is asked again, for it said: {}",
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

    /// What goes wrong is told in the engine's words.
    async fn pull_once(
        &self,
        image: &str,
        report: &(impl Fn(String) + Send + Sync),
    ) -> Result<(), String> {
        let login = credentials::of(image, self.logins.clone()).await;
        let _place = around(ENGINE, "pull an image");
        let options = CreateImageOptionsBuilder::default()
            .from_image(&with_tag(image))
            .build();
        let mut answers = std::pin::pin!(self.client().create_image(Some(options), None, login));
        let mut layers = BTreeMap::<String, (i64, i64)>::new();
        let mut reported = None::<Instant>;
        report(format!("pulling image {image}"));
        loop {
            let answer = match tokio::time::timeout(PULL_SILENCE, answers.next()).await {
                Ok(None) => return Ok(()),
                Ok(Some(Ok(answer))) => answer,
                Ok(Some(Err(error))) => return Err(words(error)),
                Err(_) => {
                    return Err(format!(
                        "i/o timeout: silent for {} s",
                        PULL_SILENCE.as_secs()
                    ));
                }
            };
            if let (Some(layer), Some(detail)) = (answer.id, answer.progress_detail)
                && let (Some(current), Some(total)) = (detail.current, detail.total)
                && answer.status.as_deref() == Some("Downloading")
            {
                layers.insert(layer, (current, total));
                if reported.is_none_or(|at| at.elapsed() >= PULL_REPORT) {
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

/// A name without a tag would pull every tag there is.
fn with_tag(image: &str) -> String {
    match ImageName::parse(image) {
        Some(name) if name.tag.is_none() && name.digest.is_none() => {
            format!("{image}:{MOVING_TAG}")
        }
        _ => image.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_without_tag_or_digest_gets_one() {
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
