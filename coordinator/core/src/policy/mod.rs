//! Admission: one path that every submit takes, on the server, for the resolved spec.
//!
//! [`resolve`] fills in every default and then checks every rule, so that no client can pass a rule
//! by leaving a field out. It answers with everything at once: the resolved spec and what was
//! defaulted, or the first refusal, which says what was given, what is allowed and what to do.

pub mod accuracy;
pub mod arrays;
pub mod autoscale;
pub mod budgets;
pub mod canary;
pub mod finance;
mod fit;
mod form;
mod nodes;
mod pools;
pub(crate) mod priorities;
pub mod quotas;
pub mod scores;
pub mod serving;
mod sums;
mod tags;

use crate::model::{
    Makes, MemberDemand, Meter, NodeDescription, Policy, Pool, PoolName, Role, Tenant, TenantName,
    TenantTree, WorkloadSpec,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use fit::{Shortfall, explain_now, fits_beside, fits_empty, fits_now, fits_without};
pub(crate) use form::{ensure, spec_bytes};
pub use nodes::{default_gpus, never_fits};
pub use pools::unknown_pool;
pub use quotas::Standing;
pub use sums::{gpu_memory_sums, least_memory_mib};

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// For programs.
    pub kind: RefusalKind,
    /// What was wrong, with the value given. Lower case, no final dot.
    pub message: String,
    /// What would have been accepted.
    pub allowed: Option<String>,
    /// What to do next.
    pub hint: Option<String>,
}

/// Coarse class of a refusal; the API maps it to a status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalKind {
    /// The value itself is wrong.
    Invalid,
    /// A guardrail, quota or capacity says no.
    Refused,
    /// It names something that is not there.
    NotFound,
    /// It was right for a state that has passed.
    Conflict,
}

impl Refusal {
    /// A refusal of this kind.
    pub fn new(kind: RefusalKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            allowed: None,
            hint: None,
        }
    }

    /// An invalid value.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(RefusalKind::Invalid, message)
    }

    /// A rule says no.
    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(RefusalKind::Refused, message)
    }

    /// Adds what is allowed.
    pub fn allowed(mut self, allowed: impl Into<String>) -> Self {
        self.allowed = Some(allowed.into());
        self
    }

    /// Adds what to do next.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

/// What admission may look at: the parts of the state that rules speak of.
#[derive(Debug, Clone, Copy)]
pub struct Surroundings<'a> {
    /// Policy in force.
    pub policy: &'a Policy,
    /// Pools.
    pub pools: &'a BTreeMap<PoolName, Pool>,
    /// Makes of nodes in each pool that has any.
    pub makes: &'a BTreeMap<PoolName, Makes>,
    /// Every tenant.
    pub tenants: &'a TenantTree,
    /// Tenant to be charged.
    pub tenant: &'a Tenant,
    /// Role of who asks; absent where a spec that was admitted is looked at again, and where an entry
    /// of the log does not say.
    pub role: Option<Role>,
}

impl Surroundings<'_> {
    /// The same, asked by somebody of this role.
    pub fn asked_by(self, role: Option<Role>) -> Self {
        Self { role, ..self }
    }
}

/// A spec that has passed admission.
#[derive(Debug, Clone, PartialEq)]
pub struct Admitted {
    /// With every default filled in.
    pub spec: WorkloadSpec,
    /// Fields that a default filled in.
    pub defaulted: Vec<String>,
    /// Guardrails that warn.
    pub warnings: Vec<String>,
}

const LONGEST_NAME: usize = 128;
const LONGEST_URL: usize = 1024;

/// Fills in defaults and checks every rule.
pub fn resolve(around: Surroundings<'_>, mut spec: WorkloadSpec) -> Result<Admitted, Refusal> {
    form::check(&spec)?;
    let mut defaulted = Vec::new();
    // What serves a model has the image of its framework, or none.
    if spec.image.is_none()
        && spec.serving.is_none()
        && let Some(image) = &around.policy.default_image
    {
        spec.image = Some(image.clone());
        defaulted.push("image".to_owned());
    }
    let limit_ms = around.policy.runs.time_limit_ms;
    if spec.time_limit_ms.is_none() && spec.serving.is_none() && limit_ms.is_some() {
        spec.time_limit_ms = limit_ms;
        defaulted.push("time_limit_ms".to_owned());
    }
    let launch = spec.launch.check(spec.image.is_some());
    launch.map_err(|(wrong, allowed)| Refusal::invalid(wrong).allowed(allowed))?;
    pools::resolve(around, spec, defaulted)
}

/// The same where it is known that the spec is well-formed and that its pool is there, without a look
/// at those that it falls back on.
fn resolve_in_its_pool(
    around: Surroundings<'_>,
    mut spec: WorkloadSpec,
    mut defaulted: Vec<String>,
) -> Result<Admitted, Refusal> {
    let mut warnings = Vec::new();
    let pool = spec.pool.clone().unwrap_or_else(PoolName::default_pool);
    let makes = nodes::makes_of(around, &pool);
    // Once there is a node, a run that was submitted before any is judged like every other.
    spec.precedes_nodes &= around.makes.is_empty();
    nodes::resolve_devices(around, &pool, &makes, &mut spec, &mut defaulted)?;
    if spec.tenant.is_none() {
        spec.tenant = Some(around.tenant.name.clone());
    }
    priorities::resolve(around, &mut spec)?;
    warnings.extend(tags::check(around.policy, &spec)?);
    resolve_memory_cap(around.policy, &makes, &mut spec, &mut defaulted)?;
    let demand = around.policy.demand(&spec);
    if !spec.precedes_nodes {
        nodes::check_ever_fits(around, &pool, &makes, &spec, &demand)?;
    }
    sums::check(
        around.policy,
        makes.iter().map(|(make, _)| *make),
        &spec,
        &demand,
    )?;
    check_quota(around, &pool, &makes, &spec, &demand)?;
    Ok(Admitted {
        spec,
        defaulted,
        warnings,
    })
}

/// Whether this may name a container image. The API knows the whole grammar.
pub(crate) fn check_image(image: &str) -> Result<(), Refusal> {
    let is_blank = |letter: char| letter.is_control() || letter.is_whitespace();
    if image.is_empty() || image.starts_with('-') || image.chars().any(is_blank) {
        return Err(Refusal::invalid(format!("image {image:?} is not valid"))
            .allowed("an image reference without blanks, as in registry/name:tag"));
    }
    Ok(())
}

/// Whether packages may be bound to an index. Everybody reads the policy, and every agent passes it on.
pub(crate) fn check_package_index(packages: &str, url: &str) -> Result<(), Refusal> {
    let stem = packages.strip_suffix('*').unwrap_or(packages);
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if packages.is_empty()
        || packages.len() > LONGEST_NAME
        || stem.starts_with('-')
        || !stem.bytes().all(is_plain)
        || stem.contains("--")
    {
        return Err(
            Refusal::invalid(format!("{packages:?} names no Python packages")).allowed(
                "a name in lower-case letters, digits and single '-', or prefix*: acme-core, acme-*",
            ),
        );
    }
    let address = ["https://", "http://"]
        .iter()
        .find_map(|scheme| url.strip_prefix(scheme));
    let host = address.and_then(|address| address.split('/').next());
    if host.is_some_and(|host| host.contains('@')) {
        return Err(Refusal::invalid(format!(
            "the index for {packages} has a password, and everybody may read the policy"
        ))
        .hint(
            "let the nodes have it: in pip.conf, or in PIP_EXTRA_INDEX_URL with the same address",
        ));
    }
    let is_blank = |letter: char| letter.is_control() || letter.is_whitespace();
    if host.is_none_or(str::is_empty) || url.len() > LONGEST_URL || url.chars().any(is_blank) {
        return Err(Refusal::invalid(format!("{url:?} is no index of packages"))
            .allowed("the address of one, as in https://packages.example/simple"));
    }
    Ok(())
}

/// A model's cap binds what is asked, and also what would be given when nothing is asked.
fn resolve_memory_cap(
    policy: &Policy,
    makes: &[(&NodeDescription, u32)],
    spec: &mut WorkloadSpec,
    defaulted: &mut Vec<String>,
) -> Result<(), Refusal> {
    let Some((model, cap)) = spec
        .model
        .as_ref()
        .and_then(|model| Some((model, policy.gpu_memory_cap_mib(model)?)))
    else {
        return Ok(());
    };
    // What it would have without the cap.
    let demand = MemberDemand {
        gpu_memory_ceiling_mib: None,
        ..policy.demand(spec)
    };
    if demand.devices == 0 {
        return Ok(());
    }
    match spec.gpu_memory_mib {
        Some(asked) if asked > cap => Err(Refusal::refused(format!(
            "model {model} may use at most {cap} MiB of each GPU, and {asked} MiB are asked for"
        ))
        .allowed(format!("up to {cap} MiB"))
        .hint(format!("add --gpu-memory {cap}M"))),
        // The devices of another pool may have less than the cap: what is given of each is bound where
        // the run starts.
        None if !spec.fallback_pools.is_empty() => Ok(()),
        Some(_) => Ok(()),
        None => {
            let dearest = makes
                .iter()
                .flat_map(|(make, _)| &make.devices)
                .filter(|device| demand.accepts(&device.model))
                .map(|device| demand.memory_on(device.memory_mib))
                .max()
                .unwrap_or(0);
            if dearest > cap {
                spec.gpu_memory_mib = Some(cap);
                defaulted.push("gpu_memory_mib".to_owned());
            }
            Ok(())
        }
    }
}

/// A run that could not start even if its tenant held nothing is refused at once: above a ceiling, or
/// above the guarantee and not to be preempted, for what is borrowed must be there to give back.
fn check_quota(
    around: Surroundings<'_>,
    pool: &PoolName,
    makes: &[(&NodeDescription, u32)],
    spec: &WorkloadSpec,
    demand: &MemberDemand,
) -> Result<(), Refusal> {
    check_meter(around, pool.into(), spec)?;
    let models = nodes::models_to_try(around, pool, makes, demand);
    nodes::check_any(models, |model| {
        check_meter(around, Meter::of_model(pool, model), spec)
    })
}

/// [`check_quota`] on one meter.
fn check_meter(
    around: Surroundings<'_>,
    meter: Meter<'_>,
    spec: &WorkloadSpec,
) -> Result<(), Refusal> {
    let asked = spec.gpu_milli();
    let tenant = &around.tenant.name;
    // A line is set as a whole, so the hint names all of it.
    let raise = |flag: &str, name: &TenantName| {
        let line = quotas::line(around.tenants, name, meter);
        let part = |given: &str, value: Option<u64>| match value {
            _ if given == flag => format!(" {given} N"),
            Some(milli) => format!(" {given} {}", gpus(milli)),
            None => String::new(),
        };
        format!(
            "ask for less, or have it raised: platform quotas set {name} {}{}{}{}",
            meter.flags(),
            part("--gpus", line.map(|line| line.quota_milli)),
            part("--limit", line.and_then(|line| line.limit_milli)),
            part("--lend", line.and_then(|line| line.lend_milli)),
        )
    };
    match quotas::standing(around.tenants, meter, tenant, asked, |_| 0) {
        Standing::OverLimit {
            tenant: above,
            limit_milli,
            ..
        } => Err(Refusal::refused(format!(
            "{} GPUs are asked for, and tenant {above} has a limit of {} {meter}",
            gpus(asked),
            gpus(limit_milli)
        ))
        .allowed(format!("up to {} GPUs", gpus(limit_milli)))
        .hint(raise("--limit", &above))),
        Standing::Borrows { milli, .. } if !spec.preemptible => {
            let quota = asked.saturating_sub(milli);
            Err(Refusal::refused(format!(
                "{} GPUs are asked for, tenant {tenant} has a quota of {} {meter}, and a run that may not be preempted borrows nothing",
                gpus(asked),
                gpus(quota)
            ))
            .allowed(format!("up to {} GPUs, or a run that may be preempted", gpus(quota)))
            .hint(raise("--gpus", tenant)))
        }
        Standing::Guaranteed | Standing::Borrows { .. } => Ok(()),
    }
}

/// Thousandths as people write them: `1.5`.
pub fn gpus(milli: u64) -> String {
    if milli.is_multiple_of(1000) {
        (milli / 1000).to_string()
    } else {
        format!("{}.{:03}", milli / 1000, milli % 1000)
            .trim_end_matches('0')
            .to_owned()
    }
}

fn list<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    let items: Vec<&str> = items.into_iter().collect();
    if items.is_empty() {
        "none".to_owned()
    } else {
        items.join(", ")
    }
}

#[cfg(test)]
mod tests;
