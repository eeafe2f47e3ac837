//! The tracking store as the exporter sees it: it takes each record once, in order.

use crate::Defect;
use platform_spec::{OutboxBody, OutboxRecord, TenantName};
use std::collections::BTreeMap;

/// What has left the replicated state.
#[derive(Debug, Default)]
pub struct Ledger {
    /// Sequence of the last record taken.
    pub last_sequence: u64,
    /// Thousandths of devices times microseconds, by tenant.
    pub charged: BTreeMap<TenantName, u128>,
    audit_head: String,
    /// The first thing that was wrong with a record.
    pub violation: Option<(&'static str, String)>,
}

impl Ledger {
    /// Takes what it has not, and answers up to where it has everything.
    pub fn export<'a>(
        &mut self,
        records: impl Iterator<Item = &'a OutboxRecord>,
        planted: Option<Defect>,
    ) -> u64 {
        for record in records {
            if planted == Some(Defect::RecordDropped) && record.sequence % 17 == 0 {
                self.last_sequence = self.last_sequence.max(record.sequence);
                continue;
            }
            let is_known = record.sequence <= self.last_sequence;
            let is_doubled = planted == Some(Defect::LedgerRowDoubled)
                && matches!(record.body, OutboxBody::Ledger(_));
            if is_known && !is_doubled {
                continue;
            }
            if !is_known && record.sequence != self.last_sequence + 1 {
                self.record_violation(
                    "I7",
                    format!(
                        "sequence gap: record {} follows {}",
                        record.sequence, self.last_sequence
                    ),
                );
            }
            self.last_sequence = self.last_sequence.max(record.sequence);
            self.store(&record.body, planted);
        }
        self.last_sequence
    }

    fn store(&mut self, body: &OutboxBody, planted: Option<Defect>) {
        match body {
            OutboxBody::Ledger(row) => {
                let halved = planted == Some(Defect::LedgerRowHalved);
                *self.charged.entry(row.tenant.clone()).or_default() +=
                    row.gpu_milli_us() / if halved { 2 } else { 1 };
            }
            OutboxBody::Audit(entry) => {
                let mut entry = entry.clone();
                if planted == Some(Defect::AuditRewritten) && entry.actor.starts_with("agent:") {
                    entry.actor = "leader".to_owned();
                }
                if entry.previous != self.audit_head || entry.hash != entry.expected_hash() {
                    self.record_violation(
                        "I10",
                        format!("audit entry {} breaks the hash chain", entry.sequence),
                    );
                }
                self.audit_head.clone_from(&entry.hash);
            }
            OutboxBody::Decision(_) | OutboxBody::Traffic(_) | OutboxBody::OffPlatform(_) => {}
        }
    }

    fn record_violation(&mut self, invariant: &'static str, message: String) {
        self.violation.get_or_insert((invariant, message));
    }
}
