//! Prepares, creates and starts the container of an attempt.

use super::exit;
use super::state::{Known, Shared};
use crate::container::entrypoint;
use crate::container::spec::{self, Prepared};
use crate::daemon::client::{Found, Life};
use crate::daemon::failures;
use crate::network::gang::GangNetwork;
use crate::network::isolation;
use crate::toolkit;
use agent_core::Observation;
use agent_host::clock;
use agent_runtime::attempt::container::Record;
use agent_runtime::attempt::{Attempt, LaunchFailure, logs, storage_failure};
use agent_runtime::mps::container::{self, SHELL};
use agent_runtime::python::requirements::Requirements;
use agent_runtime::{Progress, lost};
use platform_spec::runs::images::ImageName;
use std::sync::Arc;

impl Shared {
    pub(super) async fn prepare(
        &self,
        attempt: &Attempt,
        progress: &Progress,
    ) -> Result<(), LaunchFailure> {
        let asked = attempt.assignment.workload.image.as_str();
        if ImageName::parse(asked).is_none() {
            return Err(failures::name(asked));
        }
        let engine = &self.engine.ability().store.folders;
        let may_see = self.context.binds.check_with(engine, &self.engine.root());
        may_see.map_err(LaunchFailure::node)?;
        self.context.lay_out(attempt, progress).await?;
        spec::working_folder(attempt)?;
        let temporary = attempt.temporary();
        let no_temporary = |error| storage_failure(&temporary, &error);
        std::fs::create_dir_all(&temporary).map_err(no_temporary)?;
        spec::make_user_packages(&temporary).map_err(no_temporary)?;
        spec::introduce_pipeline(attempt, &self.context)?;
        let requirements = Requirements::of(attempt)?;
        if spec::has_real_devices(&attempt.assignment) {
            toolkit::check().await?;
        }
        progress.report(format!("looking for image {asked}"));
        let base = self.image(attempt.key(), asked, progress).await?;
        let own = base.environment.iter();
        let own = own.filter_map(|one| one.split_once('='));
        if let Some(mps) = &self.context.mps {
            let laid_out = mps.lay_out(attempt, own.clone().map(|(name, _)| name));
            laid_out.map_err(no_temporary)?;
        }
        let variables = own
            .clone()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let of_image = spec::library_path(&format!("image {asked}"), own)?;
        let of_run = attempt.assignment.workload.environment.iter();
        let of_run = of_run.map(|(name, value)| (name.as_str(), value.as_str()));
        let library_path = spec::library_path("the run", of_run)?.or(of_image);
        let image = match requirements {
            Some(requirements) => {
                self.environments
                    .ensure(
                        &self.engine,
                        &base,
                        &requirements,
                        attempt,
                        self.limits(attempt),
                        progress,
                    )
                    .await?
            }
            // Its name may mean another by the time that the container is made.
            None => base.id,
        };
        let prepared = Prepared {
            image,
            library_path,
            variables,
        };
        self.prepared().insert(attempt.key(), prepared);
        Ok(())
    }

    pub(super) async fn launch(self: Arc<Self>, attempt: Arc<Attempt>) {
        let key = attempt.key();
        match self.create_and_start(&attempt).await {
            Ok(started) => self.observe(attempt, started),
            Err(failure) => {
                tracing::info!(member = %key, %failure, "the container did not start");
                // Nothing of it may live on: what failed to start must stay unstarted.
                if let Err(error) = self.engine.remove(&self.place.name(key)).await {
                    tracing::warn!(member = %key, %error, "cannot remove a container that did not start");
                }
                let seen = Observation::from(failure);
                self.known()
                    .insert(key, Known::Ended { seen: seen.clone() });
                self.tell(key, seen);
            }
        }
    }

    /// Creates and starts, or finds what an earlier start of the same member has left.
    async fn create_and_start(&self, attempt: &Attempt) -> Result<Started, LaunchFailure> {
        let name = self.place.name(attempt.key());
        let earlier = Record::read(&attempt.folder)?;
        let mut found = match self.engine.find(&name).await? {
            Some(found) => found,
            None if earlier.is_some() => return Ok(Started::vanished(&name)),
            None => self.create(attempt, &name).await?,
        };
        if found.life == Life::Created
            && container::is_laid_out(attempt)
            && !self.engine.has_file(&found.id, SHELL).await?
        {
            // A record without its container would say that it has lived.
            Record::remove(&attempt.folder);
            self.engine.remove(&name).await?;
            let removed = container::remove(attempt);
            removed.map_err(|error| storage_failure(&attempt.folder, &error))?;
            found = self.create(attempt, &name).await?;
        }
        if found.life != Life::Created {
            return Ok(Started::found(attempt, found, earlier));
        }
        // Written before the start: a record without a life means "it may have started", never the
        // other way round.
        let record = Record::asked_for(&found.id);
        record.write(&attempt.folder)?;
        let answer = self.engine.start(&found.id).await;
        // An answer may be lost while the start was not, so the container itself is asked.
        match (self.engine.find_patiently(&found.id).await, answer) {
            (Some(found), _) if found.life != Life::Created => {
                self.keep_apart(attempt, &found).await;
                Ok(Started::found(attempt, found, Some(record)))
            }
            (_, Err(failure)) => {
                Record::remove(&attempt.folder);
                Err(failure)
            }
            (Some(_), Ok(())) => Err(LaunchFailure::node(format!(
                "the engine said that container {name} started, and it did not"
            ))),
            (None, Ok(())) => Ok(Started::vanished(&name)),
        }
    }

    /// Creates its container, with the command as its image can start it.
    async fn create(&self, attempt: &Attempt, name: &str) -> Result<Found, LaunchFailure> {
        if let Some(network) = GangNetwork::of(&attempt.assignment) {
            network.lay(&self.engine, &self.place, name).await?;
        }
        let found = self.create_for(attempt, name).await?;
        if found.life != Life::Created {
            return Ok(found);
        }
        let Some(command) = entrypoint::fitting(&self.engine, &found, attempt).await? else {
            return Ok(found);
        };
        tracing::debug!(
            container = name,
            ?command,
            "its image has another program for this"
        );
        self.engine.remove(name).await?;
        let mut assignment = attempt.assignment.clone();
        assignment.workload.command = command;
        let folder = attempt.folder.clone();
        self.create_for(&Attempt { assignment, folder }, name).await
    }

    async fn create_for(&self, attempt: &Attempt, name: &str) -> Result<Found, LaunchFailure> {
        let log = attempt.log();
        let log_base = logs::said_bytes(&log).map_err(|error| storage_failure(&log, &error))?;
        let prepared = self.prepared().get(&attempt.key()).cloned();
        let unprepared = || LaunchFailure::node(format!("{name} was not prepared"));
        let body = spec::container(
            attempt,
            prepared.ok_or_else(unprepared)?,
            &self.context,
            &self.place,
            &self.engine.ability(),
            log_base,
        )?;
        self.engine.create(name, body).await
    }

    /// Lets no other container reach it, where this agent may say so.
    pub(super) async fn keep_apart(&self, attempt: &Attempt, found: &Found) {
        if found.life == Life::Running
            && spec::is_on_bridge(&attempt.assignment, &self.engine.ability())
            && let Err(why) = isolation::isolate(found.process).await
        {
            tracing::debug!(member = %attempt.key(), %why, "other containers of this node reach it");
        }
    }

    /// Takes charge of a container that has been started: tells it, follows its log, awaits its end.
    fn observe(self: &Arc<Self>, attempt: Arc<Attempt>, started: Started) {
        let key = attempt.key();
        match started {
            Started::Vanished { message } => self.end(key, exit::now(lost(message))),
            Started::Container { found, record } => {
                let seen = record.running();
                let pending = {
                    let mut known = self.known();
                    let before = known.insert(
                        key,
                        Known::Running {
                            process: found.process,
                            seen: seen.clone(),
                            folder: attempt.folder.clone(),
                        },
                    );
                    match before {
                        Some(Known::Starting { pending }) => pending,
                        _ => None,
                    }
                };
                self.tell(key, seen);
                if let Some(signal) = pending {
                    Arc::clone(self).send(key, signal);
                }
                let watching = Arc::clone(self).watch(attempt, found);
                self.handle.spawn(watching);
            }
        }
    }
}

/// When a container that has lived was started, as it is written down from now on.
pub(crate) fn started(attempt: &Attempt, found: &Found, record: Option<Record>) -> Record {
    let record = record.unwrap_or_else(|| Record::now(&found.id));
    let started = record.clone().started(found.started_us.map(clock::at));
    if started != record
        && let Err(failure) = started.write(&attempt.folder)
    {
        tracing::warn!(member = %attempt.key(), %failure, "its true start is not written down");
    }
    started
}

/// What became of a start.
#[derive(Debug)]
enum Started {
    /// It has lived, and lives or has ended since.
    Container { found: Found, record: Record },
    /// It was started once, and is gone.
    Vanished { message: String },
}

impl Started {
    fn found(attempt: &Attempt, found: Found, record: Option<Record>) -> Self {
        let record = started(attempt, &found, record);
        Self::Container { found, record }
    }

    fn vanished(name: &str) -> Self {
        Self::Vanished {
            message: format!("container {name} had been started and is gone; someone removed it"),
        }
    }
}
