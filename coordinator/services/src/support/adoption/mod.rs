//! Collects the inputs of the adoption report from the replicated state and the tracking store.

#[cfg(test)]
mod tests;

use super::help_requests;
use coordinator_core::costs::run_ledger_rows;
use coordinator_core::people::{Person, PersonDetails, Tenure};
use coordinator_core::runs::Run;
use coordinator_core::schedules::CHECK_MODULE;
use coordinator_core::sso::Account;
use coordinator_core::state::State;
use coordinator_reports::adoption::{
    Action, Activity, CostAvoided, Engineer, Experiment, ManualEntry, Period, ReportInput,
    boundaries_us, input_since_us, sessions,
};
use coordinator_tracking::{Tracking, TrackingError};
use platform_spec::{
    HOUR_US, NoteKind, Role, RunId, UserName, WHOLE_DEVICE_MILLI, cost_micro, gpu_milli_us,
};
use std::collections::BTreeMap;
use std::ops::Range;

/// A person's imported record and SSO account.
#[derive(Default, Clone, Copy)]
pub struct DirectoryEntry<'a> {
    /// The person's entry in the imported list of users, if any.
    pub listed: Option<&'a Person>,
    pub account: Option<&'a Account>,
}

/// Returns every user who was imported or has an SSO account.
pub fn directory(state: &State) -> BTreeMap<&UserName, DirectoryEntry<'_>> {
    let mut entries: BTreeMap<&UserName, DirectoryEntry<'_>> = BTreeMap::new();
    for (user, person) in &state.roster().people {
        entries.entry(user).or_default().listed = Some(person);
    }
    let forgotten = &state.deletions().forgotten;
    for account in state
        .accounts()
        .filter(|one| one.active || !forgotten.contains(&one.user))
    {
        entries.entry(&account.user).or_default().account = Some(account);
    }
    entries
}

impl DirectoryEntry<'_> {
    /// Returns the periods in which the person counts as an engineer. An imported record overrides the SSO account.
    pub fn active_periods(self) -> Vec<Tenure> {
        // Ignore viewer accounts, because a viewer cannot run or deploy anything.
        let account = self.account.filter(|account| account.role != Role::Viewer);
        let sso_period = account.map(|account| {
            let left_us = (!account.active).then_some(account.confirmed_us + 1);
            let listed_us = self.listed.map(|person| person.listed_us);
            Tenure {
                since_us: account.first_us,
                until_us: left_us.into_iter().chain(listed_us).min(),
            }
        });
        let sso_period = sso_period.filter(|stay| stay.since_us < stay.end_us());
        let listed = self.listed.into_iter().flat_map(|person| &person.stays);
        sso_period.into_iter().chain(listed.copied()).collect()
    }

    /// Returns the imported details, with a missing name or email taken from the account.
    pub fn details(self) -> PersonDetails {
        let mut details = self
            .listed
            .map(|person| person.details.clone())
            .unwrap_or_default();
        if let Some(account) = self.account {
            details.name = details.name.or_else(|| account.name.clone());
            details.email = details.email.or_else(|| account.email.clone());
        }
        details
    }
}

/// A started run that may count as an experiment.
#[derive(Clone, Copy)]
pub(crate) struct RunStart {
    run: RunId,
    pub at_us: u64,
    pub held_gpu: bool,
    /// Whether the run is a pipeline, whose steps and results are tracked without any call in the user's code.
    pub is_pipeline: bool,
}

/// Collects report inputs in two steps, so that the state lock is not held during database queries.
pub struct FactCollector {
    facts: ReportInput,
    started: Vec<RunStart>,
    window: Range<u64>,
    boundaries: Vec<u64>,
}

fn activity(user: impl ToString, at_us: u64, action: Action) -> Activity {
    Activity {
        user: user.to_string(),
        at_us,
        action,
    }
}

impl FactCollector {
    /// Reads the users, notes and runs that the adoption report for `period` needs from the replicated state.
    pub fn from_state(state: &State, period: &Period, now_us: u64) -> Self {
        let since_us = input_since_us(period);
        let mut facts = ReportInput {
            now_us,
            ..ReportInput::default()
        };
        for (user, entry) in directory(state) {
            let details = entry.details();
            let stays = entry.active_periods().into_iter();
            facts.engineers.push(Engineer {
                user: user.to_string(),
                name: details.name,
                team: details.team,
                os_users: details.os_users,
                tenures: stays.map(|stay| stay.since_us..stay.end_us()).collect(),
            });
            let first_us = entry.account.map(|account| account.first_us);
            let login = first_us.map(|at_us| activity(user, at_us, Action::Login));
            facts.activity.extend(login);
        }
        for note in state.roster().notes.values() {
            let notes = match note.kind {
                NoteKind::Deployment => &mut facts.manual_deployments,
                NoteKind::Experiment => &mut facts.manual_experiments,
                NoteKind::Help => &mut facts.manual_help,
            };
            notes.push(ManualEntry {
                at_us: note.at_us,
                count: note.count.into(),
            });
        }
        let (mut started, mut earlier) = (Vec::new(), BTreeMap::new());
        let steps = &state.pipelines().steps;
        let is_users = |run: &&Run| is_user_run(run, steps.contains_key(&run.id));
        for run in state.runs().values().filter(is_users) {
            if run.submitted_us < since_us {
                earlier.insert(&run.user, run.submitted_us);
            } else {
                facts
                    .activity
                    .push(activity(&run.user, run.submitted_us, Action::Run));
            }
            started.extend(start_of(run).filter(|start| start.at_us >= since_us));
        }
        let earlier = earlier.into_iter();
        facts
            .activity
            .extend(earlier.map(|(user, at_us)| activity(user, at_us, Action::Run)));
        Self {
            facts,
            started,
            // Read past the end of the period to detect GPU use that was still ongoing.
            window: since_us..period.range().end.saturating_add(2 * HOUR_US),
            boundaries: boundaries_us(period),
        }
    }

    /// Adds logins, deployments, tracked and archived runs, requests for help and the GPU use outside the platform.
    pub async fn with_store(self, tracking: &Tracking) -> Result<ReportInput, TrackingError> {
        let Self {
            mut facts,
            started,
            window,
            boundaries,
        } = self;
        let milestones = tracking.milestones().await?;
        for (events, action) in [
            (milestones.logins, Action::Login),
            (milestones.requests, Action::Deploy),
            (milestones.deployments, Action::Deployed),
        ] {
            let events = events.into_iter();
            facts
                .activity
                .extend(events.map(|(user, at_us)| activity(user, at_us, action)));
        }
        let mut add_experiments = |at_us, is_logged, count| {
            facts.experiments.push(Experiment {
                at_us,
                is_logged,
                count,
            })
        };
        for tracked in tracking.logged_runs(window.start).await? {
            let at_us = tracked.started_us;
            facts
                .activity
                .push(activity(tracked.user, at_us, Action::Log));
            add_experiments(at_us, true, 1);
        }
        let ids: Vec<RunId> = started.iter().map(|start| start.run).collect();
        let stored = tracking.run_activity(&boundaries, &ids).await?;
        // Runs go first: of two actions at the same time, the report names the one that is later in the list.
        let submissions = stored.submissions.into_iter();
        facts.activity.splice(
            ..0,
            submissions.map(|(user, at_us)| activity(user, at_us, Action::Run)),
        );
        for (at_us, logged, unlogged) in stored.experiments {
            add_experiments(at_us, true, logged);
            add_experiments(at_us, false, unlogged);
        }
        for start in started {
            let is_logged = start.is_pipeline || stored.logged.contains(&start.run);
            // Do not count a run as an experiment if it used no GPU and logged nothing.
            if (is_logged || start.held_gpu) && !stored.archived.contains(&start.run) {
                add_experiments(start.at_us, is_logged, 1);
            }
        }
        for ((os_user, _, _), hours) in tracking
            .off_platform_hours(window.start, window.end)
            .await?
        {
            facts.outside.extend(sessions(&os_user, &hours));
        }
        let requests = help_requests::list(tracking).await?;
        facts.help_us = requests.iter().map(|request| request.asked_us).collect();
        Ok(facts)
    }
}

/// Returns `false` for platform-created runs: replicas, validations, pipeline steps and data checks.
pub(crate) fn is_user_run(run: &Run, is_step: bool) -> bool {
    let is_check = run.spec.command.iter().any(|arg| arg == CHECK_MODULE);
    run.spec.serving.is_none() && !is_check && !is_step
}

pub(crate) fn start_of(run: &Run) -> Option<RunStart> {
    let attempt = run
        .attempts
        .iter()
        .find(|attempt| attempt.started_us.is_some())?;
    Some(RunStart {
        run: run.id,
        at_us: attempt.started_us?,
        held_gpu: attempt.members.iter().any(|rank| !rank.devices.is_empty()),
        is_pipeline: run.spec.launch.pipeline.is_some(),
    })
}

/// The GPU time and cost that fractional-GPU runs saved, at their ledger prices.
#[derive(Default)]
pub struct SharingSavings {
    left_milli_us: u128,
    micro: u64,
}

impl SharingSavings {
    /// Adds what a run saved within `range`. On a provisioned node that is nothing: no other run can use the rest.
    pub fn add(&mut self, state: &State, run: &Run, range: &Range<u64>, now_us: u64) {
        if run.spec.gpu_share_milli.is_none() {
            return;
        }
        let rows = run_ledger_rows(run, now_us).into_iter();
        let rows = rows
            .filter(|row| row.device.is_some() && state.provisioned_pool_of(&row.node).is_none());
        for row in rows.filter_map(|row| row.clipped(range.start, range.end)) {
            let rest_milli = WHOLE_DEVICE_MILLI.saturating_sub(row.share_milli);
            let left = gpu_milli_us(rest_milli, row.start_us, row.end_us);
            self.left_milli_us += left;
            self.micro = self
                .micro
                .saturating_add(cost_micro(left, row.price_per_gpu_hour_micro));
        }
    }

    pub fn total(&self, state: &State) -> CostAvoided {
        CostAvoided {
            currency: state.policy().currency.clone(),
            shared_gpu_us: u64::try_from(self.left_milli_us / u128::from(WHOLE_DEVICE_MILLI))
                .unwrap_or(u64::MAX),
            sharing_micro: self.micro,
            ..CostAvoided::default()
        }
    }
}
