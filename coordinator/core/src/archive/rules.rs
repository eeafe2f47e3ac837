//! Decides which runs may leave the state, removes them, and converts them to and from records.

use super::types::RunRecord;
use crate::costs::closed_ledger_rows;
use crate::runs::Run;
use crate::state::State;
use platform_spec::RunId;
use std::collections::BTreeSet;

impl State {
    /// Returns the highest archived id, or 0 if there is none. Lower ids may still be in the state.
    pub fn archived_through(&self) -> RunId {
        RunId(self.archive.ids.values().next_back().copied().unwrap_or(0))
    }

    pub fn archived_count(&self) -> u64 {
        self.archive
            .ids
            .iter()
            .map(|(from, to)| to - from + 1)
            .sum()
    }

    pub fn is_archived(&self, id: RunId) -> bool {
        let range = self.archive.ids.range(..=id.0).next_back();
        range.is_some_and(|(_, last)| id.0 <= *last)
    }

    /// Returns the `accepted` ended runs that no rule reads any more. Each group is a single run or a whole array.
    pub fn archivable(&self, accepted: impl Fn(&Run) -> bool) -> Vec<Vec<&Run>> {
        let mut needed: BTreeSet<RunId> = self.workspaces.values().map(|one| one.run).collect();
        for release in self
            .deployments
            .values()
            .flat_map(|one| one.releases.values())
        {
            needed.extend(release.runs.iter().chain(&release.validation));
        }
        for (_, schedule) in self.schedules() {
            needed.extend(schedule.current.iter().chain(&schedule.check.run));
            needed.extend(schedule.history.iter().flat_map(|entry| &entry.run));
        }
        for pipeline in self
            .live
            .iter()
            .filter_map(|id| self.pipelines.runs.get(id))
        {
            needed.extend(pipeline.steps.keys());
        }
        let may_leave = |run: &&Run| run.is_ended() && accepted(run) && !needed.contains(&run.id);
        let single = self.runs.values().filter(|run| run.element.is_none());
        let arrays = self.arrays.values();
        let arrays = arrays.filter(|array| self.elements(array).all(|run| may_leave(&run)));
        let arrays = arrays.map(|array| self.elements(array).collect());
        single
            .filter(may_leave)
            .map(|run| vec![run])
            .chain(arrays)
            .collect()
    }

    pub(super) fn remove_archived(&mut self, ids: &[RunId]) {
        let runs: Vec<Run> = ids.iter().filter_map(|id| self.runs.remove(id)).collect();
        let rows: Vec<_> = runs.iter().flat_map(closed_ledger_rows).collect();
        let specs = runs.iter().map(|run| (run.id, &*run.spec)).collect();
        self.keep_charges(&rows, &specs);

        for run in runs {
            self.archive.insert(run.id.0);
            self.pipelines.runs.remove(&run.id);
            self.pipelines.steps.remove(&run.id);
            if let Some(element) = run.element {
                self.arrays.remove(&element.array);
                self.derived.array_progress.remove(&element.array);
            }
            for attempt in run.attempts {
                for rank in attempt.members {
                    // Provisioned nodes never return, and there is no limit to their number.
                    if self.provisioned_pool_of(&rank.node).is_some() {
                        continue;
                    }
                    let used_us = self.archive.node_used_us.entry(rank.node).or_default();
                    *used_us = attempt.ended_us.unwrap_or(0).max(*used_us);
                }
            }
        }
        self.pipelines.reindex();
        self.reindex_locality();
    }

    pub fn run_record(&self, run: &Run) -> RunRecord {
        let array = run.element.as_ref().and_then(|element| {
            let totals = self.array_progress(element.array);
            let totals = totals.filter(|progress| progress.is_finished());
            Some((self.arrays.get(&element.array)?.clone(), totals.cloned()))
        });
        RunRecord {
            run: run.clone(),
            array,
            pipeline: self.pipelines.runs.get(&run.id).cloned(),
            step: self.pipelines.steps.get(&run.id).cloned(),
        }
    }

    /// Returns a state with only these runs and the policy, so that the same code can describe archived runs.
    pub fn excerpt(&self, records: impl IntoIterator<Item = RunRecord>) -> Self {
        let mut excerpt = Self {
            index: self.index,
            time_us: self.time_us,
            policy: self.policy.clone(),
            ..Self::default()
        };
        for record in records {
            let (id, pipelines) = (record.run.id, &mut excerpt.pipelines);
            pipelines.runs.extend(record.pipeline.map(|one| (id, one)));
            pipelines.steps.extend(record.step.map(|one| (id, one)));
            if let Some((array, Some(totals))) = record.array {
                excerpt.derived.array_progress.insert(array.id, totals);
                excerpt.arrays.insert(array.id, array);
            }
            let (from, to) = (&self.deletions, &mut excerpt.deletions);
            to.deleted_runs.extend(from.deleted_runs.get(&id));
            to.erased_runs.extend(from.erased_runs.get(&id));
            excerpt.runs.insert(id, record.run);
        }
        excerpt.pipelines.reindex();
        excerpt
    }
}
