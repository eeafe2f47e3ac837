//! Walks the runs of the state and of the database as one sequence, ordered by id, a page at a time.

use super::reader::{Archive, PAGE_RUNS};
use super::rows::{decode, end_of, is_kind};
use coordinator_core::archive::RunRecord;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use coordinator_tracking::{ArchiveFilter, TrackingError};
use platform_spec::RunId;
use std::collections::BTreeMap;
use std::ops::Range;

/// Pages start small and double in size, because many callers need only the first few runs.
const FIRST_PAGE_RUNS: usize = 16;

/// A further condition on runs. Its first argument is the replicated state, which may not hold the run.
type Predicate<'a> = Box<dyn Fn(&State, &Run) -> bool + Send + Sync + 'a>;

/// A cursor over runs. It returns each matching run once, even if runs are archived meanwhile.
pub struct Scan<'a> {
    archive: Archive<'a>,
    filter: ArchiveFilter,
    predicate: Predicate<'a>,
    /// The ids that no page has covered yet.
    remaining: Range<RunId>,
    page: BTreeMap<RunId, RunRecord>,
    page_runs: usize,
    reads_database: bool,
    has_begun: bool,
}

impl<'a> Archive<'a> {
    /// Scans the runs that match `filter`. A filter on a tag or outcome also needs [`Scan::matching`].
    pub fn scan(self, filter: ArchiveFilter) -> Box<Scan<'a>> {
        Box::new(Scan {
            archive: self,
            remaining: filter.range.clone().unwrap_or(RunId(0)..RunId(u64::MAX)),
            filter,
            predicate: Box::new(|_, _| true),
            page: BTreeMap::new(),
            page_runs: FIRST_PAGE_RUNS,
            reads_database: true,
            has_begun: false,
        })
    }
}

impl<'a> Scan<'a> {
    pub fn matching(
        mut self: Box<Self>,
        predicate: impl Fn(&State, &Run) -> bool + Send + Sync + 'a,
    ) -> Box<Self> {
        self.predicate = Box::new(predicate);
        self
    }

    /// Leaves out archived runs from here on. A scan can continue like this after an error.
    pub fn skip_archived(&mut self) {
        self.reads_database = false;
    }

    /// Leaves out the runs with this id or a higher one.
    pub fn skip_from(&mut self, id: RunId) {
        self.page.retain(|other, _| *other < id);
        self.remaining.end = self.remaining.end.min(id);
        self.page_runs = FIRST_PAGE_RUNS;
    }

    pub async fn try_next(&mut self) -> Result<Option<RunRecord>, TrackingError> {
        while self.page.is_empty() && !self.remaining.is_empty() {
            Box::pin(self.read_page()).await?;
        }
        let next = match self.filter.oldest_first {
            true => self.page.pop_first(),
            false => self.page.pop_last(),
        };
        Ok(next.map(|(_, record)| record))
    }

    /// Returns the next `limit` runs, or all that are left.
    pub async fn take(&mut self, limit: usize) -> Result<Vec<RunRecord>, TrackingError> {
        let mut records = Vec::new();
        while records.len() < limit
            && let Some(record) = self.try_next().await?
        {
            records.push(record);
        }
        Ok(records)
    }

    async fn read_page(&mut self) -> Result<(), TrackingError> {
        let Archive { driver, tracking } = self.archive;
        if !std::mem::replace(&mut self.has_begun, true) {
            self.skip_earlier_runs().await?;
        }
        let mut covered = self.remaining.clone();
        let (kept, through) =
            driver.read(|state| (self.read_state(state), state.archived_through()));
        self.narrow(&mut covered, &kept);
        let range = covered.start.max(RunId(1))..covered.end.min(RunId(through.0 + 1));
        let mut archived = Vec::new();
        if self.reads_database && !range.is_empty() {
            let filter = ArchiveFilter {
                range: Some(range),
                ..self.filter.clone()
            };
            for body in tracking.archived(&filter, self.page_runs).await? {
                archived.push(decode(&body)?);
            }
            self.narrow(&mut covered, &archived);
            driver.read(|state| {
                archived.retain(|RunRecord { run, .. }| {
                    state.is_archived(run.id) && (self.predicate)(state, run)
                })
            });
        }
        let records = archived
            .into_iter()
            .chain(kept)
            .map(|record| (record.run.id, record));
        self.page
            .extend(records.filter(|(id, _)| covered.contains(id)));
        match self.filter.oldest_first {
            true => self.remaining.start = covered.end,
            false => self.remaining.end = covered.start,
        }
        self.page_runs = PAGE_RUNS.min(2 * self.page_runs);
        Ok(())
    }

    /// Turns the filter's earliest end time into a lowest id, so that the database need not read all older runs.
    async fn skip_earlier_runs(&mut self) -> Result<(), TrackingError> {
        let Some(since_us) = self.filter.ended_since_us else {
            return Ok(());
        };
        let Archive { driver, tracking } = self.archive;
        let (kept, through) = driver.read(|state| {
            let kept = state.past_runs(since_us).next().map(|run| run.id);
            (kept, state.archived_through())
        });
        if through > RunId(0) {
            let archived = tracking.first_archived_since(since_us).await?;
            let first = kept.into_iter().chain(archived).min().unwrap_or(through);
            self.remaining.start = first.clamp(self.remaining.start, self.remaining.end);
        }
        Ok(())
    }

    /// Ends `covered` at the last run of a full page, since its source may have more runs after that one.
    fn narrow(&self, covered: &mut Range<RunId>, page: &[RunRecord]) {
        match page.get(self.page_runs - 1) {
            Some(last) if self.filter.oldest_first => covered.end = RunId(last.run.id.0 + 1),
            Some(last) => covered.start = last.run.id,
            None => {}
        }
    }

    fn read_state(&self, state: &State) -> Vec<RunRecord> {
        let runs = state
            .runs()
            .range(self.remaining.clone())
            .map(|(_, run)| run);
        let runs =
            runs.filter(|run| matches(&self.filter, state, run) && (self.predicate)(state, run));
        let records = runs.map(|run| state.run_record(run));
        match self.filter.oldest_first {
            true => records.take(self.page_runs).collect(),
            false => records.rev().take(self.page_runs).collect(),
        }
    }
}

/// Applies a filter to a run in the state, except for its tag and outcome.
fn matches(filter: &ArchiveFilter, state: &State, run: &Run) -> bool {
    let pipelines = state.pipelines();
    let has_key = |key: &String| {
        pipelines
            .steps
            .get(&run.id)
            .is_some_and(|step| step.key == *key)
    };
    let has_kind = |kind| is_kind(kind, run, pipelines.runs.get(&run.id));
    filter.ids.as_ref().is_none_or(|ids| ids.contains(&run.id))
        && filter
            .tenants
            .as_ref()
            .is_none_or(|all| all.contains(&run.tenant))
        && filter
            .user
            .as_ref()
            .is_none_or(|user| user == run.user.as_str())
        && end_of(run).is_none_or(|(_, at_us)| Some(at_us) >= filter.ended_since_us)
        && filter.kind.is_none_or(has_kind)
        && filter.step_key.as_ref().is_none_or(has_key)
        && (filter.source_sha256.is_none() || filter.source_sha256 == run.spec.source_sha256)
}
