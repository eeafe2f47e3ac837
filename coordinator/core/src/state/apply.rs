//! Applies one log entry: timers, idempotency, the command, its consequences and the audit entry.

use super::data::State;
use super::event::Event;
use crate::audit::{self, legacy};
use crate::commands::Entry;
use platform_spec::{PROVISIONING_LEVEL, without_tenant};

/// How long responses are cached by idempotency key. An offline client may retry for hours.
pub const IDEMPOTENCY_WINDOW_US: u64 = 24 * 3_600 * 1_000_000;

impl State {
    /// Applies the log entry at `index`. Deterministic, does no I/O, and handles every possible entry.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Vec<Event> {
        self.index = index;
        self.time_us = self.time_us.max(entry.stamp_us);
        self.apply_due_prices();
        self.settle_budgets(self.time_us);
        self.release_held();
        self.expire_idempotency_keys();
        self.promote_overdue_runs();
        let key_of = |actor: &str| {
            let key = entry.idempotency_key.as_ref()?;
            Some(format!("{actor}\n{key}"))
        };
        let key = key_of(&entry.actor);
        // Older versions cached responses under the actor's name without its tenant, so try both keys.
        let mut keys = [key.clone(), key_of(without_tenant(&entry.actor))]
            .into_iter()
            .flatten();
        if let Some(response) = keys.find_map(|key| self.answered.get(&key)) {
            return response.clone();
        }
        let command = &entry.command;
        let record = self.uses_json_audit().then(|| command.record(self));
        match command.apply(self, &entry.actor) {
            Err(rejection) => vec![Event::Rejected { refusal: rejection }],
            Ok(events) => {
                if events.contains(&Event::SettingsChanged) {
                    self.update_share_ranges();
                }
                let events = self.with_consequences(events);
                if self.rules >= PROVISIONING_LEVEL {
                    // A charge for a provisioned node's past may have crossed a threshold.
                    self.settle_budgets(self.time_us);
                }
                self.notify_of_ended_runs(&events);
                self.update_workspace_routes(&events);
                self.update_finance_history(&events);
                if events.iter().any(Event::is_change) {
                    let detail =
                        record.map_or_else(|| legacy::detail(command), audit::Record::into_text);
                    let subject = command.subject(&events);
                    self.push_audit(&entry.actor, command.action(), subject, detail);
                }
                if let Some(key) = key {
                    self.answered_order.push_back((self.time_us, key.clone()));
                    self.answered.insert(key, events.clone());
                }
                events
            }
        }
    }

    /// Lets pipelines, deployments and jobs react to a command's events, and to each other's.
    fn with_consequences(&mut self, mut events: Vec<Event>) -> Vec<Event> {
        let mut all = Vec::new();
        loop {
            self.reconcile_reservations(&events);
            self.reconcile_pipelines(&mut events);
            self.reconcile_deployments(&mut events);
            let next = self.reconcile_jobs(&events);
            all.extend(std::mem::replace(&mut events, next));
            if events.is_empty() {
                break;
            }
        }

        self.assign_precedence();
        all
    }

    /// Returns the result of the command that `actor` sent with this idempotency key, if it was applied.
    pub fn cached_response(&self, actor: &str, key: &str) -> Option<&[Event]> {
        self.answered
            .get(&format!("{actor}\n{key}"))
            .map(Vec::as_slice)
    }

    fn expire_idempotency_keys(&mut self) {
        while let Some((at_us, _)) = self.answered_order.front()
            && at_us.saturating_add(IDEMPOTENCY_WINDOW_US) < self.time_us
        {
            if let Some((_, key)) = self.answered_order.pop_front() {
                self.answered.remove(&key);
            }
        }
    }
}
