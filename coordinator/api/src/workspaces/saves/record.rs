//! Decides which attempt may replace a workspace's saved folder: the last one that opened it.
//!
//! What an earlier attempt sends after that is set aside, until a later one has restored and saved it.

use platform_proto::http::SavedFolder;
use platform_proto::workspace_saves::{FolderPlan, Recovered, SaveOutcome, SaveReport, Snapshot};
use platform_spec::{NodeName, RankKey, utc_text};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How many finished writers are remembered, so that a repeated final report is recognised.
const MAX_FINISHED_WRITERS: usize = 16;

/// An attempt that has opened the folder.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Writer {
    pub key: RankKey,
    pub epoch: u64,
    pub node: NodeName,
    pub is_finished: bool,
}

#[derive(Serialize, Deserialize)]
struct Save {
    snapshot: Snapshot,
    saved_us: u64,
}

#[derive(Serialize, Deserialize)]
struct LateSave {
    files: Recovered,
    node: NodeName,
    /// Whether the latest start has been told to restore it.
    is_planned: bool,
}

/// Everything stored about one workspace's folder.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// Storage usage is attributed by this field.
    pub tenant: String,
    pub is_deleted: bool,
    /// In the order of their epochs.
    writers: Vec<Writer>,
    latest: Option<Save>,
    late: Vec<LateSave>,
    /// The error of the final save.
    pub error: Option<String>,
    periodic_error: Option<String>,
    /// Shown until the workspace has run and made a final save.
    warnings: Vec<String>,
}

impl Record {
    /// Returns what remains of a deleted workspace: enough to tell a returning node to drop its copy.
    pub fn deleted() -> Self {
        Self {
            is_deleted: true,
            ..Self::default()
        }
    }

    pub fn writer(&self, key: RankKey, epoch: u64) -> Option<&Writer> {
        self.writers
            .iter()
            .find(|writer| writer.key == key && writer.epoch == epoch)
    }

    /// Returns the attempt that has the folder and has not made its final save.
    pub fn holder(&self) -> Option<&Writer> {
        self.writers.last().filter(|writer| !writer.is_finished)
    }

    pub fn saved_blobs(&self) -> BTreeSet<String> {
        self.latest
            .as_ref()
            .map(|save| save.snapshot.blobs())
            .unwrap_or_default()
    }

    /// Hands the folder to `writer`. Returns `None` if it is deleted, or if the request is outdated. Idempotent.
    pub fn open(&mut self, writer: Writer) -> Option<FolderPlan> {
        if self
            .holder()
            .is_none_or(|holder| holder.epoch != writer.epoch)
        {
            if self.is_deleted
                || self
                    .writers
                    .last()
                    .is_some_and(|last| last.epoch >= writer.epoch)
            {
                return None;
            }
            let loss = self.holder().map(|holder| self.describe_loss(&holder.node));
            self.warnings.extend(loss.or(self.error.take()));
            self.warnings.extend(self.periodic_error.take());
            let old = self.writers.len().saturating_sub(MAX_FINISHED_WRITERS);
            self.writers
                .extract_if(..old, |writer| writer.is_finished)
                .for_each(drop);
            self.writers.push(writer);
        }
        for late in self.late.iter_mut().filter(|late| !late.is_planned) {
            late.is_planned = true;
            self.warnings.push(format!(
                "changes recovered from node {} are in {}/",
                late.node, late.files.folder
            ));
        }
        let restored = self.latest.iter().map(|save| {
            format!(
                "restored the folder as saved at {}",
                utc_text(save.saved_us)
            )
        });
        Some(FolderPlan {
            snapshot: self.latest.as_ref().map(|save| save.snapshot.clone()),
            recovered: self.late.iter().map(|late| late.files.clone()).collect(),
            notices: restored.chain(self.warnings.iter().cloned()).collect(),
        })
    }

    /// Applies a report. An unknown writer is added, because the database may come from a backup.
    pub fn save(&mut self, writer: Writer, report: SaveReport, now_us: u64) -> SaveOutcome {
        if self.is_deleted {
            return SaveOutcome::Accepted;
        }
        let position = match self
            .writers
            .binary_search_by_key(&writer.epoch, |known| known.epoch)
        {
            Ok(position) => position,
            // A start that was cancelled while it waited must not take the folder from the node that is saving it.
            Err(_) if report.snapshot.is_none() => return SaveOutcome::Accepted,
            Err(position) => {
                self.writers.insert(position, writer.clone());
                position
            }
        };
        if self.writers[position].is_finished {
            return SaveOutcome::Accepted;
        }
        let is_holder = position + 1 == self.writers.len();
        match report.snapshot {
            None => {}
            Some(snapshot) if report.is_partial => {
                let folder = format!("recovered-{}-{}", writer.key.run, writer.key.attempt);
                self.late.retain(|late| late.files.folder != folder);
                self.late.push(LateSave {
                    files: Recovered { folder, snapshot },
                    node: writer.node.clone(),
                    is_planned: false,
                });
            }
            Some(_) if !is_holder => return SaveOutcome::Superseded,
            Some(snapshot) => {
                self.latest = Some(Save {
                    snapshot,
                    saved_us: now_us.saturating_sub(report.age_us),
                });
                if report.error.is_none() {
                    self.late
                        .retain(|late| !report.merged.contains(&late.files.snapshot.index));
                }
                if report.is_final {
                    self.warnings.clear();
                }
            }
        }
        self.writers[position].is_finished = report.is_final;
        if is_holder && report.is_periodic {
            self.periodic_error = report.error;
        } else if is_holder {
            self.periodic_error = None;
            let loss = report.is_partial.then(|| self.describe_loss(&writer.node));
            self.error = report.error.or(loss);
        } else if report.is_final {
            self.warnings.extend(report.error);
        }
        SaveOutcome::Accepted
    }

    /// `is_saving` says whether the holder's node can still send its final save.
    pub fn view(&self, is_saving: bool) -> SavedFolder {
        let loss = self
            .holder()
            .filter(|_| !is_saving)
            .map(|holder| self.describe_loss(&holder.node));
        let waiting = self
            .late
            .iter()
            .filter(|late| !late.is_planned)
            .map(|late| {
                format!(
                    "changes were recovered from node {}; the next start puts them in {}/",
                    late.node, late.files.folder
                )
            });
        let latest = self.latest.as_ref();
        SavedFolder {
            saved_us: latest.map(|save| save.saved_us),
            files: latest.map_or(0, |save| save.snapshot.files),
            size_bytes: latest.map_or(0, |save| save.snapshot.size_bytes),
            is_saving,
            error: loss.or_else(|| self.error.clone()),
            warnings: self
                .warnings
                .iter()
                .chain(&self.periodic_error)
                .cloned()
                .chain(waiting)
                .collect(),
        }
    }

    fn describe_loss(&self, node: &NodeName) -> String {
        match &self.latest {
            Some(save) => format!(
                "node {node} was lost before its final save; using the save of {}",
                utc_text(save.saved_us)
            ),
            None => {
                format!("node {node} was lost before the first save; using the uploaded folder")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_proto::workspace_saves::BlobRef;
    use platform_spec::RunId;

    fn writer(epoch: u64) -> Writer {
        Writer {
            key: RankKey {
                run: RunId(epoch),
                attempt: 1,
                member: 0,
            },
            epoch,
            node: "a".parse().unwrap(),
            is_finished: false,
        }
    }

    fn report(index: &str, is_final: bool) -> SaveReport {
        let snapshot = Snapshot {
            index: BlobRef {
                sha256: index.to_owned(),
            },
            ..Snapshot::default()
        };
        SaveReport {
            snapshot: Some(snapshot),
            is_final,
            ..SaveReport::default()
        }
    }

    fn nothing() -> SaveReport {
        SaveReport {
            is_final: true,
            ..SaveReport::default()
        }
    }

    fn running() -> Record {
        let mut record = Record::default();
        record.open(writer(1));
        record.save(writer(1), report("periodic", false), 60_000_000);
        record
    }

    #[test]
    fn late_save_is_kept_apart_until_a_later_save_contains_it() {
        let mut record = running();
        record.open(writer(2));
        assert_eq!(
            record.save(writer(1), report("late", true), 0),
            SaveOutcome::Superseded
        );
        record.save(
            writer(1),
            SaveReport {
                is_partial: true,
                ..report("changes", true)
            },
            0,
        );
        record.save(writer(2), report("newer", true), 0);
        record.open(writer(3));
        record.save(writer(3), nothing(), 0);

        let plan = record.open(writer(4)).unwrap();
        assert_eq!(plan.snapshot.unwrap().index.sha256, "newer");
        let merged = vec![plan.recovered[0].snapshot.index.clone()];
        record.save(
            writer(4),
            SaveReport {
                merged,
                ..report("both", true)
            },
            0,
        );
        assert!(record.open(writer(5)).unwrap().recovered.is_empty());
    }

    #[test]
    fn warning_about_a_lost_node_outlasts_a_failed_start() {
        let mut record = running();
        record.open(writer(2));
        record.save(writer(2), nothing(), 0);
        record.open(writer(3));
        record.open(writer(3));
        let expected = format!(
            "node a was lost before its final save; using the save of {}",
            utc_text(60_000_000)
        );
        assert_eq!(record.view(true).warnings, [expected]);
    }

    #[test]
    fn cancelled_start_and_delayed_requests_do_not_displace_the_final_save() {
        let mut record = running();
        record.save(writer(2), nothing(), 0);
        record.save(writer(1), report("final", true), 0);
        record.save(writer(1), report("delayed", false), 0);
        assert!(record.open(writer(1)).is_none());
        assert_eq!(record.saved_blobs(), ["final".to_owned()].into());
    }

    #[test]
    fn deleted_workspace_refers_to_no_files_again() {
        let mut record = Record::deleted();
        assert_eq!(
            record.save(writer(1), report("late", true), 0),
            SaveOutcome::Accepted
        );
        assert!(record.saved_blobs().is_empty());
    }
}
