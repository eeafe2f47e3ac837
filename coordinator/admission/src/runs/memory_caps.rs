//! Caps on the GPU memory that the runs of one ML model may use: per GPU, and in total over all its active runs.

use crate::error::Rejection;
use crate::hardware::NodeDescription;
use platform_spec::datasets::Source;
use platform_spec::services::{default_deployment_name, hub_repository};
use platform_spec::{Policy, RankDemand, WorkloadSpec};
use std::collections::BTreeSet;

/// Returns the caps on total GPU memory that match one of the run's ML models, by exact name or `prefix*` pattern.
pub fn total_memory_caps<'a>(
    policy: &'a Policy,
    spec: &'a WorkloadSpec,
) -> impl Iterator<Item = (&'a str, u64)> {
    let weights = weight_names(spec);
    policy
        .gpu_memory_cap_sums_mib
        .iter()
        .filter(move |(pattern, _)| {
            let mut names = spec
                .model
                .iter()
                .chain(&spec.accounting.attached_models)
                .chain(&weights);
            names.any(|name| match pattern.strip_suffix('*') {
                Some(prefix) => name.starts_with(prefix),
                None => name.as_str() == pattern.as_str(),
            })
        })
        .map(|(pattern, cap_mib)| (pattern.as_str(), *cap_mib))
}

/// Returns the names of the registered models and Hugging Face models among a run's data sets.
pub fn attached_models(spec: &WorkloadSpec) -> Vec<String> {
    let mut names = BTreeSet::new();
    for input in spec.launch.data.values() {
        let name = match Source::parse(&input.source) {
            Ok(Source::Model { name, .. }) => Some(name),
            Ok(Source::Url(url)) if !url.starts_with("hf://datasets/") => {
                hub_repository(&url).map(str::to_owned)
            }
            _ => None,
        };
        if let Some(name) = name {
            names.extend([default_deployment_name(&name), name]);
        }
    }
    names.into_iter().collect()
}

/// Returns the names of the model and the adapter of a service that was admitted without [`attached_models`].
fn weight_names(spec: &WorkloadSpec) -> Vec<String> {
    if spec.serving.is_none() || !spec.accounting.attached_models.is_empty() {
        return Vec::new();
    }
    let name_of = |data_set: &str| match Source::parse(&spec.launch.data.get(data_set)?.source) {
        Ok(Source::Model { name, .. }) => Some(name),
        Ok(Source::Url(url)) => hub_repository(&url).map(str::to_owned),
        _ => None,
    };
    ["model", "adapter"]
        .into_iter()
        .filter_map(name_of)
        .flat_map(|name| [default_deployment_name(&name), name])
        .collect()
}

/// Returns the least total GPU memory that the run could occupy on the given nodes, or 0 if it uses no GPU.
pub fn min_memory_mib<'a>(
    shapes: impl Iterator<Item = &'a NodeDescription>,
    spec: &WorkloadSpec,
    demand: &RankDemand,
) -> u64 {
    let per_device = shapes
        .flat_map(|shape| &shape.devices)
        .filter(|device| demand.accepts(&device.model))
        .map(|device| demand.memory_on(device.memory_mib))
        .min()
        .unwrap_or(0);
    per_device
        .saturating_mul(demand.devices.into())
        .saturating_mul(spec.nodes.into())
}

/// Rejects a run that alone exceeds the cap on its ML model's total GPU memory, since it could never start.
pub fn check<'a>(
    policy: &Policy,
    shapes: impl Iterator<Item = &'a NodeDescription>,
    spec: &WorkloadSpec,
    demand: &RankDemand,
) -> Result<(), Rejection> {
    if policy.gpu_memory_cap_sums_mib.is_empty() {
        return Ok(());
    }
    let min_mib = min_memory_mib(shapes, spec, demand);
    let Some((pattern, cap_mib)) =
        total_memory_caps(policy, spec).find(|(_, cap_mib)| min_mib > *cap_mib)
    else {
        return Ok(());
    };
    let devices = u64::from(demand.devices).saturating_mul(spec.nodes.into());
    let per_device_mib = cap_mib / devices.max(1);
    Err(Rejection::refused(format!(
        "models {pattern} may hold {cap_mib} MiB of GPU memory in sum, and this run alone takes at least {min_mib} MiB"
    ))
    .allowed(format!("up to {cap_mib} MiB for the whole run"))
    .hint(format!(
        "request fewer GPUs, or less memory per GPU: --gpu-memory {per_device_mib}M"
    )))
}

/// Enforces the lowest per-GPU cap of the run's models. A larger explicit request is rejected; a larger default is reduced.
pub(super) fn resolve_memory_cap(
    policy: &Policy,
    shapes: &[(&NodeDescription, u32)],
    spec: &mut WorkloadSpec,
    defaulted: &mut Vec<String>,
) -> Result<(), Rejection> {
    let Some((cap, model)) = policy.lowest_gpu_memory_cap(spec) else {
        return Ok(());
    };
    // Compute the resources that the run would need if there were no cap.
    let demand = RankDemand {
        gpu_memory_ceiling_mib: None,
        ..policy.demand(spec)
    };
    if demand.devices == 0 {
        return Ok(());
    }
    match spec.gpu_memory_mib {
        Some(requested) if requested > cap => Err(Rejection::refused(format!(
            "model {model} may use at most {cap} MiB of each GPU, and {requested} MiB are asked for"
        ))
        .allowed(format!("up to {cap} MiB"))
        .hint(format!("add --gpu-memory {cap}M"))),
        // GPUs in a fallback pool may have less memory than the cap, so let the scheduler apply the cap.
        None if !spec.fallback_pools.is_empty() => Ok(()),
        Some(_) => Ok(()),
        None => {
            let max_mib = shapes
                .iter()
                .flat_map(|(shape, _)| &shape.devices)
                .filter(|device| demand.accepts(&device.model))
                .map(|device| demand.memory_on(device.memory_mib))
                .max()
                .unwrap_or(0);
            if max_mib > cap {
                spec.gpu_memory_mib = Some(cap);
                defaulted.push("gpu_memory_mib".to_owned());
            }
            Ok(())
        }
    }
}
