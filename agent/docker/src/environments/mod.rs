//! Environment images: a run's requirements installed on its base image. Each is built once per node and shared by all
//! training and serving runs with the same inputs.
//!
//! Code and weights are bind-mounted instead, so changing them needs no build, push or pull.

mod installer;
mod packages;
mod recipe;
mod sources;

use super::labels::{LABEL_SBOM, Owner};
use crate::container::spec::Limits;
use crate::daemon::client::Daemon;
use crate::daemon::images::{BuildRequest, Image, evictable};
use crate::image_cache::ImageUsage;
use agent_core::Key;
use agent_runtime::Progress;
use agent_runtime::attempt::{Attempt, LaunchFailure};
use agent_runtime::python::install_locks::InstallLocks;
use agent_runtime::python::requirements::Requirements;
use installer::Installation;
use packages::ImagePackages;
use recipe::Recipe;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use tokio::sync::OnceCell;

/// Repository name used when no registry is configured.
const LOCAL_REPOSITORY: &str = "platform/environments";
/// Variables from which pip and its libraries read the CA bundle path.
const CA_BUNDLE_VARIABLES: [&str; 3] = ["PIP_CERT", "REQUESTS_CA_BUNDLE", "SSL_CERT_FILE"];

/// Settings for a node's environment images.
#[derive(Debug, Clone, Default)]
pub struct ImageSettings {
    /// Registry for sharing images between nodes, such as `registry.example/team`.
    pub registry: Option<String>,
    /// Number of images to keep. The least recently used are evicted first.
    pub limit: usize,
    pub credentials_file: Option<PathBuf>,
}

#[derive(Debug)]
pub(crate) struct Environments {
    settings: ImageSettings,
    /// Distinguishes the builds of agents that share a daemon.
    owner: Owner,
    build_locks: InstallLocks,
    usage: ImageUsage,
    packages: ImagePackages,
    /// The image of each rank, protected from eviction until the rank is removed.
    pinned: Mutex<BTreeMap<Key, String>>,
    /// Set once the leftovers of interrupted builds, including a previous agent's, are pruned.
    has_cleaned: OnceCell<()>,
}

impl Environments {
    pub(crate) fn new(settings: ImageSettings, owner: Owner, agent: &Path) -> Self {
        Self {
            settings,
            owner,
            build_locks: InstallLocks::default(),
            packages: ImagePackages::default(),
            usage: ImageUsage::new(agent.join("environment-images")),
            pinned: Mutex::default(),
            has_cleaned: OnceCell::new(),
        }
    }

    /// Returns the name of an image with the requirements installed on `base`, pulling or building it if needed.
    pub(crate) async fn ensure(
        &self,
        daemon: &Daemon,
        base: &Image,
        requirements: &Requirements,
        attempt: &Attempt,
        limits: Limits,
        progress: &Progress,
    ) -> Result<String, LaunchFailure> {
        let mut recipe = Recipe::new(&base.id, requirements, attempt)?;
        let repository = match &self.settings.registry {
            Some(registry) => format!("{registry}/environments"),
            None => LOCAL_REPOSITORY.to_owned(),
        };
        // A rerun reuses the original run's image if it is cached and still has the same versions.
        if let Some(unconstrained) = requirements.unconstrained() {
            let original = Recipe::new(&base.id, &unconstrained, attempt)?;
            let name = format!("{repository}:{}", original.digest());
            self.pinned().insert(attempt.key(), name.clone());
            let installed = self.packages.get(daemon, &self.owner, &name).await;
            if installed.is_some_and(|installed| installed.satisfies(&requirements.constraints)) {
                recipe = original;
            }
        }
        let tag = recipe.digest();
        let name = format!("{repository}:{tag}");
        self.pinned().insert(attempt.key(), name.clone());
        if daemon.image(&name).await?.is_none() {
            let _lock = self.build_locks.acquire(&name, progress).await;
            let is_available = daemon.image(&name).await?.is_some()
                || self.try_pull(daemon, &name, progress).await;
            if !is_available {
                let base_name = &attempt.assignment.workload.image;
                if base.has_onbuild {
                    return Err(LaunchFailure::user(format!(
                        "cannot install requirements on image {base_name}: its ONBUILD instructions could run as \
                         any user; build an image that includes the requirements, or pass --no-requirements"
                    )));
                }
                progress.report(format!("installing requirements on image {base_name}"));
                self.build(daemon, base, &recipe, &name, attempt, limits)
                    .await?;
                if self.settings.registry.is_some() {
                    progress.report("sharing the image with other nodes");
                    // Only warn if the push fails: other nodes can build the image themselves.
                    if let Err(error) = daemon.push(&repository, &tag).await {
                        tracing::warn!(image = name, %error, "failed to push the environment image");
                    }
                }
                self.evict(daemon).await;
            }
        }
        if let Err(error) = self.usage.record_use(&name) {
            tracing::warn!(image = name, %error, "failed to record image use");
        }
        if !attempt.assignment.workload.serves
            && let Some(installed) = self.packages.get(daemon, &self.owner, &name).await
        {
            installed.record(attempt);
        }
        Ok(name)
    }

    /// Makes a rank's image evictable again.
    pub(crate) fn forget(&self, key: Key) {
        self.pinned().remove(&key);
    }

    fn pinned(&self) -> MutexGuard<'_, BTreeMap<Key, String>> {
        self.pinned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn build(
        &self,
        daemon: &Daemon,
        base: &Image,
        recipe: &Recipe,
        name: &str,
        attempt: &Attempt,
        limits: Limits,
    ) -> Result<(), LaunchFailure> {
        let base_name = &attempt.assignment.workload.image;
        let installers = recipe.installer_labels(&self.owner.agent);
        let [agent_label, build_label] = installers
            .each_ref()
            .map(|(name, value)| format!("{name}={value}"));
        let cleaning = || clean(daemon, std::slice::from_ref(&agent_label));
        self.has_cleaned.get_or_init(cleaning).await;
        let pack_error = |error: io::Error| {
            LaunchFailure::node(format!(
                "failed to pack the environment's build inputs: {error}"
            ))
        };
        let certificates = certificates()?;
        let (archive, variables) = recipe
            .installer(recipe::variables(std::env::vars()), certificates.as_deref())
            .map_err(pack_error)?;
        let mut labels = self.owner.labels(&attempt.assignment, 0);
        labels.extend(installers);
        let installation = Installation {
            attempt,
            limits,
            base,
            archive,
            sources: recipe.sources.as_ref(),
            variables,
            labels,
        };
        let built = async {
            let installed = daemon.install(installation).await?;
            let build = BuildRequest {
                name,
                base: base_name,
                context: recipe.context(&installed).map_err(pack_error)?,
                labels: recipe.labels(base_name, base.digest()),
            };
            daemon.build(build).await
        };
        let built = built.await;
        clean(daemon, &[agent_label, build_label]).await;
        built
    }

    /// Tries to pull an image that another node has built. On failure, the caller builds it.
    async fn try_pull(&self, daemon: &Daemon, name: &str, progress: &Progress) -> bool {
        if self.settings.registry.is_none() {
            return false;
        }
        let pulled = daemon.pull(name, |detail| progress.report(detail)).await;
        if let Err(error) = &pulled {
            tracing::info!(%error, "environment image is not available from the registry");
        }
        pulled.is_ok()
    }

    async fn evict(&self, daemon: &Daemon) {
        let entries = match daemon.images_with_label(LABEL_SBOM).await {
            Ok(entries) => entries,
            Err(error) => {
                tracing::warn!(%error, "failed to list environment images");
                return;
            }
        };
        for name in self.evictable(entries, SystemTime::now()) {
            match daemon.remove_image(&name).await {
                Ok(true) => self.usage.forget(&name),
                // Keep the image, because a container still uses it.
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(image = name, %error, "failed to evict an environment image");
                }
            }
        }
    }

    /// Selects the images to evict from a list of names and ages.
    fn evictable(&self, entries: Vec<(String, Duration)>, now: SystemTime) -> Vec<String> {
        let by_use = entries.into_iter().map(|(name, age)| {
            let unused = self.usage.idle_time(&name, now).unwrap_or(age);
            (name, unused)
        });
        let mut entries: Vec<_> = by_use.collect();
        entries.sort_by_key(|(_, unused)| *unused);
        let pinned = self.pinned();
        let is_pinned = |name: &String| pinned.values().any(|pinned| pinned == name);
        evictable(entries, self.settings.limit)
            .filter(|name| !is_pinned(name))
            .collect()
    }
}

/// Prunes the installer's intermediate images.
async fn clean(daemon: &Daemon, labels: &[String]) {
    if let Err(error) = daemon.prune_dangling(labels).await {
        tracing::warn!(%error, "failed to prune intermediate images");
    }
}

/// Reads the CA bundle configured for pip on this node. Base images rarely include a corporate CA.
fn certificates() -> Result<Option<Vec<u8>>, LaunchFailure> {
    let Some(path) = CA_BUNDLE_VARIABLES
        .iter()
        .find_map(std::env::var_os)
        .map(PathBuf::from)
    else {
        return Ok(None);
    };
    match std::fs::read(&path) {
        Ok(certificates) => Ok(Some(certificates)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(LaunchFailure::node(format!(
            "failed to read pip's CA bundle {}: {error}",
            path.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_least_recently_used_but_never_pinned_images() {
        let agent = tempfile::tempdir().unwrap();
        let settings = ImageSettings {
            limit: 1,
            ..ImageSettings::default()
        };
        let owner = Owner::new(agent.path(), "rig");
        let environments = Environments::new(settings, owner, agent.path());
        let evictable = || {
            let by_days = [("used", 90), ("prepared", 60), ("old", 40), ("new", 2)];
            let entries = by_days.map(|(name, days)| {
                let age = Duration::from_secs(days * 24 * 3600);
                (name.to_owned(), age)
            });
            environments.evictable(entries.into(), SystemTime::now())
        };
        assert_eq!(evictable(), ["old", "prepared", "used"]);
        environments.usage.record_use("used").unwrap();
        assert_eq!(evictable(), ["new", "old", "prepared"]);
        let key = Key {
            run: 17,
            attempt: 1,
            member: 0,
        };
        environments.pinned().insert(key, "prepared".to_owned());
        assert_eq!(evictable(), ["new", "old"]);
        environments.forget(key);
        assert_eq!(evictable(), ["new", "old", "prepared"]);
    }
}
