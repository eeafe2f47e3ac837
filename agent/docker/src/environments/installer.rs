//! Installs what a run requires on its image. What runs there is the image's own Python, and whatever else its maker left
//! to be run, programs that make others root included. A container can be held to do no more than the run itself may, and
//! the engine's builds cannot.

use super::sources::{NOBODY, Sources};
use crate::container::spec::{self, Limits};
use crate::daemon::client::{Disposable, Engine, Life};
use crate::daemon::errors::{ENGINE, away, rejected};
use crate::daemon::failures;
use crate::daemon::images::Image;
use crate::network::isolation;
use agent_core::Exit;
use agent_host::crash_points::around;
use agent_runtime::attempt::{Attempt, LaunchFailure, storage_failure};
use bollard::body_full;
use bollard::models::{ContainerConfig, ContainerCreateBody, HostConfig};
use bollard::query_parameters::{
    CommitContainerOptionsBuilder, LogsOptionsBuilder, UploadToContainerOptionsBuilder,
};
use futures::StreamExt;
use std::collections::{BTreeMap, HashMap};
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

/// Where it works.
const FOLDER: &str = "/opt/platform";
/// How much of its output goes into the message.
const TAIL_BYTES: usize = 2048;
/// What the engine may take to keep what was installed: frameworks for GPUs have gigabytes.
const KEEP_WITHIN: Duration = Duration::from_secs(1800);

/// What is installed, and on what.
#[derive(Debug)]
pub(crate) struct Installation<'a> {
    /// Of the run that requires it.
    pub(crate) attempt: &'a Attempt,
    /// The run's own: what a package does while it is installed must not cost others their memory.
    pub(crate) limits: Limits,
    pub(crate) base: &'a Image,
    /// `install.py` and what it reads.
    pub(crate) archive: Vec<u8>,
    /// What the requirements refer to in the run's folder.
    pub(crate) sources: Option<&'a Sources>,
    /// Where packages come from, unless the image says so itself.
    pub(crate) variables: BTreeMap<String, String>,
    /// Of the container and of the image that it leaves.
    pub(crate) labels: HashMap<String, String>,
}

impl Installation<'_> {
    fn container(&self, network: &str, engine: &Engine) -> ContainerCreateBody {
        let own = self.base.environment.iter();
        let own: Vec<&str> = own.filter_map(|one| Some(one.split_once('=')?.0)).collect();
        let variables = self.variables.clone().into_iter();
        let variables = variables.filter(|(name, _)| !own.contains(&name.as_str()));
        let variables = variables.chain(spec::told_to_nvidia(&[]));
        let command = ["python3", "install.py"].map(str::to_owned).into_iter();
        let arguments = self.sources.map(|sources| sources.arguments.clone());
        let command = command.chain(arguments.unwrap_or_default());
        ContainerCreateBody {
            image: Some(self.base.id.clone()),
            entrypoint: Some(command.collect()),
            env: Some(
                variables
                    .map(|(name, value)| format!("{name}={value}"))
                    .collect(),
            ),
            working_dir: Some(FOLDER.to_owned()),
            user: Some(format!("{NOBODY}:{NOBODY}")),
            labels: Some(self.labels.clone()),
            healthcheck: Some(spec::health(None)),
            host_config: Some(HostConfig {
                network_mode: Some(network.to_owned()),
                // Only then the engine itself says that there is no Python.
                init: Some(false),
                ..spec::held(self.limits, &engine.ability())
            }),
            ..ContainerCreateBody::default()
        }
    }
}

impl Engine {
    /// Installs packages, with all that is said meanwhile in the run's log, and answers the id of an image that has them
    /// and whatever the installer was told. Dropping the future ends it.
    pub(crate) async fn install(
        &self,
        installation: Installation<'_>,
    ) -> Result<String, LaunchFailure> {
        let Installation {
            attempt, limits, ..
        } = installation;
        let image = attempt.assignment.workload.image.as_str();
        let refused = |error| rejected(error, |message| failures::installer(image, message));
        let network = spec::network_alone(&attempt.assignment, &self.ability());
        let body = installation.container(network, self);
        let _place = around(ENGINE, "install packages");
        let created = self.client().create_container(None, body).await;
        let installer = Disposable::new(self, created.map_err(refused)?.id);
        let id = installer.id();
        let sources = installation
            .sources
            .map(|sources| ("/", sources.archive.clone()));
        for (folder, archive) in [(FOLDER, installation.archive)].into_iter().chain(sources) {
            let folder = UploadToContainerOptionsBuilder::default().path(folder);
            let archive = body_full(archive.into());
            let laid_out = self
                .client()
                .upload_to_container(id, Some(folder.build()), archive);
            laid_out.await.map_err(refused)?;
        }
        let started = self.client().start_container(id, None).await;
        started.map_err(refused)?;
        if network == spec::BRIDGE
            && let Some(found) = self.find(id).await?
            && let Err(why) = isolation::isolate(found.process).await
        {
            tracing::debug!(%why, "what is installed on an image reaches other containers");
        }
        let said = self.note_output(id, &attempt.log()).await?;
        self.wait(id).await;
        let found = self.find(id).await?;
        let ended = found.filter(|one| one.life == Life::Ended);
        let (Some(ended), false) = (ended, self.has_stopped(id).await?) else {
            return Err(LaunchFailure::node(
                "the container engine was stopped while packages were installed",
            ));
        };
        let exit = ended.exit(limits.memory_mib);
        if exit != (Exit::Exited { code: 0 }) {
            // Asked while all that was installed is still there.
            let is_full = self.ability().store.full_folder().is_some();
            let failure = failures::install(image, &exit, said.trim(), is_full);
            return Err(match network {
                "none" => {
                    failure.about("this node's engine has no bridge, and containers no network")
                }
                _ => failure,
            });
        }
        let keeping = self.client().clone().with_timeout(KEEP_WITHIN);
        let options = CommitContainerOptionsBuilder::default().container(id);
        let kept = keeping.commit_container(options.build(), ContainerConfig::default());
        let failed = |error| rejected(error, |message| failures::build(image, message));
        Ok(kept.await.map_err(failed)?.id)
    }

    /// Adds all that a container writes to a log, and answers the end of it.
    async fn note_output(&self, id: &str, log: &Path) -> Result<String, LaunchFailure> {
        let unwritten = |error: io::Error| storage_failure(log, &error);
        let file = OpenOptions::new().create(true).append(true).open(log);
        let mut file = file.map_err(unwritten)?;
        let options = LogsOptionsBuilder::default().stdout(true).stderr(true);
        let options = options.follow(true).build();
        let mut output = std::pin::pin!(self.client().logs(id, Some(options)));
        let mut said = String::new();
        while let Some(piece) = output.next().await {
            let piece = piece.map_err(away)?.into_bytes();
            file.write_all(&piece).map_err(unwritten)?;
            said.push_str(&String::from_utf8_lossy(&piece));
            said.drain(..said.ceil_char_boundary(said.len().saturating_sub(TAIL_BYTES)));
        }
        Ok(said)
    }
}
