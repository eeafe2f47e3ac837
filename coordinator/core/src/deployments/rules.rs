//! Applies users' deployment commands. [`super::rollout`] then advances the releases automatically.
//!
//! A release's spec is fixed at admission, so an approval covers exactly the spec that all replicas use.

use super::services::supersede_rollouts;
use super::types::{AccuracyDrop, Approval, ApprovalDecision, Deployment, Release, ReleasePhase};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::releases::{self, AdmittedRelease, DeployRequest, Goal};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{
    DeploymentAccess, ModelName, Role, TenantName, UserName, has_tenant, may_be_same_actor,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl State {
    /// Returns current and past deployments by model name.
    pub fn deployments(&self) -> &BTreeMap<ModelName, Deployment> {
        &self.deployments
    }

    /// Returns the log index of the last routing change.
    pub fn routes_index(&self) -> u64 {
        self.routes_index
    }

    /// Checks whether a request to deploy a model version is allowed, without changing the state.
    pub fn admit_release(
        &self,
        request: &DeployRequest,
        tenant: &TenantName,
        role: Role,
    ) -> Result<AdmittedRelease, Rejection> {
        if self.is_hidden_from(request.model.as_str(), tenant) {
            return Err(name_unavailable(&request.model, tenant));
        }
        self.check_access(request.access.as_ref())?;
        self.check_service_version(request, tenant)?;

        let known = self.deployments.get(&request.model);
        if let Some(owner) = known
            .map(|known| &known.tenant)
            .filter(|owner| *owner != tenant)
        {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!("{} is served by tenant {owner}", request.model),
            )
            .hint("register the model under a different name"));
        }
        let release = known.and_then(|known| known.releases.get(&request.version));
        if let Some(release) = release.filter(|release| !release.phase.is_ended())
            && !is_promotion(release, request)
        {
            return Err(already_deployed(request, release));
        }
        let mut request = request.clone();
        request.access = self.requested_access(&request);
        if let Some(staged) = release.filter(|release| !release.phase.is_ended()) {
            let before = &staged.spec.request;
            // If the staged release skipped validation, keep that flag, so that production needs its own approval.
            request.bypass_pipeline |= before.bypass_pipeline;
            request.timeout_ms = request.timeout_ms.or(before.timeout_ms);
            request.unhealthy_timeout_ms =
                request.unhealthy_timeout_ms.or(before.unhealthy_timeout_ms);
            request.max_body_bytes = request.max_body_bytes.or(before.max_body_bytes);
            if request.cors_origins.is_empty() {
                request.cors_origins.clone_from(&before.cors_origins);
            }
            if request.overrides == Default::default() {
                // Keep the settings that the user overrode for the staged release, and the reason given for them.
                request.overrides.clone_from(&before.overrides);
                request.reason = request.reason.or_else(|| before.reason.clone());
            }
        }
        let requested = request.version;
        let earlier = known
            .into_iter()
            .flat_map(|known| &known.releases)
            .filter(|(version, _)| **version != requested)
            // A corrected command is a new version, and may repeat the reason of the one that failed.
            .filter(|(_, release)| {
                release.spec.service().is_none() || release.phase != ReleasePhase::Failed
            })
            .filter_map(|(_, release)| release.spec.request.reason.as_deref());
        let context = self.admission_context(tenant)?.with_role(Some(role));
        let mut admitted = releases::resolve(context, request, earlier)?;
        if let Some(staged) = release.filter(|release| !release.phase.is_ended()) {
            // Promote the image that was validated, even if the policy has changed since.
            admitted.spec.image.clone_from(&staged.spec.image);
        }
        // The validation run and the replicas must pass the same checks as any run: cost tags, caps, quota and node
        // size.
        let validation = admitted
            .spec
            .service()
            .is_none()
            .then(|| admitted.spec.validation());
        for spec in validation.into_iter().chain([admitted.spec.replica()]) {
            let run = self.admit(tenant, Some(role), spec)?;
            for warning in run.warnings {
                if !admitted.warnings.contains(&warning) {
                    admitted.warnings.push(warning);
                }
            }
        }
        Ok(admitted)
    }

    pub(super) fn deploy(
        &mut self,
        request: &DeployRequest,
        tenant: &TenantName,
        user: &UserName,
        role: Role,
        token: Option<&str>,
        actor: &str,
    ) -> ApplyResult {
        let admitted = self.admit_release(request, tenant, role)?;
        let time_us = self.time_us;
        let model = &request.model;
        let needs_approval = !admitted.needs_approval.is_empty();
        let approval = needs_approval.then(|| Approval {
            digest: digest(&admitted),
            needed_for: admitted.needs_approval.clone(),
            expires_us: time_us
                .saturating_add(self.policy.serving.approval_within_ms.saturating_mul(1000)),
            consent: None,
            token_issuers: token.map(|id| self.token_issuers(id)).unwrap_or_default(),
        });
        let deployment = self
            .deployments
            .entry(model.clone())
            .or_insert_with(|| Deployment::new(model.clone(), tenant.clone()));
        let warnings = admitted.warnings;
        let changed = vec![Event::DeploymentChanged {
            model: model.clone(),
            warnings,
        }];
        let staged = deployment
            .releases
            .get_mut(&request.version)
            .filter(|release| !release.phase.is_ended());
        if let Some(release) = staged.filter(|_| !needs_approval) {
            // The staged release is already validated, so keep its replicas, and add more if production needs them.
            release.replicas = release.replicas.max(admitted.spec.replicas);
            release.least_replicas = release.least_replicas.max(admitted.spec.replicas);
            release.access.clone_from(&admitted.spec.request.access);
            release.spec = Arc::new(admitted.spec);
            release.admitted_replica = None;
            release.goal = Goal::Production;
            release.shadow_percent = 0;
            deployment.adopt_access(request.version);
            supersede_rollouts(deployment, request.version, time_us);
            return Ok(changed);
        }
        let remaining_runs = deployment
            .releases
            .get(&request.version)
            .map(|release| release.runs.clone())
            .unwrap_or_default();
        let mut release = Release {
            goal: request.goal,
            phase: ReleasePhase::AwaitingApproval,
            canary_percent: 0,
            shadow_percent: 0,
            is_paused: false,
            is_rollback: false,
            replicas: admitted.spec.replicas,
            least_replicas: admitted.spec.replicas,
            validation: None,
            runs: remaining_runs,
            unready_ends: 0,
            by: user.clone(),
            actor: has_tenant(actor).then(|| actor.to_owned()),
            steps: Vec::new(),
            approval,
            failure: None,
            drifted: BTreeSet::new(),
            fallen: None,
            measured_mib: None,
            last_run: None,
            admitted_replica: None,
            established_replicas: None,
            restart_before: None,
            spread_from: None,
            rolling_update: None,
            access: admitted.spec.request.access.clone(),
            spec: Arc::new(admitted.spec),
        };
        let first = if needs_approval {
            ReleasePhase::AwaitingApproval
        } else {
            first_phase(&release)
        };
        release.enter(first, time_us);
        deployment.releases.insert(request.version, release);
        deployment.adopt_access(request.version);
        supersede_rollouts(deployment, request.version, time_us);
        self.notify_of_approval(model, request.version);
        Ok(changed)
    }

    pub(super) fn decide_approval(
        &mut self,
        model: &ModelName,
        version: u64,
        reviewed_digest: &str,
        decision: ApprovalDecision,
        token: &str,
        actor: &str,
    ) -> ApplyResult {
        let time_us = self.time_us;
        let creators = self.token(token).ok().map(|token| self.creators_of(token));
        let common_issuer = self.common_issuer(model, version, token, actor);
        // An SSO user may have changed tenant since the request, so compare only the name.
        let has_account = self.account(&decision.by).is_ok();
        let release = self.release_mut(model, version)?;
        let requester = release.requester();
        let name = format!("{model} v{version}");
        let Some(approval) = release
            .approval
            .as_mut()
            .filter(|_| release.phase == ReleasePhase::AwaitingApproval)
        else {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!(
                    "{name} is not awaiting approval: it is {}",
                    release.phase.as_str()
                ),
            )
            .hint("see pending approvals with: platform approvals list"));
        };
        if approval.digest != reviewed_digest {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!("{name} has changed since you reviewed it"),
            )
            .hint(format!(
                "review it again with: platform approvals show {model}/v{version}"
            )));
        }
        if approval.expires_us <= time_us {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!("the approval request for {name} has expired"),
            )
            .hint(format!(
                "ask {} to deploy again: platform deploy {model}",
                release.by
            )));
        }
        // Reject self-approval, including through a token that the requester created.
        let token_from_requester = creators.is_none_or(|creators| {
            creators
                .iter()
                .any(|creator| may_be_same_actor(creator, &requester))
        });
        let is_requester = if has_tenant(actor) && !has_account {
            may_be_same_actor(actor, &requester)
        } else {
            decision.by == release.by
        };
        if is_requester || token_from_requester {
            return Err(Rejection::refused(format!(
                "{} requested {name}, so a second person must approve it",
                release.by
            ))
            .allowed(
                "a tenant-admin who is not the requester, with a token that the requester did not create",
            ));
        }
        if let Some(issuer) = common_issuer.filter(|_| decision.agrees) {
            let issuer = issuer.trim_start_matches("user:");
            return Err(Rejection::refused(format!(
                "{issuer} could have used both your token and the one that requested {name}, so a second person must \
                 approve it"
            ))
            .allowed(format!("an administrator other than {issuer}, with a token that {issuer} did not create"))
            .hint(format!(
                "ask a platform-admin to approve it; for later releases, {} can log in through SSO or get a token \
                 from a platform-admin",
                release.by
            )));
        }

        let agrees = decision.agrees;
        let reason = decision.reason.clone();
        let by = decision.by.clone();
        approval.consent = Some(decision);
        if agrees {
            let first = first_phase(release);
            release.enter(first, time_us);
            let deployment = self.deployment_mut(model)?;
            deployment.adopt_access(version);
            supersede_rollouts(deployment, version, time_us);
        } else {
            let reason = reason
                .map(|reason| format!(": {reason}"))
                .unwrap_or_default();
            release.failure = Some(format!("{by} did not agree{reason}"));
            release.enter(ReleasePhase::Failed, time_us);
        }
        Ok(vec![changed(model)])
    }

    /// Returns an issuer of the requester's token who is the approver, or who issued the approver's token too.
    fn common_issuer(
        &self,
        model: &ModelName,
        version: u64,
        token: &str,
        approver: &str,
    ) -> Option<String> {
        let release = self.deployments.get(model)?.releases.get(&version)?;
        let mut approvers = self.token_issuers(token);
        approvers.insert(approver.to_owned());

        // The requester may approve, or have issued the approver's token, as a user of another of their tenants.
        let requester = (self.rules() >= platform_spec::QUOTAS_LEVEL).then(|| release.requester());
        let issuers = release.approval.as_ref()?.token_issuers.iter();
        issuers
            .chain(&requester)
            .find(|issuer| {
                approvers
                    .iter()
                    .any(|approver| self.may_be_same_person(issuer, approver))
            })
            .cloned()
    }

    pub(super) fn set_access(
        &mut self,
        model: &ModelName,
        access: &DeploymentAccess,
    ) -> ApplyResult {
        self.check_access(Some(access))?;

        let deployment = self.deployment_mut(model)?;
        deployment.access = Some(access.clone());
        for release in deployment.releases.values_mut() {
            release.access = None;
        }
        Ok(vec![changed(model)])
    }

    pub(super) fn scale(
        &mut self,
        model: &ModelName,
        version: u64,
        replicas: u32,
        reason: Option<&str>,
    ) -> ApplyResult {
        let policy = self.policy.serving.clone();
        releases::check_replicas(&policy, replicas)?;
        let release = self.release_mut(model, version)?;
        if !release.phase.needs_replicas() {
            return Err(not_served(model, version, release.phase));
        }
        if replicas == 0 {
            return Err(Rejection::invalid("cannot scale to 0 replicas")
                .allowed("1 or more")
                .hint(format!(
                    "to stop serving it: platform deployments stop {model}"
                )));
        }
        if replicas > policy.replicas.max(release.least_replicas) {
            let deviation = format!("replicas={replicas} instead of {}", release.least_replicas);
            releases::check_reason(reason, &[deviation], std::iter::empty())?;
        }
        let lacks_redundancy = replicas < 2 && release.goal == Goal::Production;
        if lacks_redundancy
            && !release.spec.request.is_stateful
            && replicas < release.least_replicas
        {
            return Err(Rejection::refused(format!(
                "running a stateless model with {replicas} replica in production requires a second person's \
                 approval"
            ))
            .allowed("2 or more")
.hint(match release.spec.service() {
Some(_) => format!("request it by deploying {model} again with --replicas {replicas}"),
None => format!(
                    "request it with: platform deploy {model} --version {version} --production --override \
                     replicas={replicas}"
)}));
        }
        release.replicas = replicas;
        release.least_replicas = replicas;
        Ok(vec![changed(model)])
    }

    /// Mirrors production requests to a staged release. Its responses are discarded.
    pub(super) fn shadow(&mut self, model: &ModelName, version: u64, percent: u32) -> ApplyResult {
        if percent > 100 {
            return Err(Rejection::invalid(format!(
                "shadow traffic of {percent} % is out of range"
            ))
            .allowed("0 to 100; 0 turns it off"));
        }
        let release = self.release_mut(model, version)?;
        if release.phase != ReleasePhase::Staged || release.goal != Goal::Staging {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!(
                    "{model} v{version} cannot receive shadow traffic: it is {}",
                    release.phase.as_str()
                ),
            )
            .allowed("a staged release that is not being promoted")
            .hint(format!(
                "stage it with: platform deploy {model} --version {version}"
            )));
        }
        release.shadow_percent = percent;
        Ok(vec![changed(model)])
    }

    pub(super) fn record_drift(
        &mut self,
        model: &ModelName,
        version: u64,
        columns: &BTreeSet<String>,
    ) -> ApplyResult {
        let release = self.release_mut(model, version)?;
        if release.drifted == *columns {
            return Ok(Vec::new());
        }
        let is_new_drift = release.drifted.is_empty();
        release.drifted.clone_from(columns);
        if let Some(cause) = release.drift_alert().filter(|_| is_new_drift) {
            self.raise_alert(model, &cause);
            self.notify_of_drift(model, &cause);
        }
        Ok(vec![changed(model)])
    }

    pub(super) fn record_accuracy(
        &mut self,
        model: &ModelName,
        version: u64,
        fallen: Option<AccuracyDrop>,
    ) -> ApplyResult {
        let release = self.release_mut(model, version)?;
        if release.fallen.is_some() == fallen.is_some() {
            return Ok(Vec::new());
        }
        release.fallen = fallen;
        if let Some(cause) = release.accuracy_alert() {
            self.raise_alert(model, &cause);
            self.notify_of_drift(model, &cause);
        }
        Ok(vec![changed(model)])
    }

    /// Sets the replica count, clamped between the minimum that the user requested and the policy's maximum.
    pub(super) fn autoscale(
        &mut self,
        model: &ModelName,
        version: u64,
        replicas: u32,
    ) -> ApplyResult {
        let max = self.policy.serving.most_replicas;
        let release = self.release_mut(model, version)?;
        if !release.phase.needs_replicas() {
            // Do nothing: the release was stopped after this command was proposed.
            return Ok(Vec::new());
        }
        let min = if release.can_scale_to_zero() && replicas == 0 {
            0
        } else {
            release.least_replicas
        };
        release.replicas = replicas.clamp(min, max.max(min));
        Ok(vec![changed(model)])
    }

    pub(super) fn pause(
        &mut self,
        model: &ModelName,
        version: u64,
        is_paused: bool,
    ) -> ApplyResult {
        let release = self.release_mut(model, version)?;
        if release.phase.is_ended() || release.phase == ReleasePhase::Serving {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!(
                    "{model} v{version} has no rollout in progress: it is {}",
                    release.phase.as_str()
                ),
            ));
        }
        release.is_paused = is_paused;
        Ok(vec![changed(model)])
    }

    /// Aborts the rollout in progress, or else restores the previous production version.
    pub(super) fn roll_back(&mut self, model: &ModelName) -> ApplyResult {
        let time_us = self.time_us;
        let deployment = self.deployment_mut(model)?;
        let mut releases = deployment.releases.values_mut();
        if let Some(release) = releases.find(|release| release.is_rolling_out()) {
            release.failure = Some("rolled back on request".to_owned());
            release.enter(ReleasePhase::Failed, time_us);
            return Ok(vec![changed(model)]);
        }
        let previous = deployment
            .previous
            .and_then(|version| deployment.releases.get_mut(&version));
        let Some(release) = previous else {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!("{model} has no previous production version"),
            )
            .hint(format!(
                "see past releases with: platform deployments history {model}"
            )));
        };
        release.goal = Goal::Production;
        release.is_rollback = true;
        release.is_paused = false;
        release.unready_ends = 0;
        release.failure = None;
        release.enter(ReleasePhase::Starting, time_us);
        Ok(vec![changed(model)])
    }

    pub(super) fn stop_serving(&mut self, model: &ModelName, version: Option<u64>) -> ApplyResult {
        let time_us = self.time_us;
        if let Some(version) = version {
            let phase = self.release_mut(model, version)?.phase;
            if phase.is_ended() {
                return Err(not_served(model, version, phase));
            }
        }
        let deployment = self.deployment_mut(model)?;
        let stops = deployment.releases.iter_mut().filter(|(one, release)| {
            version.is_none_or(|version| version == **one) && !release.phase.is_ended()
        });
        let mut stopped = BTreeSet::new();
        for (version, release) in stops {
            release.enter(ReleasePhase::Retiring, time_us);
            stopped.insert(*version);
        }
        if stopped.is_empty() {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!("no version of {model} is served"),
            ));
        }
        if let Some(production) = deployment.production.filter(|one| stopped.contains(one)) {
            deployment.production = None;
            deployment.previous = Some(production);
        }
        Ok(vec![changed(model)])
    }

    fn deployment_mut(&mut self, model: &ModelName) -> Result<&mut Deployment, Rejection> {
        self.deployments
            .get_mut(model)
            .ok_or_else(|| unknown_deployment(model.as_str()))
    }

    pub(crate) fn release_mut(
        &mut self,
        model: &ModelName,
        version: u64,
    ) -> Result<&mut Release, Rejection> {
        let deployment = self.deployment_mut(model)?;
        let known: Vec<String> = deployment
            .releases
            .keys()
            .map(|one| format!("v{one}"))
            .collect();
        deployment.releases.get_mut(&version).ok_or_else(|| {
            Rejection::new(
                RejectionKind::NotFound,
                format!("{model} v{version} was never deployed"),
            )
            .allowed(known.join(", "))
            .hint(format!(
                "deploy it with: platform deploy {model} --version {version}"
            ))
        })
    }
}

/// Builds the not-found error for a deployment.
pub fn unknown_deployment(model: &str) -> Rejection {
    Rejection::new(
        RejectionKind::NotFound,
        format!("model {model:?} is not deployed"),
    )
    .hint("see the deployments with: platform deployments list")
}

/// Builds the error for the name of a restricted deployment. It reveals neither its owner nor its kind.
pub fn name_unavailable(name: &ModelName, tenant: &TenantName) -> Rejection {
    Rejection::new(
        RejectionKind::Conflict,
        format!("the name {name} is not available"),
    )
    .hint(format!("choose another name, such as {name}-{tenant}"))
}

pub(super) fn not_served(model: &ModelName, version: u64, phase: ReleasePhase) -> Rejection {
    Rejection::new(
        RejectionKind::Conflict,
        format!("{model} v{version} is not served: it is {}", phase.as_str()),
    )
    .hint(format!(
        "deploy it again with: platform deploy {model} --version {version}"
    ))
}

fn already_deployed(request: &DeployRequest, release: &Release) -> Rejection {
    let (model, version) = (&request.model, request.version);
    Rejection::new(
        RejectionKind::Conflict,
        format!("{model} v{version} is already deployed: it is {}", release.phase.as_str()),
    )
    .hint(format!(
        "change its replicas with: platform deployments scale {model} --version {version} --replicas N; end it with: platform \
         deployments stop {model} --version {version}"
    ))
}

/// Whether the request only promotes the staged release, unchanged, to production.
fn is_promotion(release: &Release, request: &DeployRequest) -> bool {
    let requested = &release.spec.request;
    request.goal == Goal::Production
        && release.goal == Goal::Staging
        && release.phase != ReleasePhase::AwaitingApproval
        && !request.bypass_pipeline
        && (request.overrides == requested.overrides || request.overrides == Default::default())
}

fn first_phase(release: &Release) -> ReleasePhase {
    if release.spec.request.bypass_pipeline || release.spec.service().is_some() {
        ReleasePhase::Starting
    } else {
        ReleasePhase::Validating
    }
}

pub(super) fn changed(model: &ModelName) -> Event {
    Event::DeploymentChanged {
        model: model.clone(),
        warnings: Vec::new(),
    }
}

/// Returns the BLAKE3 hash of the spec that an approval covers.
fn digest(admitted: &AdmittedRelease) -> String {
    let bytes = rmp_serde::to_vec_named(&admitted.spec).expect("release spec serializes");
    blake3::hash(&bytes).to_hex().to_string()
}
