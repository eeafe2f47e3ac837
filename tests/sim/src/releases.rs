//! Tracks how many replicas each release should have, from users' commands and agents' reports.
//!
//! It reads neither `established_replicas` nor a run's precedence, because those are the decisions under test.

use coordinator_core::commands::Command;
use coordinator_core::deployments::{Deployment, Release};
use coordinator_core::nodes::NodeCondition;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::ModelName;
use std::collections::BTreeMap;

/// The replica counts of a version in production.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    pub version: u64,
    pub requested: u32,
    /// The part of `requested` that production has had. The rest is growth, to which budgets and policies apply.
    pub reached: u32,
}

#[derive(Default)]
pub struct Releases {
    requested: BTreeMap<(ModelName, u64), u32>,
    pub targets: BTreeMap<ModelName, Target>,
}

impl Releases {
    /// Records a user's accepted command.
    pub fn record(&mut self, command: &Command) {
        match command {
            Command::Deploy(deploy) => {
                let request = &deploy.request;
                let replicas = request
                    .overrides
                    .replicas
                    .expect("owners name a replica count");
                self.requested
                    .insert((request.model.clone(), request.version), replicas);
            }
            Command::Scale(scale) => {
                self.requested
                    .insert((scale.model.clone(), scale.version), scale.replicas);
            }
            Command::StopServing(stop) => {
                self.targets.remove(&stop.model);
            }
            _ => {}
        }
    }

    pub fn update(&mut self, state: &State) {
        for (model, deployment) in state.deployments() {
            let Some(version) = deployment.production else {
                continue;
            };
            // A rollback may give up replicas beyond those that it was admitted with, and that production has.
            if let Some(target) = self.targets.get(model) {
                for (version, release) in deployment
                    .releases
                    .iter()
                    .filter(|(_, release)| release.is_rollback)
                {
                    let floor = release
                        .replicas
                        .max(release.spec.replicas)
                        .max(target.reached);
                    self.requested
                        .entry((model.clone(), *version))
                        .and_modify(|requested| *requested = floor.min(*requested));
                }
            }

            let requested = self.requested[&(model.clone(), version)];
            let known = self
                .targets
                .get(model)
                .filter(|target| target.version == version);
            let reached = known
                .map_or(requested, |target| target.reached)
                .max(reported_ready(state, &deployment.releases[&version]))
                .min(requested);
            self.targets.insert(
                model.clone(),
                Target {
                    version,
                    requested,
                    reached,
                },
            );
        }
    }

    /// Whether a run takes the place of a production replica. `competes` selects the replicas that have a place.
    pub fn is_replacement(
        &self,
        state: &State,
        run: &Run,
        competes: impl Fn(&Run) -> bool,
    ) -> bool {
        let Some((deployment, version)) = deployment_of(state, run) else {
            return false;
        };
        let Some(target) = self.targets.get(&deployment.model) else {
            return false;
        };
        let release = &deployment.releases[&version];
        let entitled = if version == target.version {
            target.reached
        } else {
            target.reached.max(release.spec.replicas)
        };

        let is_leaving = |run: &Run| {
            run.live_ranks().any(|rank| {
                matches!(
                    state.nodes()[&rank.node].condition,
                    NodeCondition::Draining { .. }
                )
            }) || run
                .last_pool()
                .and_then(|pool| state.replica_move(pool))
                .is_some_and(|active| active.replicas.contains_key(&run.id))
        };
        let staying = replicas(state, release)
            .filter(|other| other.cancelled.is_none() && Some(other.id) >= release.restart_before)
            .filter(|other| !is_leaving(other) && competes(other));
        staying.count() <= entitled as usize
    }
}

/// Returns the deployment and version of a replica or validation run.
pub fn deployment_of<'a>(state: &'a State, run: &Run) -> Option<(&'a Deployment, u64)> {
    let version = run.spec.serving?.version;
    let model = run.spec.model.as_deref()?;
    let deployment = state
        .deployments()
        .values()
        .find(|deployment| deployment.model.as_str() == model)?;
    Some((deployment, version))
}

pub fn replicas<'a>(state: &'a State, release: &'a Release) -> impl Iterator<Item = &'a Run> {
    release.runs.iter().map(|id| &state.runs()[id])
}

/// Counts the replicas for which agents have reported an address.
pub fn reported_ready(state: &State, release: &Release) -> u32 {
    replicas(state, release)
        .filter(|run| run.stop_reason().is_none())
        .flat_map(Run::live_ranks)
        .map(|rank| u32::from(rank.endpoint.is_some()))
        .sum()
}
