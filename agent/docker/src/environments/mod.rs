//! Images that the platform builds itself: what a run requires, on the image that it names. Built once on a node and
//! shared by every run that asks for the same, training and serving alike.
//!
//! Neither code nor weights are ever in them: both are laid out on the node and bound into the container, so that
//! a change of either builds, pushes and pulls nothing.

mod installer;
mod packages;
mod recipe;
mod sources;

use super::labels::{LABEL_BILL, Place};
use crate::container::spec::Limits;
use crate::daemon::client::Engine;
use crate::daemon::images::{Build, Image, surplus};
use crate::image_cache::Uses;
use agent_core::Key;
use agent_runtime::Progress;
use agent_runtime::attempt::{Attempt, LaunchFailure};
use agent_runtime::python::install_locks::Turns;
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

/// Where they stand in front of `:HASH` on a node without a registry.
const LOCAL: &str = "platform/environments";
/// Where certificates are said to lie, as pip and its libraries look for them.
const CERTIFICATES: [&str; 3] = ["PIP_CERT", "REQUESTS_CA_BUNDLE", "SSL_CERT_FILE"];

/// What a node's environment images are bound by.
#[derive(Debug, Clone, Default)]
pub struct ImageSettings {
    /// Where they are shared with other nodes, as `registry.example/team`; none: nowhere.
    pub registry: Option<String>,
    /// How many are kept; those go first that no run has asked for longest.
    pub limit: usize,
    /// What `docker login` wrote for this node, if it may have.
    pub logins: Option<PathBuf>,
}

/// Builds and finds them.
#[derive(Debug)]
pub(crate) struct Environments {
    settings: ImageSettings,
    /// Tells this agent's builds from another's at the same engine.
    place: Place,
    turns: Turns,
    uses: Uses,
    packages: ImagePackages,
    /// Names of those that members need until they are forgotten.
    needed: Mutex<BTreeMap<Key, String>>,
    /// Whether what a build left that was given up is gone: of an agent before this one, too.
    has_cleaned: OnceCell<()>,
}

impl Environments {
    /// Those of the agent with this folder.
    pub(crate) fn new(settings: ImageSettings, place: Place, agent: &Path) -> Self {
        Self {
            settings,
            place,
            turns: Turns::default(),
            packages: ImagePackages::default(),
            uses: Uses::new(agent.join("environment-images")),
            needed: Mutex::default(),
            has_cleaned: OnceCell::new(),
        }
    }

    /// The name of the image with all that is required on top of `base`, which the attempt's workload names.
    pub(crate) async fn ensure(
        &self,
        engine: &Engine,
        base: &Image,
        requirements: &Requirements,
        attempt: &Attempt,
        limits: Limits,
        progress: &Progress,
    ) -> Result<String, LaunchFailure> {
        let mut recipe = Recipe::new(&base.id, requirements, attempt)?;
        let repository = match &self.settings.registry {
            Some(registry) => format!("{registry}/environments"),
            None => LOCAL.to_owned(),
        };
        // A repeated run uses the image of the original one, if that is here and still has the same versions.
        if let Some(unconstrained) = requirements.unconstrained() {
            let original = Recipe::new(&base.id, &unconstrained, attempt)?;
            let name = format!("{repository}:{}", original.digest());
            self.needed().insert(attempt.key(), name.clone());
            let installed = self.packages.get(engine, &self.place, &name).await;
            if installed.is_some_and(|installed| installed.satisfies(&requirements.constraints)) {
                recipe = original;
            }
        }
        let tag = recipe.digest();
        let name = format!("{repository}:{tag}");
        self.needed().insert(attempt.key(), name.clone());
        if engine.image(&name).await?.is_none() {
            let _turn = self.turns.take(&name, progress).await;
            let is_here = engine.image(&name).await?.is_some()
                || self.is_pulled(engine, &name, progress).await;
            if !is_here {
                let asked = &attempt.assignment.workload.image;
                if base.commands_builds {
                    return Err(LaunchFailure::user(format!(
                        "nothing is installed on image {asked}, for its ONBUILD instructions would run as any user they \
                         like; build one of your own on it, or install nothing: --no-requirements"
                    )));
                }
                progress.report(format!("installing requirements on image {asked}"));
                self.build(engine, base, &recipe, &name, attempt, limits)
                    .await?;
                if self.settings.registry.is_some() {
                    progress.report("sharing the image with other nodes");
                    // They build their own then.
                    if let Err(error) = engine.push(&repository, &tag).await {
                        tracing::warn!(image = name, %error, "cannot push an environment");
                    }
                }
                self.evict(engine).await;
            }
        }
        if let Err(error) = self.uses.note(&name) {
            tracing::warn!(image = name, %error, "nobody will know that it was used");
        }
        if !attempt.assignment.workload.serves
            && let Some(installed) = self.packages.get(engine, &self.place, &name).await
        {
            installed.record(attempt);
        }
        Ok(name)
    }

    /// Lets the image go that a member needed.
    pub(crate) fn forget(&self, key: Key) {
        self.needed().remove(&key);
    }

    fn needed(&self) -> MutexGuard<'_, BTreeMap<Key, String>> {
        self.needed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn build(
        &self,
        engine: &Engine,
        base: &Image,
        recipe: &Recipe,
        name: &str,
        attempt: &Attempt,
        limits: Limits,
    ) -> Result<(), LaunchFailure> {
        let asked = &attempt.assignment.workload.image;
        let installers = recipe.installers(&self.place.agent);
        let [of_this_agent, of_this_build] = installers
            .each_ref()
            .map(|(name, value)| format!("{name}={value}"));
        let cleaning = || clean(engine, std::slice::from_ref(&of_this_agent));
        self.has_cleaned.get_or_init(cleaning).await;
        let unpackable = |error: io::Error| {
            LaunchFailure::node(format!(
                "cannot pack what an environment is made of: {error}"
            ))
        };
        let certificates = certificates()?;
        let (archive, variables) = recipe
            .installer(recipe::variables(std::env::vars()), certificates.as_deref())
            .map_err(unpackable)?;
        let mut labels = self.place.labels(&attempt.assignment, 0);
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
            let installed = engine.install(installation).await?;
            let build = Build {
                name,
                base: asked,
                context: recipe.context(&installed).map_err(unpackable)?,
                labels: recipe.labels(asked, base.digest()),
            };
            engine.build(build).await
        };
        let built = built.await;
        clean(engine, &[of_this_agent, of_this_build]).await;
        built
    }

    /// Whether another node has built it already. A registry that is away costs a build and no run.
    async fn is_pulled(&self, engine: &Engine, name: &str, progress: &Progress) -> bool {
        if self.settings.registry.is_none() {
            return false;
        }
        let pulled = engine.pull(name, |detail| progress.report(detail)).await;
        if let Err(error) = &pulled {
            tracing::info!(%error, "no other node has shared this environment");
        }
        pulled.is_ok()
    }

    async fn evict(&self, engine: &Engine) {
        let known = match engine.labelled(LABEL_BILL).await {
            Ok(known) => known,
            Err(error) => {
                tracing::warn!(%error, "cannot look for old environments");
                return;
            }
        };
        for name in self.surplus(known, SystemTime::now()) {
            match engine.remove_image(&name).await {
                Ok(true) => self.uses.forget(&name),
                // A container has it still.
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(image = name, %error, "cannot remove an old environment");
                }
            }
        }
    }

    /// Of images by their age, those to remove.
    fn surplus(&self, known: Vec<(String, Duration)>, now: SystemTime) -> Vec<String> {
        let by_use = known.into_iter().map(|(name, age)| {
            let unused = self.uses.unused(&name, now).unwrap_or(age);
            (name, unused)
        });
        let mut known: Vec<_> = by_use.collect();
        known.sort_by_key(|(_, unused)| *unused);
        let needed = self.needed();
        let is_needed = |name: &String| needed.values().any(|needed| needed == name);
        surplus(known, self.settings.limit)
            .filter(|name| !is_needed(name))
            .collect()
    }
}

/// Removes the images in which packages were installed: what is wanted of them stands in another.
async fn clean(engine: &Engine, labels: &[String]) {
    if let Err(error) = engine.remove_nameless(labels).await {
        tracing::warn!(%error, "cannot remove the images in which packages were installed");
    }
}

/// What this machine's pip believes a server by, if it is told; a base image seldom knows a company's own authority.
fn certificates() -> Result<Option<Vec<u8>>, LaunchFailure> {
    let Some(path) = CERTIFICATES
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
            "certificates for pip cannot be read from {}: {error}",
            path.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_environment_goes_by_its_last_use_and_never_before_a_run_that_needs_it() {
        let agent = tempfile::tempdir().unwrap();
        let settings = ImageSettings {
            limit: 1,
            ..ImageSettings::default()
        };
        let place = Place::new(agent.path(), "rig");
        let environments = Environments::new(settings, place, agent.path());
        let surplus = || {
            let by_days = [("used", 90), ("prepared", 60), ("old", 40), ("new", 2)];
            let known = by_days.map(|(name, days)| {
                let age = Duration::from_secs(days * 24 * 3600);
                (name.to_owned(), age)
            });
            environments.surplus(known.into(), SystemTime::now())
        };
        assert_eq!(surplus(), ["old", "prepared", "used"]);
        environments.uses.note("used").unwrap();
        assert_eq!(surplus(), ["new", "old", "prepared"]);
        let key = Key {
            run: 17,
            attempt: 1,
            member: 0,
        };
        environments.needed().insert(key, "prepared".to_owned());
        assert_eq!(surplus(), ["new", "old"]);
        environments.forget(key);
        assert_eq!(surplus(), ["new", "old", "prepared"]);
    }
}
