//! What the leader does with schedules. Each command names what the leader saw, and changes nothing if that has passed:
//! so it may be proposed twice, or by two leaders.

use super::{Applied, Record};
use crate::model::{
    Due, LEADER, Missed, Overlap, PIPELINES_LEVEL, RunId, Schedule, WorkloadSpec, user_actor,
};
use crate::state::{Event, Outcome, ScheduleKey, State};
use platform_spec::INTEGRITY_LEVEL;
use serde::{Deserialize, Serialize};

const MISSED: &str = "missed time";
const DURING_CATCH_UP: &str = "cron time during catch-up";

/// Whether its current run or a waiting start belongs to the backlog of an outage.
fn is_catching_up(schedule: &Schedule) -> bool {
    let current = schedule
        .history
        .iter()
        .filter(|entry| schedule.current.is_some_and(|run| entry.run == Ok(run)));
    let mut starts = current.map(|entry| &entry.due).chain(&schedule.due);
    starts.any(|due| [MISSED, DURING_CATCH_UP].contains(&due.cause.as_str()))
}

/// Record that times of a schedule's cron expression have come.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteTimes {
    /// Schedule.
    pub key: ScheduleKey,
    /// [`Schedule::handled_us`], from which the times were computed.
    pub after_us: u64,
    /// Times that passed while no leader looked, oldest first.
    pub missed_us: Vec<u64>,
    /// The time that has just come.
    pub punctual_us: Option<u64>,
}

impl Applied for NoteTimes {
    fn feature_level(&self) -> u32 {
        PIPELINES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        let rules = state.rules();
        let schedule = state.schedule_mut(&self.key)?;
        let is_current = schedule.handled_us == self.after_us && schedule.paused.is_none();
        let last_us = self.punctual_us.or(self.missed_us.last().copied());
        let (Some(cron), Some(last_us), true) = (&schedule.triggers.cron, last_us, is_current)
        else {
            return Ok(Vec::new());
        };
        let made_up_for = match cron.missed {
            Missed::All => self.missed_us.len(),
            Missed::Once if self.punctual_us.is_none() => 1,
            Missed::Once | Missed::Skip => 0,
        };
        let runs_all = cron.missed == Missed::All && rules >= INTEGRITY_LEVEL;
        schedule.handled_us = last_us;
        let due = |at_us: u64, cause: &str| Due {
            at_us,
            cause: cause.to_owned(),
        };
        let (skipped, run) = self.missed_us.split_at(self.missed_us.len() - made_up_for);
        for at_us in skipped {
            schedule.note(due(*at_us, MISSED), Err("skipped".to_owned()));
        }
        for at_us in run {
            schedule.enqueue(due(*at_us, MISSED));
        }
        match self.punctual_us.map(|at_us| due(at_us, "cron time")) {
            // Making up for missed times must not cost the one that was not missed.
            Some(Due { at_us, .. }) if runs_all && is_catching_up(schedule) => {
                schedule.enqueue(due(at_us, DURING_CATCH_UP))
            }
            Some(due) if !run.is_empty() => schedule.enqueue(due),
            Some(due) => schedule.trigger(due),
            None => {}
        }
        Ok(vec![Event::ScheduleChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.key.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("time_us", &self.punctual_us)
            .with_list("missed_us", &self.missed_us)
    }
}

/// Submit the run for the first start in a schedule's queue, or stop the run that it replaces.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StartScheduled {
    /// Schedule.
    pub key: ScheduleKey,
    /// The start.
    pub due: Due,
    /// Its time in the schedule's zone, as RFC 3339.
    pub local_time: String,
}

impl State {
    /// The start that a schedule can make now. With a run under way, that is one which replaces it.
    pub fn startable<'a>(&self, schedule: &'a Schedule) -> Option<&'a Due> {
        let current = schedule.current.and_then(|run| self.runs.get(&run));
        let replaces = schedule.triggers.overlap == Overlap::Replace
            && schedule
                .due
                .front()
                .filter(|due| due.cause != DURING_CATCH_UP)
                .is_some_and(|due| current.is_some_and(|run| due.at_us > run.submitted_us));
        let is_free = current.is_none_or(|run| replaces && run.cancelled.is_none());
        schedule.due.front().filter(|_| is_free)
    }

    /// Whether a schedule may submit runs.
    fn is_active(&self, schedule: &Schedule) -> bool {
        schedule.paused.is_none() && self.must_pause(schedule, self.time_us).is_none()
    }

    /// Submits a run in the name of a schedule's owner, and says what became of it.
    fn submit_scheduled(
        &mut self,
        key: &ScheduleKey,
        spec: &WorkloadSpec,
        events: &mut Vec<Event>,
    ) -> Result<RunId, String> {
        let schedule = self.schedule(key).map_err(|unknown| unknown.message)?;
        let role = self.owners_role(schedule, self.time_us)?;
        let (user, tenant) = (schedule.owner.clone(), schedule.owners_tenant.clone());
        let run = RunId(self.next_run);
        let submitted = self.submit(
            spec,
            &tenant,
            &user,
            Some(role),
            &user_actor(&user, &tenant),
        );
        events.extend(submitted.map_err(|refusal| format!("refused: {}", refusal.message))?);
        Ok(run)
    }
}

/// The run that a command has submitted, or else its schedule.
fn run_or_schedule(events: &[Event], key: &ScheduleKey) -> String {
    let run = events.iter().find_map(|event| match event {
        Event::RunQueued { run, .. } => Some(run.to_string()),
        _ => None,
    });
    run.unwrap_or_else(|| key.to_string())
}

impl Applied for StartScheduled {
    fn feature_level(&self) -> u32 {
        PIPELINES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        let schedule = state.schedule(&self.key)?;
        if !state.is_active(schedule) || state.startable(schedule) != Some(&self.due) {
            return Ok(Vec::new());
        }
        if let Some(run) = schedule.current {
            // The next one starts when this one has ended, so that the two never write at once.
            let reason = format!("replaced by a later start of schedule {}", self.key.name);
            return state.cancel(run, LEADER, Some(reason));
        }
        let spec = schedule.run_at(&self.local_time);
        let mut events = vec![Event::ScheduleChanged];
        let run = state.submit_scheduled(&self.key, &spec, &mut events);
        if let Some(pipeline) = run
            .as_ref()
            .ok()
            .and_then(|run| state.pipelines.runs.get_mut(run))
        {
            pipeline.started_by = Some((self.key.name.clone(), self.due.cause.clone()));
        }
        let schedule = state.schedule_mut(&self.key)?;
        schedule.due.pop_front();
        schedule.current = run.as_ref().ok().copied();
        schedule.failures += u32::from(run.is_err());
        schedule.note(self.due.clone(), run);
        Ok(events)
    }

    fn subject(&self, events: &[Event]) -> String {
        run_or_schedule(events, &self.key)
    }

    fn record(&self, state: &State) -> Record {
        let schedule = state.schedule(&self.key).ok();
        let replaced = schedule
            .and_then(|one| one.current)
            .map(|run| run.to_string());
        Record::default()
            .with("schedule", &self.key.to_string())
            .with("user", &schedule.map(|one| &one.owner))
            .with("source", &schedule.map(|one| &one.spec.source_sha256))
            .with("cause", &self.due.cause)
            .with("time", &self.local_time)
            .with("replaces", &replaced)
    }
}

/// Submit the run that takes the fingerprint of a schedule's data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckData {
    /// Schedule.
    pub key: ScheduleKey,
}

impl Applied for CheckData {
    fn feature_level(&self) -> u32 {
        PIPELINES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        let now_us = state.time_us;
        let schedule = state.schedule(&self.key)?;
        let is_wanted = state.is_active(schedule) && schedule.wants_check(now_us);
        let Some(spec) = schedule
            .check_run(self.key.name.as_str())
            .filter(|_| is_wanted)
        else {
            return Ok(Vec::new());
        };
        let mut events = vec![Event::ScheduleChanged];
        let run = state.submit_scheduled(&self.key, &spec, &mut events);
        let schedule = state.schedule_mut(&self.key)?;
        schedule.check.began_us = now_us;
        schedule.check.is_open = run.is_ok();
        schedule.check.run = run.as_ref().ok().copied();
        if run.is_err() {
            schedule.check.failures += 1;
            let cause = "check of the data".to_owned();
            schedule.note(
                Due {
                    at_us: now_us,
                    cause,
                },
                run,
            );
        }
        Ok(events)
    }

    fn subject(&self, events: &[Event]) -> String {
        run_or_schedule(events, &self.key)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("schedule", &self.key.to_string())
    }
}

/// Record what the check of a schedule's data has found.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteFingerprint {
    /// Schedule.
    pub key: ScheduleKey,
    /// The run of the check.
    pub run: RunId,
    /// What it found. Absent: it has failed.
    pub fingerprint: Option<String>,
}

impl Applied for NoteFingerprint {
    fn feature_level(&self) -> u32 {
        PIPELINES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        let at_us = state.time_us;
        let schedule = state.schedule_mut(&self.key)?;
        if !schedule.check.is_open || schedule.check.run != Some(self.run) {
            return Ok(Vec::new());
        }
        schedule.check.is_open = false;
        let Some(found) = &self.fingerprint else {
            schedule.check.failures += 1;
            return Ok(vec![Event::ScheduleChanged]);
        };
        schedule.check.failures = 0;
        // A change that cannot start a run now is left for the next check to find.
        if schedule.paused.is_none() && !schedule.would_refuse() {
            let known = schedule.check.fingerprint.replace(found.clone());
            if known.is_some_and(|known| known != *found) {
                let cause = "the data has changed".to_owned();
                schedule.trigger(Due { at_us, cause });
            }
        }
        Ok(vec![Event::ScheduleChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.key.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("run", &self.run.to_string())
            .with("fingerprint", &self.fingerprint)
    }
}
