//! Finds the references to files in the replicated state, in the database, and in the file lists and manifests
//! that those name.
//!
//! Any hash counts as a reference, wherever it is. Knowledge of particular records only adds tenant and kind.

use super::collector::{CollectError, Collector};
use crate::blobs::datasets::{manifests, registry};
use coordinator_core::state::State;
use coordinator_tracking::{
    BlobError, BlobId, Mention, MentioningRow, blob_id, find_mentions, hex, is_tracked_run,
};
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use platform_spec::{RunId, TenantName, WorkloadSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The table of runs that have left the state.
const ARCHIVE: &str = "archived_run";
const CONCURRENT_READS: usize = 16;
/// The API writes no larger file list.
const MAX_LIST_BYTES: usize = 16 << 20;

/// What a file is used as. A file with several uses counts as the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Models,
    Checkpoints,
    Logs,
    Artifacts,
    Data,
    Code,
    Workspaces,
    Deleted,
    Other,
}

impl Kind {
    fn of(row: &MentioningRow) -> Self {
        match row.source.as_str() {
            "model_version" => Self::Models,
            "file" if row.owner.starts_with("m-") => Self::Models,
            "checkpoints" => Self::Checkpoints,
            "log" => Self::Logs,
            "artifact" | "file" => Self::Artifacts,
            ARCHIVE => Self::Code,
            "workspace-folder" => Self::Workspaces,
            "trash" => Self::Deleted,
            _ => Self::Other,
        }
    }

    /// Returns the name in usage reports, and the description of a referrer.
    pub fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Models => ("models", "a model"),
            Self::Checkpoints => ("checkpoints", "a checkpoint"),
            Self::Logs => ("logs", "another log"),
            Self::Artifacts => ("artifacts", "another artifact"),
            Self::Data => ("data", "a data set"),
            Self::Code => ("code", "another run or a schedule"),
            Self::Workspaces => ("workspaces", "a workspace"),
            Self::Deleted => ("deleted", "a deleted item that can still be restored"),
            Self::Other => ("other", "a pipeline step, a release or a run's metadata"),
        }
    }
}

/// Returns the run whose files a row lists, if any.
fn run_of(row: &MentioningRow) -> Option<&str> {
    let run = row.owner.strip_prefix("artifact/").unwrap_or(&row.owner);
    let lists_files = matches!(
        row.source.as_str(),
        "artifact" | "log" | "checkpoints" | "trash" | ARCHIVE
    );
    (lists_files && is_tracked_run(run)).then_some(run)
}

#[derive(Default)]
pub(super) struct References {
    /// The files of each tenant. The empty name stands for an unknown tenant.
    pub by_tenant: BTreeMap<String, BTreeMap<BlobId, Kind>>,
    pub all: BTreeMap<BlobId, Kind>,
    /// For each traced file, the runs that refer to it, with their tenants.
    pub runs: BTreeMap<BlobId, BTreeMap<String, String>>,
    /// File lists, with the tenants that refer to them.
    lists: BTreeMap<BlobId, BTreeSet<String>>,
    /// File lists of releases and of runs that have not ended.
    active_lists: BTreeSet<BlobId>,
    /// File lists of ended runs. Nothing reads them again, and they must not keep a deleted model or step result.
    ended_lists: BTreeSet<BlobId>,
    /// Manifests of registered data sets and of runs that have not ended, with the tenants that refer to them.
    manifests: BTreeMap<String, BTreeSet<String>>,
}

impl References {
    fn add(&mut self, tenant: &str, file: BlobId, kind: Kind) {
        for files in [
            self.by_tenant.entry(tenant.to_owned()).or_default(),
            &mut self.all,
        ] {
            let known = files.entry(file).or_insert(kind);
            *known = kind.min(*known);
        }
    }

    fn add_mention(&mut self, tenant: &str, mention: Mention, kind: Kind) {
        if mention.is_file_list {
            self.lists
                .entry(mention.blob)
                .or_default()
                .insert(tenant.to_owned());
        }
        self.add(
            tenant,
            mention.blob,
            if mention.is_file_list {
                Kind::Other
            } else {
                kind
            },
        );
    }

    fn add_manifest(&mut self, tenant: &str, sha256: &str) {
        self.manifests
            .entry(sha256.to_owned())
            .or_default()
            .insert(tenant.to_owned());
    }

    fn add_spec(&mut self, tenant: &TenantName, spec: &WorkloadSpec, is_active: bool) {
        for manifest in manifests::of_spec(spec).filter(|_| is_active) {
            self.add_manifest(tenant.as_str(), manifest);
        }
        for file in spec
            .launch
            .data
            .values()
            .filter_map(|input| blob_id(&input.uploaded_file()?))
        {
            self.add(tenant.as_str(), file, Kind::Data);
        }
        if let Some(package) = spec.source_sha256.as_deref().and_then(blob_id) {
            self.add(tenant.as_str(), package, Kind::Code);
        }
        if let Some(blob) = spec.files_sha256.as_deref().and_then(blob_id) {
            self.add_mention(
                tenant.as_str(),
                Mention {
                    blob,
                    is_file_list: true,
                },
                Kind::Other,
            );
            match is_active {
                true => self.active_lists.insert(blob),
                false => self.ended_lists.insert(blob),
            };
        }
    }

    fn add_state(mut self, state: State) -> io::Result<Self> {
        for run in state.runs().values() {
            // A pipeline uploads an input once, and may pass it to further steps.
            let step = state.pipelines().steps.get(&run.id);
            let is_active = state.live().contains(&run.id)
                || step.is_some_and(|step| state.live().contains(&step.pipeline));
            self.add_spec(&run.tenant, &run.spec, is_active);
            if let Some(code) = run.spec.source_sha256.as_deref().and_then(blob_id)
                && let Some(runs) = self.runs.get_mut(&code)
            {
                runs.insert(run.id.to_string(), run.tenant.to_string());
            }
        }
        for (key, schedule) in state.schedules() {
            self.add_spec(&key.tenant, &schedule.spec, true);
        }
        for deployment in state.deployments().values() {
            for service in deployment.startable_services() {
                self.add_spec(&deployment.tenant, &service.run, true);
            }
            for release in deployment
                .releases
                .values()
                .filter(|release| release.spec.service().is_none())
            {
                self.add_spec(&deployment.tenant, &release.spec.validation(), true);
            }
        }
        let mut encoded = Vec::new();
        coordinator_replica::write_state(&mut encoded, &state.into_file_referrers())
            .map_err(io::Error::other)?;
        for mention in find_mentions(&encoded) {
            self.add_mention("", mention, Kind::Other);
        }
        Ok(self)
    }

    fn add_list(&mut self, tenants: &BTreeSet<String>, content: &[u8]) {
        for mention in find_mentions(content) {
            for tenant in tenants {
                self.add(tenant, mention.blob, Kind::Other);
            }
        }
    }
}

impl Collector {
    /// Finds every reference that exists for the whole duration of the call.
    pub(super) fn references(&self) -> BoxFuture<'_, Result<References, CollectError>> {
        self.trace_references(Vec::new())
    }

    /// Like [`Self::references`], and also records which runs refer to the given files.
    pub(super) fn trace_references(
        &self,
        traced: Vec<BlobId>,
    ) -> BoxFuture<'_, Result<References, CollectError>> {
        let empty = References {
            runs: traced
                .into_iter()
                .map(|file| (file, BTreeMap::new()))
                .collect(),
            ..References::default()
        };
        Box::pin(async move {
            // Read the state before and after the database, because references move in both directions.
            let mut found = self.scan_state(empty).await?;
            let mut visit = |row: MentioningRow| {
                let (kind, tenant) = (Kind::of(&row), self.tenant_of(&row));
                for &mention in &row.mentions {
                    if let Some(runs) = found.runs.get_mut(&mention.blob)
                        && let Some(run) = run_of(&row)
                    {
                        runs.insert(run.to_owned(), tenant.clone());
                    }
                    found.add_mention(&tenant, mention, kind);
                    if mention.is_file_list && row.source == ARCHIVE {
                        found.ended_lists.insert(mention.blob);
                    }
                }
            };
            self.tracking.scan_mentions(&mut visit).await?;
            for registered in registry::all(&self.tracking).await? {
                found.add_manifest(&registered.tenant, &registered.version.sha256);
            }
            let mut found = self.scan_state(found).await?;
            // Read one manifest at a time, because each can take hundreds of megabytes.
            for (manifest, tenants) in std::mem::take(&mut found.manifests) {
                let files = manifests::stored_files(&self.blobs, &manifest).await?;
                for file in files.into_iter().chain(blob_id(&manifest)) {
                    tenants
                        .iter()
                        .for_each(|tenant| found.add(tenant, file, Kind::Data));
                }
            }
            for list in found.ended_lists.difference(&found.active_lists) {
                found.lists.remove(list);
            }
            let read = |(list, tenants): (BlobId, BTreeSet<String>)| async move {
                (tenants, self.read_list(list).await)
            };
            let lists = futures::stream::iter(std::mem::take(&mut found.lists));
            let mut lists = lists.map(read).buffer_unordered(CONCURRENT_READS);
            while let Some((tenants, content)) = lists.next().await {
                match content {
                    Ok(content) => found.add_list(&tenants, &content),
                    // No copy exists anywhere, so nobody can reach a file through this list.
                    Err(BlobError::NotFound(_)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(found)
        })
    }

    async fn scan_state(&self, found: References) -> Result<References, BlobError> {
        let driver = self.driver.clone();
        let scan = tokio::task::spawn_blocking(move || found.add_state(driver.read(State::clone)));
        Ok(scan.await.map_err(io::Error::from)??)
    }

    /// Falls back to the state, because earlier releases did not store the tenant of a run in the database.
    fn tenant_of(&self, row: &MentioningRow) -> String {
        let run = row
            .owner
            .split('.')
            .next()
            .filter(|_| row.tenant.is_empty());
        let run = run.and_then(|run| run.parse::<RunId>().ok());
        let tenant = run.and_then(|run| {
            self.driver
                .read(|state| Some(state.runs().get(&run)?.tenant.to_string()))
        });
        tenant.unwrap_or_else(|| row.tenant.clone())
    }

    async fn read_list(&self, list: BlobId) -> Result<Vec<u8>, BlobError> {
        let mut chunks = self.blobs.get(&hex(&list)).await?;
        let mut content = Vec::new();
        while content.len() <= MAX_LIST_BYTES
            && let Some(chunk) = chunks.try_next().await?
        {
            content.extend_from_slice(&chunk);
        }
        Ok(content)
    }
}
