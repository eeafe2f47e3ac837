//! User support commands: onboarding buddies, the calendar and help requests.
//!
//! Request texts and friction counts are in the tracking store. The state only numbers and audits requests.

use super::types::Support;
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{CalendarEntry, PEOPLE_LEVEL, RunId, UserName};
use serde::{Deserialize, Serialize};

const MAX_EVENTS: usize = 200;

impl State {
    pub fn support(&self) -> &Support {
        &self.support
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeSupport {
    Volunteer(UserName),
    /// Removes a user from the volunteers and ends their buddy assignments.
    Withdraw(UserName),
    /// Makes the second user the onboarding buddy (volunteer helper) of the first.
    SetBuddy(UserName, UserName),
    /// Automatic `SetBuddy` by the leader. A no-op if the user already has a buddy or the volunteer has withdrawn.
    AssignBuddy(UserName, UserName),
    AddEntry(Box<CalendarEntry>),
    RemoveEntry(u64),
    /// Assigns a number to a help request, which may refer to a run.
    OpenRequest(Option<RunId>),
    /// Records in the audit log that a help request was closed.
    CloseRequest(u64),
    /// Enables or disables friction statistics, which count the errors that users hit.
    Count(bool),
}

impl ChangeSupport {
    pub(crate) fn action(&self) -> &'static str {
        match self {
            Self::Volunteer(_) => "buddy.volunteer",
            Self::Withdraw(_) => "buddy.withdraw",
            Self::SetBuddy(..) | Self::AssignBuddy(..) => "buddy.set",
            Self::AddEntry(_) => "calendar.add",
            Self::RemoveEntry(_) => "calendar.remove",
            Self::OpenRequest(_) => "help.ask",
            Self::CloseRequest(_) => "help.close",
            Self::Count(true) => "friction.on",
            Self::Count(false) => "friction.off",
        }
    }
}

fn unknown_entry(number: u64) -> Rejection {
    Rejection::new(
        RejectionKind::NotFound,
        format!("the calendar has no event {number}"),
    )
    .hint("see the events with: platform calendar list --all")
}

impl CommandHandler for ChangeSupport {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let (now_us, support) = (state.time_us, &mut state.support);
        let mut number = 0;
        match self {
            Self::Volunteer(user) if support.volunteers.contains(user) => return Ok(Vec::new()),
            Self::Volunteer(user) => support.volunteers.push(user.clone()),
            Self::Withdraw(user) => {
                let is_buddy = support.buddies.iter().any(|pair| pair.buddy == *user);
                if !is_buddy && !support.volunteers.contains(user) {
                    let message = format!("{user} is neither a volunteer nor a buddy");
                    return Err(Rejection::new(RejectionKind::NotFound, message)
                        .hint("list buddies with: platform people buddy"));
                }
                support.volunteers.retain(|volunteer| volunteer != user);
                support.buddies.retain(|pair| pair.buddy != *user);
            }
            Self::SetBuddy(user, buddy) | Self::AssignBuddy(user, buddy) if user == buddy => {
                return Err(
                    Rejection::invalid(format!("{user} cannot be their own buddy"))
                        .allowed("another user"),
                );
            }
            Self::AssignBuddy(user, buddy)
                if support.buddy_of(user).is_some() || !support.volunteers.contains(buddy) =>
            {
                return Ok(Vec::new());
            }
            Self::SetBuddy(user, buddy) | Self::AssignBuddy(user, buddy) => {
                support.pair(user, buddy, now_us)
            }
            Self::AddEntry(_) if support.calendar.len() >= MAX_EVENTS => {
                return Err(Rejection::refused(format!("the calendar already has {MAX_EVENTS} events"))
                    .hint("list past events with: platform calendar list --all; then: platform calendar remove ID"));
            }
            Self::AddEntry(entry) => {
                support.last_entry += 1;
                number = support.last_entry;
                support.calendar.push((number, (**entry).clone()));
            }
            Self::RemoveEntry(removed) => {
                let index = support.calendar.iter().position(|(id, _)| id == removed);
                (number, _) = support
                    .calendar
                    .remove(index.ok_or_else(|| unknown_entry(*removed))?);
            }
            Self::OpenRequest(_) => {
                support.last_request += 1;
                number = support.last_request;
            }
            Self::CloseRequest(closed) => number = *closed,
            Self::Count(on) if *on != support.counting_off => return Ok(Vec::new()),
            Self::Count(on) => (support.counting_off, support.counting_since_us) = (!on, now_us),
        }
        Ok(vec![Event::SupportChanged { number }])
    }

    fn subject(&self, events: &[Event]) -> String {
        let number = match events.first() {
            Some(Event::SupportChanged { number }) => *number,
            _ => 0,
        };
        match self {
            Self::Volunteer(user)
            | Self::Withdraw(user)
            | Self::SetBuddy(user, _)
            | Self::AssignBuddy(user, _) => user.to_string(),
            Self::AddEntry(_) | Self::RemoveEntry(_) => format!("event-{number}"),
            Self::OpenRequest(_) | Self::CloseRequest(_) => format!("request-{number}"),
            Self::Count(_) => "friction".to_owned(),
        }
    }

    fn record(&self, _before: &State) -> Record {
        let record = Record::default();
        match self {
            Self::SetBuddy(_, buddy) | Self::AssignBuddy(_, buddy) => {
                record.with("buddy", buddy.as_str())
            }
            // Omit the location: a meeting link may contain a password.
            Self::AddEntry(entry) => record
                .with("kind", entry.kind.as_str())
                .with("title", entry.title.as_str())
                .with("start", entry.start.as_str())
                .with("repeat", entry.repeat.map_or("", |repeat| repeat.as_str())),
            Self::OpenRequest(Some(run)) => record.with("run", run.to_string().as_str()),
            _ => record,
        }
    }
}
