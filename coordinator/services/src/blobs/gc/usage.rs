//! Measures what each tenant stores, and checks storage quotas.

use super::collector::{CollectError, Collector, Measured, RECEIPT_BYTES, lock};
use coordinator_core::state::State;
use platform_proto::http::{FileTotal, StorageUsage, TenantStorage};
use platform_spec::TenantName;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Quota checks reuse a measurement for this many times as long as it took, which bounds their load.
const REUSE_FACTOR: u32 = 20;
/// How long a quota check waits for a new measurement before it uses the previous one.
const MEASUREMENT_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct QuotaExceeded {
    /// The tenant that has the quota: the one that was checked, or one above it.
    pub tenant: TenantName,
    pub used_bytes: u64,
    pub quota_bytes: u64,
}

/// Adds up the bytes of a tenant and of those below it.
fn used_bytes(state: &State, bytes: &BTreeMap<String, u64>, tenant: &TenantName) -> u64 {
    let below = state.tenants().descendants(tenant);
    below
        .iter()
        .chain([tenant])
        .filter_map(|name| bytes.get(name.as_str()))
        .sum()
}

impl Collector {
    /// Measures the usage of all tenants.
    pub async fn usage(&self) -> Result<StorageUsage, CollectError> {
        let _measuring = self.measuring.lock().await;
        self.measure().await
    }

    async fn measure(&self) -> Result<StorageUsage, CollectError> {
        let started = Instant::now();
        let records = self.records().await?;
        let references = self.references().await?;
        let listing = self.list().await?;
        let (mut stored, mut unreferenced) = (FileTotal::default(), FileTotal::default());
        for (file, listed) in &listing {
            if references.all.contains_key(file) {
                stored.count(listed.size_bytes);
            } else if listed.size_bytes != RECEIPT_BYTES {
                stored.count(listed.size_bytes);
                unreferenced.count(listed.size_bytes);
            }
        }
        let (mut kinds, mut bytes) = (BTreeMap::new(), BTreeMap::<String, u64>::new());
        for (tenant, files) in references.by_tenant {
            let mut totals = BTreeMap::<String, FileTotal>::new();
            for (file, kind) in files {
                if let Some(listed) = listing.get(&file) {
                    totals
                        .entry(kind.words().0.to_owned())
                        .or_default()
                        .count(listed.size_bytes);
                }
            }
            bytes.insert(
                tenant.clone(),
                totals.values().map(|total| total.bytes).sum(),
            );
            kinds.insert(tenant, totals);
        }
        let usage = self.driver.read(|state| {
            let tenants = state.tenants().keys().map(|tenant| TenantStorage {
                tenant: tenant.to_string(),
                kinds: kinds.remove(tenant.as_str()).unwrap_or_default(),
                used_bytes: used_bytes(state, &bytes, tenant),
                quota_bytes: state.storage().quota_bytes.get(tenant).copied(),
            });
            StorageUsage {
                tenants: tenants.collect(),
                stored: Some(stored),
                unreferenced: Some(unreferenced),
                warning: records
                    .check(state.storage())
                    .err()
                    .map(|cause| cause.to_string()),
            }
        });
        let expires = Some(Instant::now() + started.elapsed() * REUSE_FACTOR);
        *lock(&self.measured) = Measured { bytes, expires };
        Ok(usage)
    }

    async fn refresh(self: Arc<Self>) {
        let Ok(_measuring) = self.measuring.try_lock() else {
            return;
        };
        if let Err(error) = self.measure().await {
            tracing::warn!(%error, "failed to measure storage; quotas use the previous figures");
            lock(&self.measured).expires = Some(Instant::now() + MEASUREMENT_WAIT * REUSE_FACTOR);
        }
    }

    /// Checks that a tenant is below its quota and has room for `size_bytes`. Never waits long for the database or
    /// the bucket, so that runs can be submitted while those are down.
    pub async fn check_quota(
        self: &Arc<Self>,
        tenant: &TenantName,
        size_bytes: u64,
    ) -> Result<(), QuotaExceeded> {
        let quotas: Vec<(TenantName, u64)> = self.driver.read(|state| {
            let lineage = std::iter::successors(Some(tenant), |name| {
                state.tenants().get(*name)?.parent.as_ref()
            });
            lineage
                .filter_map(|name| Some((name.clone(), *state.storage().quota_bytes.get(name)?)))
                .collect()
        });
        if !quotas.is_empty() && lock(&self.measured).expires < Some(Instant::now()) {
            let _ = timeout(MEASUREMENT_WAIT, tokio::spawn(Arc::clone(self).refresh())).await;
        }
        for (tenant, quota_bytes) in quotas {
            let used_bytes = self
                .driver
                .read(|state| used_bytes(state, &lock(&self.measured).bytes, &tenant));
            if used_bytes.saturating_add(size_bytes.max(1)) > quota_bytes {
                return Err(QuotaExceeded {
                    tenant,
                    used_bytes,
                    quota_bytes,
                });
            }
        }
        Ok(())
    }
}
