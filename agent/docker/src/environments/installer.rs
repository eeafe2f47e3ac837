//! Installs a run's requirements on its image. This executes untrusted code from the image, possibly setuid, so it uses
//! a container with the run's restrictions. `docker build` cannot be restricted in that way.

use super::sources::{NOBODY, Sources};
use crate::container::spec::{self, Limits};
use crate::daemon::client::{ContainerGuard, ContainerStatus, Daemon};
use crate::daemon::errors::{DAEMON_REQUEST, rejected, unavailable};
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

const WORKING_FOLDER: &str = "/opt/platform";
/// Amount of installer output included in an error message.
const TAIL_BYTES: usize = 2048;
/// Timeout for saving the installer's container as an image. GPU frameworks take up gigabytes.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1800);

#[derive(Debug)]
pub(crate) struct Installation<'a> {
    pub(crate) attempt: &'a Attempt,
    /// The run's CPU and memory limits, applied to the installer so that it cannot exhaust the memory of other runs.
    pub(crate) limits: Limits,
    pub(crate) base: &'a Image,
    /// Tar archive of `install.py` and its inputs.
    pub(crate) archive: Vec<u8>,
    /// Files in the run's folder that the requirements reference.
    pub(crate) sources: Option<&'a Sources>,
    /// Package index settings. The image's own variables take precedence.
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) labels: HashMap<String, String>,
}

impl Installation<'_> {
    fn container(&self, network: &str, daemon: &Daemon) -> ContainerCreateBody {
        let image_variables = self.base.environment.iter();
        let image_variables: Vec<&str> = image_variables
            .filter_map(|one| Some(one.split_once('=')?.0))
            .collect();
        let variables = self.variables.clone().into_iter();
        let variables = variables.filter(|(name, _)| !image_variables.contains(&name.as_str()));
        let variables = variables.chain(spec::nvidia_variables(&[]));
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
            working_dir: Some(WORKING_FOLDER.to_owned()),
            user: Some(format!("{NOBODY}:{NOBODY}")),
            labels: Some(self.labels.clone()),
            healthcheck: Some(spec::health_check(None)),
            host_config: Some(HostConfig {
                network_mode: Some(network.to_owned()),
                // Run without an init process, so that the daemon itself reports an image that lacks Python.
                init: Some(false),
                ..spec::sandbox_config(self.limits, &daemon.capabilities())
            }),
            ..ContainerCreateBody::default()
        }
    }
}

impl Daemon {
    /// Installs packages, streaming the output to the run's log. Returns the id of an intermediate image that also
    /// contains the installer's settings. Dropping the future cancels the installation.
    pub(crate) async fn install(
        &self,
        installation: Installation<'_>,
    ) -> Result<String, LaunchFailure> {
        let Installation {
            attempt, limits, ..
        } = installation;
        let image = attempt.assignment.workload.image.as_str();
        let start_error = |error| rejected(error, |message| failures::installer(image, message));
        let network = spec::single_node_network(&attempt.assignment, &self.capabilities());
        let body = installation.container(network, self);
        let _crash_point = around(DAEMON_REQUEST, "install packages");
        let created = self.client().create_container(None, body).await;
        let installer = ContainerGuard::new(self, created.map_err(start_error)?.id);
        let id = installer.id();
        let sources = installation
            .sources
            .map(|sources| ("/", sources.archive.clone()));
        for (folder, archive) in [(WORKING_FOLDER, installation.archive)]
            .into_iter()
            .chain(sources)
        {
            let folder = UploadToContainerOptionsBuilder::default().path(folder);
            let archive = body_full(archive.into());
            let upload = self
                .client()
                .upload_to_container(id, Some(folder.build()), archive);
            upload.await.map_err(start_error)?;
        }
        let started = self.client().start_container(id, None).await;
        started.map_err(start_error)?;
        if network == spec::BRIDGE
            && let Some(found) = self.find(id).await?
            && let Err(why) = isolation::isolate(found.process).await
        {
            tracing::debug!(%why, "failed to isolate the installer from other containers");
        }
        let tail = self.copy_output(id, &attempt.log()).await?;
        self.wait(id).await;
        let found = self.find(id).await?;
        let ended = found.filter(|one| one.lifecycle == ContainerStatus::Ended);
        let (Some(ended), false) = (ended, self.has_stopped(id).await?) else {
            return Err(LaunchFailure::node(
                "the Docker daemon was stopped during package installation",
            ));
        };
        let exit = ended.exit(limits.memory_mib);
        if exit != (Exit::Exited { code: 0 }) {
            // Check for a full disk now, because removing the container frees space.
            let is_full = self.capabilities().store.full_folder().is_some();
            let failure = failures::install(image, &exit, tail.trim(), is_full);
            return Err(match network {
                "none" => failure.with_prefix(
                    "containers have no network because Docker has no bridge on this node",
                ),
                _ => failure,
            });
        }
        let client = self.client().clone().with_timeout(COMMIT_TIMEOUT);
        let options = CommitContainerOptionsBuilder::default().container(id);
        let commit = client.commit_container(options.build(), ContainerConfig::default());
        let failed = |error| rejected(error, |message| failures::build(image, message));
        Ok(commit.await.map_err(failed)?.id)
    }

    /// Appends a container's output to the log and returns its tail.
    async fn copy_output(&self, id: &str, log: &Path) -> Result<String, LaunchFailure> {
        let write_error = |error: io::Error| storage_failure(log, &error);
        let file = OpenOptions::new().create(true).append(true).open(log);
        let mut file = file.map_err(write_error)?;
        let options = LogsOptionsBuilder::default().stdout(true).stderr(true);
        let options = options.follow(true).build();
        let mut output = std::pin::pin!(self.client().logs(id, Some(options)));
        let mut tail = String::new();
        while let Some(chunk) = output.next().await {
            let chunk = chunk.map_err(unavailable)?.into_bytes();
            file.write_all(&chunk).map_err(write_error)?;
            tail.push_str(&String::from_utf8_lossy(&chunk));
            tail.drain(..tail.ceil_char_boundary(tail.len().saturating_sub(TAIL_BYTES)));
        }
        Ok(tail)
    }
}
