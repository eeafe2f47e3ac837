//! Groups shards (what one process saved) into checkpoints, and decides which are complete and which to keep. No I/O.

use platform_spec::checkpoints::{
    CheckpointFile, CheckpointView, DEFAULT_RETAINED, MAX_RETAINED, RestorePlan, ResumeView, Shard,
    series_of,
};
use platform_spec::tracking::Artifact;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum incomplete checkpoints waiting for a slower node's shards.
const MAX_PENDING: usize = 64;
/// Maximum older checkpoints that are also restored, for paths (such as `best.pt`) that the newest one lacks.
const MAX_CARRIED_OVER: usize = 4;

/// One checkpoint, as the parts (shards) that the run's processes saved. Never empty.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Checkpoint(Vec<Shard>);

impl Checkpoint {
    fn attempt(&self) -> u32 {
        self.0[0].attempt
    }

    fn saved_us(&self) -> u64 {
        self.0.iter().map(|shard| shard.saved_us).min().unwrap_or(0)
    }

    fn accepts(&self, shard: &Shard) -> bool {
        let first = &self.0[0];
        first.attempt == shard.attempt
            && match (first.tolerance_us, shard.tolerance_us) {
                (None, None) => (first.step, first.sequence) == (shard.step, shard.sequence),
                (Some(one_us), Some(other_us)) => {
                    self.0.iter().all(|known| known.rank != shard.rank)
                        && first
                            .step
                            .zip(shard.step)
                            .is_none_or(|(one, other)| one == other)
                        && first.saved_us.abs_diff(shard.saved_us) <= one_us.min(other_us)
                }
                _ => false,
            }
    }

    fn paths(&self) -> impl DoubleEndedIterator<Item = &String> {
        self.0.iter().flat_map(|shard| &shard.paths)
    }

    fn series(&self) -> BTreeSet<String> {
        self.paths().map(|path| series_of(path)).collect()
    }
}

/// Returns whether `path` names a best-so-far model, which is saved only on improvement and never resumed from.
fn is_best(path: &str) -> bool {
    path.rsplit('/')
        .next()
        .is_some_and(|name| name.to_lowercase().contains("best"))
}

/// The stored metadata of a run's checkpoints.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Catalog {
    /// Retained checkpoints, oldest first.
    checkpoints: Vec<Checkpoint>,
    /// The newest checkpoint that was logged without a path.
    external: Option<Shard>,
    /// The run that this run resumes from. Checkpoints copied from that run are listed under attempt 0.
    origin: Option<String>,
    /// The checkpoints that the latest attempt restores, newest first. Chosen when its first node asks what to restore.
    pinned: Vec<Checkpoint>,
    pub resumes: Vec<ResumeView>,
    /// For each attempt, when its last complete checkpoint was saved.
    pub saved_us: BTreeMap<u32, u64>,
}

impl Catalog {
    /// Adds a shard whose files are stored, and drops the checkpoints that are no longer needed.
    pub fn add(&mut self, shard: Shard) {
        let attempt = shard.attempt;
        if shard.paths.is_empty() {
            let order = |shard: &Shard| (shard.attempt, shard.saved_us);
            self.external = self
                .external
                .take()
                .into_iter()
                .chain([shard])
                .max_by_key(order);
        } else {
            let retain = shard
                .retain
                .unwrap_or(DEFAULT_RETAINED)
                .clamp(1, MAX_RETAINED);
            match self
                .checkpoints
                .iter_mut()
                .rfind(|checkpoint| checkpoint.accepts(&shard))
            {
                Some(Checkpoint(shards)) => {
                    shards.retain(|known| (known.rank, &known.paths) != (shard.rank, &shard.paths));
                    shards.push(shard);
                    shards.sort_by_key(|shard| shard.rank);
                }
                None => self.checkpoints.push(Checkpoint(vec![shard])),
            }
            self.checkpoints
                .sort_by_key(|checkpoint| (checkpoint.attempt(), checkpoint.saved_us()));
            self.prune(retain as usize);
        }
        // A shard uploaded after a later attempt began does not count as saved work: that attempt had to redo it.
        if self
            .resumes
            .last()
            .is_none_or(|resume| resume.attempt <= attempt)
        {
            match self
                .selection()
                .first()
                .filter(|newest| newest.attempt() == attempt)
            {
                Some(newest) => self.saved_us.insert(attempt, newest.saved_us()),
                None => self.saved_us.remove(&attempt),
            };
        }
    }

    /// Why the checkpoint at this index is incomplete, if it is.
    fn incomplete_reason(&self, at: usize) -> Option<String> {
        let checkpoint = &self.checkpoints[at];
        let exact = checkpoint.0.iter().filter(|shard| shard.is_count_exact);
        let exact = exact.map(|shard| shard.count).max();
        // Rank 0 cannot know whether other ranks also save, so infer the expected shard count from all known shards.
        let inferred = || {
            let all = self.checkpoints.iter().flat_map(|other| &other.0);
            let is_folder = checkpoint.0[0].tolerance_us.is_some();
            let similar = all
                .filter(|shard| !shard.is_count_exact && shard.tolerance_us.is_some() == is_folder);
            similar.map(|shard| shard.count).max()
        };
        let expected = exact.or_else(inferred).unwrap_or(1) as usize;
        let ranks: BTreeSet<u32> = checkpoint.0.iter().map(|shard| shard.rank).collect();
        if ranks.len() < expected {
            return Some(format!("has {} of {expected} shards", ranks.len()));
        }
        // Compare with the previous checkpoint to detect missing files: a script that logs its model and optimizer
        // separately may have been killed between the two calls.
        let next = self.checkpoints.get(at + 1);
        let has_successor = next.is_some_and(|next| next.attempt() == checkpoint.attempt());
        let previous = &self.checkpoints[at.checked_sub(1)?];
        let is_partial = exact.is_none()
            && !has_successor
            && previous.attempt() > 0
            && checkpoint.0.len() < previous.0.len()
            && checkpoint.series().is_subset(&previous.series());
        let logged: BTreeSet<&String> = checkpoint.paths().collect();
        let required =
            |checkpoint: &Checkpoint| checkpoint.paths().filter(|path| !is_best(path)).count();
        if !is_partial || required(checkpoint) >= required(previous) {
            return None;
        }
        let absent = previous
            .paths()
            .rfind(|path| !logged.contains(path) && !is_best(path));
        Some(format!(
            "has no new version of {}",
            absent.map_or("a file", String::as_str)
        ))
    }

    /// Indices of the complete checkpoints, newest first.
    fn complete(&self) -> impl Iterator<Item = usize> {
        (0..self.checkpoints.len())
            .rev()
            .filter(|at| self.incomplete_reason(*at).is_none())
    }

    /// Returns the indices of the newest complete checkpoint, and of older ones that have paths missing from newer
    /// ones.
    fn to_restore(&self) -> Vec<usize> {
        let mut seen = BTreeSet::new();
        let adds_a_path = |at: &usize| {
            let before = seen.len();
            seen.extend(self.checkpoints[*at].series());
            seen.len() > before
        };
        self.complete()
            .filter(adds_a_path)
            .take(1 + MAX_CARRIED_OVER)
            .collect()
    }

    fn selection(&self) -> Vec<Checkpoint> {
        let mut stored: Vec<Checkpoint> = self
            .to_restore()
            .into_iter()
            .map(|at| self.checkpoints[at].clone())
            .collect();
        if let [newest, before, ..] = &mut stored[..]
            && newest.paths().all(|path| is_best(path))
            && newest.0[0].step < before.0[0].step
        {
            std::mem::swap(newest, before);
        }
        match &self.external {
            Some(shard) if stored.is_empty() => vec![Checkpoint(vec![shard.clone()])],
            _ => stored,
        }
    }

    fn prune(&mut self, retain: usize) {
        let first_pending = self.complete().next().map_or(0, |newest| newest + 1);
        let pending = (first_pending..self.checkpoints.len())
            .rev()
            .take(MAX_PENDING);
        let needed: BTreeSet<usize> = self
            .complete()
            .take(retain)
            .chain(self.to_restore())
            .chain(pending)
            .collect();
        let mut indices = 0..;
        self.checkpoints
            .retain(|_| indices.next().is_some_and(|at| needed.contains(&at)));
    }

    /// Returns the files of all checkpoints, each content once.
    pub fn files(&self) -> Vec<Artifact> {
        let shards = self
            .checkpoints
            .iter()
            .chain(&self.pinned)
            .flat_map(|one| &one.0);
        let mut seen = BTreeSet::new();
        shards
            .flat_map(|shard| &shard.files)
            .filter(|&file| seen.insert(&file.sha256))
            .map(|file| Artifact {
                path: file.path.clone(),
                sha256: file.sha256.clone(),
                size_bytes: file.size_bytes,
            })
            .collect()
    }

    /// Drops the checkpoints of an ended run that resuming from it does not need. Returns the files that this releases.
    pub fn drop_superseded(&mut self) -> Vec<Artifact> {
        let mut files = self.files();
        self.pinned.clear();
        self.prune(1);
        let needed: BTreeSet<String> = self.files().into_iter().map(|file| file.sha256).collect();
        files.retain(|file| !needed.contains(&file.sha256));
        files
    }

    fn view(&self, checkpoint: &Checkpoint) -> CheckpointView {
        let shards = || checkpoint.0.iter();
        let paths: BTreeSet<&String> = shards().flat_map(|shard| &shard.paths).collect();
        let sizes: BTreeMap<&String, u64> = shards()
            .flat_map(|shard| &shard.files)
            .map(|file| (&file.path, file.size_bytes))
            .collect();
        CheckpointView {
            attempt: checkpoint.attempt(),
            from_run: self.origin.clone().filter(|_| checkpoint.attempt() == 0),
            step: shards().find_map(|shard| shard.step),
            saved_us: checkpoint.saved_us(),
            paths: paths.into_iter().cloned().collect(),
            size_bytes: sizes.into_values().fold(0, u64::saturating_add),
        }
    }

    /// The complete checkpoints, newest first.
    pub fn views(&self) -> Vec<CheckpointView> {
        self.complete()
            .map(|at| self.view(&self.checkpoints[at]))
            .collect()
    }

    /// Copies the checkpoints to resume from out of `run`'s catalog, at most once. Returns false if `run` has none.
    pub fn inherit(&mut self, run: &str, other: &Self) -> bool {
        if self.origin.is_some() {
            return true;
        }
        for at in other.to_restore() {
            let shards = other.checkpoints[at].0.iter().cloned();
            // Set the expected shard count to 1, so that the checkpoint is complete however many ranks this run has.
            let shards = shards.map(|shard| Shard {
                attempt: 0,
                count: 1,
                is_count_exact: true,
                ..shard
            });
            self.checkpoints.insert(0, Checkpoint(shards.collect()));
            self.origin = Some(run.to_owned());
        }
        self.origin.is_some()
    }

    /// Returns the restore plan for one node. An attempt's first call fixes the checkpoint, so that all nodes restore
    /// the same state despite late uploads. `skipped` says why a newer checkpoint may be missing, if known.
    pub fn plan(
        &mut self,
        attempt: u32,
        node_rank: u32,
        now_us: u64,
        skipped: Option<String>,
    ) -> RestorePlan {
        if self
            .resumes
            .last()
            .is_none_or(|resume| resume.attempt < attempt)
        {
            self.pinned = self.selection();
            let incomplete = self
                .checkpoints
                .len()
                .checked_sub(1)
                .and_then(|newest| self.incomplete_reason(newest));
            self.resumes.push(ResumeView {
                attempt,
                at_us: now_us,
                checkpoint: self.pinned.first().map(|newest| self.view(newest)),
                skipped: incomplete
                    .map(|reason| format!("the last checkpoint {reason}"))
                    .or(skipped),
            });
        }
        let mut plan = RestorePlan {
            resume: self.resumes.last().cloned().unwrap_or_default(),
            files: files_for(&self.pinned, node_rank),
            ..RestorePlan::default()
        };
        // Later entries overwrite earlier ones, so iterate in reverse to let the lowest rank's first shard win.
        for shard in self
            .pinned
            .iter()
            .take(1)
            .flat_map(|newest| newest.0.iter().rev())
        {
            plan.path_by_rank
                .extend(shard.paths.first().map(|path| (shard.rank, path.clone())));
            plan.next_steps.extend(shard.next_steps.clone());
        }
        plan
    }
}

/// Returns the files of all shards, because frameworks expect every node to see a complete checkpoint. If several
/// shards contain the same path, a node gets the file that it wrote itself, or else the newest file.
fn files_for(checkpoints: &[Checkpoint], node_rank: u32) -> Vec<CheckpointFile> {
    let mut files = BTreeMap::new();
    let mut replaced: BTreeSet<String> = BTreeSet::new();
    for checkpoint in checkpoints {
        let is_replaced = |path: &str| {
            let mut folders = path
                .match_indices('/')
                .map(|(at, _)| &path[..at])
                .chain([path]);
            folders.any(|folder| replaced.contains(&series_of(folder)))
        };
        let mut candidates: Vec<(&Shard, &CheckpointFile)> = checkpoint
            .0
            .iter()
            .flat_map(|shard| shard.files.iter().map(move |file| (shard, file)))
            .filter(|(_, file)| !files.contains_key(&file.path) && !is_replaced(&file.path))
            .collect();
        candidates.sort_by_key(|(shard, file)| {
            let is_own = shard.member == node_rank && file.modified_us >= shard.started_us;
            (is_own, file.modified_us, file.size_bytes)
        });
        for (_, file) in candidates {
            files.insert(&file.path, file);
        }
        replaced.extend(checkpoint.series());
    }
    files.into_values().cloned().collect()
}

#[cfg(test)]
mod tests;
