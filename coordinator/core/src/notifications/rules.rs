//! Routes notices to channels.
//!
//! A notice is queued by the log entry that causes it, so a crash cannot lose it. A user's channel receives only what
//! that user may read through the API at that time.

use super::types::{Audience, ChannelOwner, Notice, Notifications, Topic, truncate_with_ellipsis};
use crate::audit;
use crate::budgets::{BudgetScope, validation};
use crate::runs::{Run, RunOutcome, RunPhase};
use crate::state::{Event, State};
use coordinator_admission::quotas::tenant_and_ancestors;
use platform_spec::services::Health;
use platform_spec::{ArrayId, ModelName, NodeName, Role, TenantName, utc_text};
use std::collections::BTreeMap;

/// Reasons supplied by users or nodes are truncated to this length.
const MAX_REASON_BYTES: usize = 500;

type RecipientFilter<'a> = &'a dyn Fn(&State, &ChannelOwner) -> bool;

impl State {
    pub fn notifications(&self) -> &Notifications {
        &self.notifications
    }

    /// Returns the highest role of a channel's owner, or `None` if the owner has lost access.
    pub fn role_of_owner(&self, owner: &ChannelOwner, now_us: u64) -> Option<Role> {
        match owner {
            ChannelOwner::User(user, tenant) => self.role_of(user, tenant, now_us),
            ChannelOwner::PlatformTeam => Some(Role::PlatformAdmin),
        }
    }

    fn has_role(&self, owner: &ChannelOwner, needed: Role) -> bool {
        self.role_of_owner(owner, self.time_us) >= Some(needed)
    }

    /// Whether a channel's owner has at least the `needed` role for the resources of `tenant`.
    fn has_role_in(&self, owner: &ChannelOwner, needed: Role, tenant: &TenantName) -> bool {
        let needed = match owner {
            ChannelOwner::User(_, own) if own == tenant => needed,
            ChannelOwner::User(_, own) if self.is_in_subtree(tenant, own) => Role::TenantAdmin,
            _ => Role::PlatformAdmin,
        };
        self.has_role(owner, needed)
    }

    pub fn is_in_subtree(&self, tenant: &TenantName, root: &TenantName) -> bool {
        tenant_and_ancestors(&self.tenants, tenant).any(|one| one.name == *root)
    }

    fn is_subscribed(&self, topic: Topic) -> bool {
        let mut channels = self.notifications.channels.iter();
        channels.any(|channel| channel.topics.contains(&topic))
    }

    fn queue_notice(&mut self, notice: &Notice, receives: RecipientFilter<'_>) {
        for position in 0..self.notifications.channels.len() {
            let channel = &self.notifications.channels[position];
            if channel.topics.contains(&notice.topic) && receives(self, &channel.key.owner) {
                let queue = &mut self.notifications.channels[position].queue;
                queue.push(notice.clone());
            }
        }
    }

    pub(super) fn notify_audience(&mut self, audience: &Audience, notice: &Notice) {
        self.queue_notice(notice, &|state, owner| match (audience, owner) {
            (Audience::PlatformTeam, _) => state.has_role(owner, Role::PlatformAdmin),
            (_, ChannelOwner::PlatformTeam) => false,
            (Audience::UserIn(user, tenant), ChannelOwner::User(name, own)) => {
                (user, tenant) == (name, own) && state.has_role(owner, Role::Viewer)
            }
        });
    }

    /// Creates a notice for each ended run. An array gets a single notice when its last run ends.
    pub(crate) fn notify_of_ended_runs(&mut self, events: &[Event]) {
        if self.notifications.channels.is_empty() {
            return;
        }
        let mut arrays = Vec::new();
        for event in events {
            let run = match event {
                Event::RunEnded { run } => self.runs.get(run),
                Event::ArrayChanged { array } => self.runs.get(&array.first_run()),
                _ => None,
            };
            let Some(run) = run.filter(|run| !self.is_managed_run(run)) else {
                continue;
            };
            let notice = match &run.element {
                Some(element) if arrays.contains(&element.array) => None,
                Some(element) => {
                    arrays.push(element.array);
                    self.array_end_notice(element.array, &run.spec.name)
                }
                None => self.run_end_notice(run),
            };
            let Some(notice) = notice else {
                continue;
            };
            let submitter = ChannelOwner::User(run.user.clone(), run.submitter_tenant().clone());
            let tenant = run.tenant.clone();
            self.queue_notice(&notice, &|state, owner| {
                (*owner == submitter || *owner == ChannelOwner::PlatformTeam)
                    && state.has_role_in(owner, Role::Viewer, &tenant)
            });
        }
    }

    /// Whether the platform has started this run for a deployment, a pipeline or the data check of a schedule.
    fn is_managed_run(&self, run: &Run) -> bool {
        let schedules = self.schedules.get(&run.tenant).into_iter();
        let mut schedules = schedules.flat_map(BTreeMap::values);
        run.spec.serving.is_some()
            || self.pipelines.steps.contains_key(&run.id)
            || schedules.any(|schedule| schedule.check.run == Some(run.id))
    }

    fn run_end_notice(&self, run: &Run) -> Option<Notice> {
        let RunPhase::Ended { outcome, .. } = &run.phase else {
            return None;
        };
        let (status, detail) = match outcome {
            RunOutcome::Succeeded => ("succeeded", None),
            RunOutcome::Failed => ("failed", run.last_end().map(|end| end.describe())),
            RunOutcome::Cancelled => {
                let detail = run.cancelled.as_ref().map(|one| match &one.reason {
                    Some(reason) => format!("by {}: {reason}", one.by),
                    None => format!("by {}", one.by),
                });
                ("was cancelled", detail)
            }
        };
        let (id, name) = (run.id.to_string(), &run.spec.name);
        let detail = detail.map(|detail| truncate_with_ellipsis(&detail, MAX_REASON_BYTES) + "\n");
        let (title, detail) = (format!("{id} {status}: {name}"), detail.unwrap_or_default());
        let text = format!("{detail}Details: platform runs show {id}");
        Some(Notice::new(
            self.time_us,
            Topic::RunEnded,
            &id,
            &title,
            &text,
        ))
    }

    fn array_end_notice(&self, array: ArrayId, name: &str) -> Option<Notice> {
        let progress = self
            .array_progress(array)
            .filter(|progress| progress.is_finished())?;
        let (id, title) = (array.to_string(), format!("{array} has ended: {name}"));
        let stopped = match progress.stopped_early() {
            0 => String::new(),
            count => format!("{count} stopped early, "),
        };
        let text = format!(
            "{} succeeded, {stopped}{} failed, {} cancelled\nDetails: platform runs list --array {id}",
            progress.succeeded(),
            progress.failed(),
            progress.cancelled() - progress.stopped_early()
        );
        Some(Notice::new(
            self.time_us,
            Topic::RunEnded,
            &id,
            &title,
            &text,
        ))
    }

    /// Sends a notice that a budget has reached its warning threshold or limit to the users who may read the budget.
    pub(crate) fn notify_of_budget(&mut self, name: &str, at_us: u64) {
        let account = self.budget(name).ok();
        let Some(account) = account.filter(|_| self.is_subscribed(Topic::Budget)) else {
            return;
        };
        let (budget, meter) = (&account.budget, &account.meter);
        let status = match (meter.reached, budget.stop) {
            (false, _) => "is near its end",
            (true, false) => "is spent",
            (true, true) if budget.stop_production => "is spent, and stops new runs and production",
            (true, true) if budget.scope.is_token() => "is spent, and stops the token's runs",
            (true, true) => "is spent, and stops new runs",
        };
        let scope = budget.scope.clone();
        let title = format!("budget {name} of {scope} {status}");
        let spent = validation::describe_spending(budget, meter, at_us, &self.policy);
        let text = format!("{spent}\nDetails: platform budgets show {name}");
        let notice = Notice::new(at_us, Topic::Budget, name, &title, &text);
        self.queue_notice(&notice, &|state, owner| match (&scope, owner) {
            (BudgetScope::Tenant(tenant), ChannelOwner::User(_, own))
                if !state.is_in_subtree(own, tenant) =>
            {
                state.has_role_in(owner, Role::Viewer, tenant)
            }
            (BudgetScope::User { tenant, user }, _) => state.is_user_or_admin(owner, user, tenant),
            (BudgetScope::Token(id), _) => state.token(id).is_ok_and(|token| {
                state.is_user_or_admin(owner, state.person_of(token), &token.tenant)
            }),
            _ => state.has_role(owner, Role::Viewer),
        });
    }

    /// Whether a channel belongs to `user` of `tenant`, or to an administrator of that tenant.
    fn is_user_or_admin(
        &self,
        owner: &ChannelOwner,
        user: &platform_spec::UserName,
        tenant: &TenantName,
    ) -> bool {
        let is_user =
            matches!(owner, ChannelOwner::User(name, own) if name == user && own == tenant);
        let needed = if is_user {
            Role::Viewer
        } else {
            Role::TenantAdmin
        };
        self.has_role_in(owner, needed, tenant)
    }

    /// Notifies eligible approvers of a pending release.
    pub(crate) fn notify_of_approval(&mut self, model: &ModelName, version: u64) {
        let Some(deployment) = self.deployments.get(model) else {
            return;
        };
        let release = deployment.releases.get(&version);
        let Some((release, approval)) = release.and_then(|one| Some((one, one.approval.as_ref()?)))
        else {
            return;
        };
        let (tenant, subject) = (
            deployment.tenant.clone(),
            audit::release_subject(model, version),
        );
        let requester_tenant = release
            .requester_tenant(&tenant)
            .unwrap_or_else(|| tenant.clone());
        let requester = ChannelOwner::User(release.by.clone(), requester_tenant);
        let title = format!("{} asks for approval of {model} v{version}", release.by);
        let text = format!(
            "{}\nDecide before {}: platform approvals show {subject}",
            approval.needed_for.join("\n"),
            utc_text(approval.expires_us)
        );
        let notice = Notice::new(self.time_us, Topic::Approval, &subject, &title, &text);
        self.queue_notice(&notice, &|state, owner| {
            *owner != requester && state.has_role_in(owner, Role::TenantAdmin, &tenant)
        });
    }

    /// Sends a notice about drift or an accuracy drop to the users who may view the deployment.
    pub(crate) fn notify_of_drift(&mut self, model: &ModelName, cause: &str) {
        let Some(tenant) = self.deployments.get(model).map(|one| one.tenant.clone()) else {
            return;
        };
        let text = format!("Details: platform deployments drift {model}");
        let notice = Notice::new(self.time_us, Topic::Drift, model.as_str(), cause, &text);
        self.queue_notice(&notice, &|state, owner| {
            state.has_role_in(owner, Role::Viewer, &tenant)
        });
    }

    /// Sends a notice about the start or end of an outage to the users who may view the deployment.
    pub(crate) fn notify_of_health(
        &mut self,
        model: &ModelName,
        tenant: &TenantName,
        health: Health,
        cause: &str,
    ) {
        let title = match health {
            Health::Healthy => format!("{model} has recovered"),
            Health::Degraded | Health::Down => format!("{model} is {}", health.as_str()),
        };
        let cause = truncate_with_ellipsis(cause, MAX_REASON_BYTES);
        let text = format!("{cause}\nDetails: platform deployments show {model}");

        let notice = Notice::new(self.time_us, Topic::Outage, model.as_str(), &title, &text);
        self.queue_notice(&notice, &|state, owner| {
            state.has_role_in(owner, Role::Viewer, tenant)
        });
    }

    /// Sends a notice about an unhealthy or lost node to all subscribers, since every user may view nodes.
    pub(crate) fn notify_of_node(&mut self, node: &NodeName, status: &str, detail: &str) {
        if !self.is_subscribed(Topic::Node) {
            return;
        }
        let (title, detail) = (
            format!("node {node} {status}"),
            truncate_with_ellipsis(detail, MAX_REASON_BYTES),
        );
        let text = format!("{detail}\nDetails: platform nodes show {node}");
        let notice = Notice::new(self.time_us, Topic::Node, node.as_str(), &title, &text);
        self.queue_notice(&notice, &|state, owner| state.has_role(owner, Role::Viewer));
    }
}
