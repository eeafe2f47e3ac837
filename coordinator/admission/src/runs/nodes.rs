//! What the nodes of a pool decide about a run: how many GPUs it gets where it does not say, and whether they
//! could ever hold it.

use super::fit;
use crate::context::Surroundings;
use crate::error::Refusal;
use crate::format::list;
use crate::hardware::NodeDescription;
use platform_spec::{MemberDemand, PoolName, WorkloadSpec, is_of_model};
use std::collections::BTreeSet;

/// The makes of a pool's nodes, each with how many there are.
pub(super) fn makes_of<'a>(
    around: Surroundings<'a>,
    pool: &PoolName,
) -> Vec<(&'a NodeDescription, u32)> {
    let makes = around.makes.get(pool).into_iter().flatten();
    makes.map(|(make, count)| (&**make, *count)).collect()
}

/// Why the nodes of a waiting run's first pool could never hold it, were they all empty. Admission refuses such a
/// run, but nodes change while it waits, or join after it.
pub fn never_fits(around: Surroundings<'_>, spec: &WorkloadSpec) -> Option<Refusal> {
    let pool = spec.pool.clone().unwrap_or_else(PoolName::default_pool);
    let makes = makes_of(around, &pool);
    let demand = around.policy.demand(spec);
    let mut judged = WorkloadSpec {
        precedes_nodes: false,
        ..spec.clone()
    };
    resolve_devices(around, &pool, &makes, &mut judged, &mut Vec::new())
        .and_then(|()| check_ever_fits(around, &pool, &makes, spec, &demand))
        .err()
}

/// Fills in how many GPUs a run gets, and refuses a kind of GPU that the pool lacks. Before there is any node, only what
/// the run itself says can be judged: [`default_gpus`] is asked again when the first joins.
pub(super) fn resolve_devices(
    around: Surroundings<'_>,
    pool: &PoolName,
    makes: &[(&NodeDescription, u32)],
    spec: &mut WorkloadSpec,
    defaulted: &mut Vec<String>,
) -> Result<(), Refusal> {
    let says_no_number = spec.gpus.is_none() && spec.gpu_share_milli.is_none();
    if spec.precedes_nodes {
        if says_no_number && names_a_kind(spec) {
            spec.gpus = Some(1);
            defaulted.push("gpus".to_owned());
        }
        return check_kind(spec);
    }
    if makes.is_empty() {
        let served: Vec<&str> = around.makes.keys().map(PoolName::as_str).collect();
        return Err(Refusal::refused(format!("pool {pool} has no nodes"))
            .allowed(if served.is_empty() {
                "no pool has nodes yet".to_owned()
            } else {
                list(served)
            })
            .hint(
                "choose another with --pool, or start an agent: platform agent --pool ".to_owned()
                    + pool.as_str(),
            ));
    }
    let mut models: Vec<&str> = makes
        .iter()
        .flat_map(|(make, _)| &make.devices)
        .map(|device| device.model.as_str())
        .collect();
    models.sort_unstable();
    models.dedup();
    if says_no_number {
        spec.gpus = Some(default_gpus(&models));
        defaulted.push("gpus".to_owned());
    }
    check_kind(spec)?;
    if let Some(model) = &spec.gpu_model
        && !models.iter().any(|present| is_of_model(present, model))
    {
        return Err(
            Refusal::refused(format!("GPU model {model:?} is not in pool {pool}"))
                .allowed(list(models))
                .hint("see the devices with: platform nodes list"),
        );
    }
    Ok(())
}

/// How many GPUs a run gets that does not say, in a pool with devices of these models.
pub fn default_gpus<T>(models: &[T]) -> u32 {
    u32::from(!models.is_empty())
}

fn names_a_kind(spec: &WorkloadSpec) -> bool {
    spec.gpu_memory_mib.is_some() || spec.gpu_model.is_some()
}

fn check_kind(spec: &WorkloadSpec) -> Result<(), Refusal> {
    if names_a_kind(spec) && spec.demand().devices == 0 {
        return Err(
            Refusal::invalid("a GPU model or GPU memory is asked for, but no GPU")
                .allowed("at least one GPU, or neither of the two")
                .hint("add --gpus 1"),
        );
    }
    Ok(())
}

/// The models to which a run is narrowed one after another, where quota is stated by model.
pub(super) fn models_to_try<'a>(
    around: Surroundings<'_>,
    pool: &PoolName,
    makes: &'a [(&NodeDescription, u32)],
    demand: &MemberDemand,
) -> BTreeSet<&'a str> {
    if demand.devices == 0 || !around.tenants.is_metered_by_model(pool) {
        return BTreeSet::new();
    }
    makes
        .iter()
        .flat_map(|(make, _)| &make.devices)
        .map(|device| device.model.as_str())
        .filter(|model| demand.accepts(model))
        .collect()
}

/// Passes where one of these models does, or where there is none to try; else says what is wrong with
/// the first.
pub(super) fn check_any<'a>(
    models: BTreeSet<&'a str>,
    check: impl Fn(&'a str) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let mut first_refusal = None;
    for model in models {
        match check(model) {
            Ok(()) => return Ok(()),
            Err(refusal) => first_refusal = first_refusal.or(Some(refusal)),
        }
    }
    first_refusal.map_or(Ok(()), Err)
}

/// Whether a pool's nodes could ever hold it; where quota is stated by model, on devices of one.
pub(super) fn check_ever_fits(
    around: Surroundings<'_>,
    pool: &PoolName,
    makes: &[(&NodeDescription, u32)],
    spec: &WorkloadSpec,
    demand: &MemberDemand,
) -> Result<(), Refusal> {
    fit::check_ever_fits(around.policy, pool, makes, spec, demand)?;
    let models = models_to_try(around, pool, makes, demand);
    check_any(models, |model| {
        fit::check_ever_fits(around.policy, pool, makes, spec, &demand.narrowed(model))
    })
}
