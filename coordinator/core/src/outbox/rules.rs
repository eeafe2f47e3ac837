//! The outbox exports audit entries and ledger rows in order, exactly once.

use crate::state::{Event, State};
use platform_spec::{AUDIT_RECORDS_LEVEL, AuditEntry, OutboxBody, OutboxRecord};

impl State {
    /// Whether new audit entries use a JSON [`Record`](crate::audit::Record) instead of the legacy text format.
    pub(crate) fn uses_json_audit(&self) -> bool {
        self.rules >= AUDIT_RECORDS_LEVEL
    }

    /// Appends an entry to the audit hash chain.
    pub(crate) fn push_audit(
        &mut self,
        actor: &str,
        action: &str,
        subject: String,
        detail: String,
    ) {
        self.audit_sequence += 1;
        let mut audit = AuditEntry {
            sequence: self.audit_sequence,
            at_us: self.time_us,
            actor: actor.to_owned(),
            action: action.to_owned(),
            subject,
            detail,
            previous: std::mem::take(&mut self.audit_head),
            hash: String::new(),
        };
        audit.hash = audit.expected_hash();
        self.audit_head = audit.hash.clone();
        self.push_outbox(OutboxBody::Audit(audit));
    }

    pub(crate) fn push_outbox(&mut self, body: OutboxBody) {
        self.outbox_sequence += 1;
        self.outbox.push_back(OutboxRecord {
            sequence: self.outbox_sequence,
            at_us: self.time_us,
            body,
        });
    }

    /// Returns the sequence number and hash of the last audit entry up to outbox record `through`.
    pub fn audit_head_through(&self, through: u64) -> (u64, &str) {
        let first_after = self.outbox.iter().find_map(|record| match &record.body {
            OutboxBody::Audit(entry) if record.sequence > through => Some(entry),
            _ => None,
        });
        first_after.map_or((self.audit_sequence, &self.audit_head), |entry| {
            (entry.sequence - 1, &entry.previous)
        })
    }

    /// Appends records to the outbox without otherwise changing the state.
    pub(super) fn export_records(
        &mut self,
        bodies: impl Iterator<Item = OutboxBody>,
    ) -> Vec<Event> {
        bodies.for_each(|body| self.push_outbox(body));
        Vec::new()
    }

    pub(super) fn acknowledge_outbox(&mut self, through: u64) -> Vec<Event> {
        while self
            .outbox
            .front()
            .is_some_and(|record| record.sequence <= through)
        {
            self.outbox.pop_front();
        }
        vec![Event::OutboxAcknowledged { through }]
    }
}
