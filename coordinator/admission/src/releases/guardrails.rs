//! Deployment guardrails. Each rule is a hard limit, requires a reason, or requires a second person's approval.
//!
//! As in [`crate::runs::resolve`], defaults are applied first, so a client cannot bypass a rule by omitting a field.
//! Cost tags and capacity are checked by regular run admission.

use super::request::{DeployRequest, Goal, ReleaseSpec, Threshold};
use super::scores::{ACCURACY, is_accuracy};
use super::service::{check_gateway_settings, check_max_body, check_unhealthy_timeout};
use crate::context::AdmissionContext;
use crate::error::Rejection;
use crate::hardware::NodeDescription;
use crate::runs::provisioned::check_max_nodes;
use platform_spec::{ANY_FRAMEWORK, Override, PoolName, ServingPolicy};

/// Example value of `--reason` shown in hints. A request that copies the example is rejected.
pub const EXAMPLE_REASON: &str =
    "the nightly scoring of all customers needs the feature table in memory";
/// Minimum length of `--reason`, which rules out placeholders such as "test" or "needed".
const MIN_REASON_LETTERS: usize = 12;
const MAX_REASON_BYTES: usize = 1_000;
/// Production needs two replicas, so that the failure of one is not an outage.
const MIN_PRODUCTION_REPLICAS: u32 = 2;
/// Defaults for a command without a GPU. No validation run measures it, and with a model's defaults two small apps
/// would fill a machine.
const APP_CPU_MILLI: u64 = 1_000;
const APP_MEMORY_MIB: u64 = 2_048;
/// Frameworks that run inference on a GPU if one is available. The others use only the CPU.
const GPU_FRAMEWORKS: [&str; 3] = ["pytorch", "tensorflow", "transformers"];
const FRAMEWORKS: [&str; 8] = [
    "lightgbm",
    "onnx",
    "pickle",
    "pytorch",
    "sklearn",
    "tensorflow",
    "transformers",
    "xgboost",
];

/// A model release that has passed the deployment rules, but may still need a second person's approval.
#[derive(Debug, Clone, PartialEq)]
pub struct AdmittedRelease {
    /// Spec with all defaults applied.
    pub spec: ReleaseSpec,
    /// Why the release needs approval. Empty if no approval is needed.
    pub needs_approval: Vec<String>,
    pub warnings: Vec<String>,
}

/// Applies defaults and checks every rule. `earlier_reasons` are the `--reason` texts of the model's past releases.
pub fn resolve<'a>(
    context: AdmissionContext<'_>,
    request: DeployRequest,
    earlier_reasons: impl Iterator<Item = &'a str>,
) -> Result<AdmittedRelease, Rejection> {
    let policy = &context.policy.serving;
    validate_request(&request)?;
    let spec = with_defaults(context, request);
    check_replicas(policy, spec.replicas)?;
    let pool = spec
        .request
        .pool
        .clone()
        .unwrap_or_else(PoolName::default_pool);
    check_max_nodes(
        context,
        &pool,
        "with one node for each replica, the release",
        spec.replicas,
    )?;
    let deviations = overrides_requiring_reason(policy, &spec);
    if !deviations.is_empty() {
        check_reason(spec.request.reason.as_deref(), &deviations, earlier_reasons)?;
    }
    let needs_approval = approval_reasons(&spec);
    let mut warnings = Vec::new();
    if !spec.request.bypass_pipeline
        && spec.service().is_none()
        && let Err(rejection) = check_score(&spec)
    {
        match spec.request.goal {
            Goal::Production => return Err(rejection),
            Goal::Staging => warnings.push(format!(
                "{}; this version cannot be promoted to production",
                rejection.message
            )),
        }
    }
    // Warn about a misleading accuracy score if the accuracy check is bypassed or replaced by another metric.
    if let Some(score) = &spec.request.score
        && let Some(flaw) = &score.flaw
        && (spec.request.bypass_pipeline || !is_accuracy(&score.metric))
    {
        warnings.push(format!(
            "{} v{} {flaw}",
            spec.request.model, spec.request.version
        ));
    }
    Ok(AdmittedRelease {
        spec,
        needs_approval,
        warnings,
    })
}

fn validate_request(request: &DeployRequest) -> Result<(), Rejection> {
    let overrides = &request.overrides;
    check_gateway_settings(request.timeout_ms, &request.cors_origins)?;
    check_max_body(request.max_body_bytes, request.service.as_deref())?;
    check_unhealthy_timeout(request.unhealthy_timeout_ms)?;
    if let Some(service) = &request.service {
        service.check(&request.model)?;
        if overrides.threshold.is_some() {
            return Err(
                Rejection::invalid("a service has no training metric to check")
                    .allowed("the overrides replicas, gpus, cpu and memory"),
            );
        }
    }
    if overrides.replicas == Some(0) {
        return Err(Rejection::invalid("invalid replica count: 0")
            .allowed("1 or more")
            .hint(format!(
                "to stop serving it: platform deployments stop {}",
                request.model
            )));
    }
    if overrides.cpu_milli == Some(0) || overrides.memory_mib == Some(0) {
        return Err(
            Rejection::invalid("a replica without CPU or memory cannot run")
                .allowed("more than 0, as in --override memory=32G"),
        );
    }
    let bound = overrides
        .threshold
        .as_ref()
        .map(|threshold| threshold.bound);
    if bound.is_some_and(|bound| !bound.is_finite()) {
        return Err(
            Rejection::invalid("the metric threshold is not a finite number")
                .allowed("a number, as in --override metric='rmse<=3.5'"),
        );
    }
    Ok(())
}

fn with_defaults(context: AdmissionContext<'_>, mut request: DeployRequest) -> ReleaseSpec {
    request.pool = request.pool.or_else(|| context.only_provisioned_pool());
    let policy = &context.policy.serving;
    let pool = request.pool.clone().unwrap_or_else(PoolName::default_pool);
    let shapes: Vec<&NodeDescription> = context
        .shapes
        .get(&pool)
        .into_iter()
        .flat_map(|shapes| shapes.keys().map(|shape| &**shape))
        .collect();
    let requested = &request.overrides;
    let replicas = requested.replicas.unwrap_or(policy.replicas);
    let has_devices = shapes.iter().any(|shape| !shape.devices.is_empty());
    let uses_gpus = has_devices && GPU_FRAMEWORKS.contains(&request.framework.as_str());
    let (gpus, image) = match &request.service {
        // A service runs a user's code, so the default image of runs applies to it.
        Some(service) => (
            service.default_gpus(),
            service
                .run
                .image
                .as_ref()
                .or(context.policy.default_image.as_ref()),
        ),
        None => (Some(if uses_gpus { policy.gpus } else { 0 }), None),
    };
    let (mut cpu_milli, mut memory_mib) = default_resources(policy, replicas, &shapes);
    if requested.gpus.or(gpus) == Some(0)
        && request
            .service
            .as_ref()
            .is_some_and(|service| service.routing.llm.is_none())
    {
        cpu_milli = cpu_milli.min(Some(APP_CPU_MILLI));
        memory_mib = memory_mib.min(Some(APP_MEMORY_MIB));
    }
    let threshold = default_threshold(policy);
    let mut overrides = Vec::new();
    let mut record = |key: &str, before: String, after: Option<String>| {
        let changed = after.filter(|after| *after != before);
        overrides.extend(changed.map(|after| Override {
            key: key.to_owned(),
            before,
            after,
        }));
    };
    let text = |value: Option<u64>, unit: &str| {
        value.map_or_else(
            || "what the node has to spare".to_owned(),
            |value| format!("{value}{unit}"),
        )
    };
    record(
        "replicas",
        policy.replicas.to_string(),
        requested.replicas.map(|n| n.to_string()),
    );
    record(
        "gpus",
        gpus.unwrap_or(0).to_string(),
        requested.gpus.map(|n| n.to_string()),
    );
    record(
        "cpu",
        text(cpu_milli, "m"),
        requested.cpu_milli.map(|n| text(Some(n), "m")),
    );
    record(
        "memory",
        text(memory_mib, "M"),
        requested.memory_mib.map(|n| text(Some(n), "M")),
    );
    record(
        "metric",
        threshold.to_string(),
        requested.threshold.as_ref().map(ToString::to_string),
    );
    ReleaseSpec {
        image: image.or(policy.image(&request.framework)).cloned(),
        replicas,
        gpus: requested.gpus.or(gpus),
        cpu_milli: requested.cpu_milli.or(cpu_milli),
        memory_mib: requested.memory_mib.or(memory_mib),
        threshold: requested.threshold.clone().unwrap_or(threshold),
        overrides,
        request,
    }
}

/// Returns the default quality threshold: the policy's minimum accuracy.
pub fn default_threshold(policy: &ServingPolicy) -> Threshold {
    Threshold {
        metric: ACCURACY.to_owned(),
        at_least: true,
        bound: policy.least_accuracy,
    }
}

/// Returns a replica's default CPU and memory. The largest node must fit the replicas of two releases, the old and the
/// new. If the policy's defaults are too large for that, replicas reserve no CPU or get less memory.
fn default_resources(
    policy: &ServingPolicy,
    replicas: u32,
    shapes: &[&NodeDescription],
) -> (Option<u64>, Option<u64>) {
    let peak_replicas = 2 * u64::from(replicas.max(1));
    let largest = |field: fn(&NodeDescription) -> u64| {
        shapes.iter().map(|shape| field(shape)).max().unwrap_or(0)
    };
    let cpu_milli = largest(|shape| shape.cpu_milli);
    let memory_mib = largest(|shape| shape.memory_mib);
    let has_cpu = cpu_milli >= policy.cpu_milli.saturating_mul(peak_replicas);
    (
        has_cpu.then_some(policy.cpu_milli),
        // The `+ 1` leaves one replica's worth of memory for other workloads on the node.
        Some(
            policy
                .memory_mib
                .min(memory_mib / (peak_replicas + 1))
                .max(1),
        ),
    )
}

/// Checks the hard limit on replicas, when a release is created or scaled.
pub fn check_replicas(policy: &ServingPolicy, replicas: u32) -> Result<(), Rejection> {
    if replicas <= policy.most_replicas {
        return Ok(());
    }
    Err(Rejection::refused(format!(
        "{replicas} replicas requested, but the maximum is {}",
        policy.most_replicas
    ))
    .allowed(format!("1 to {}", policy.most_replicas))
    .hint("this limit cannot be overridden; an administrator can raise it: platform policy set --serving max-replicas=N"))
}

fn overrides_requiring_reason(policy: &ServingPolicy, spec: &ReleaseSpec) -> Vec<String> {
    let requested = &spec.request.overrides;
    let mut deviations = Vec::new();
    let mut check = |key: &str, requested: Option<u64>, default: u64| {
        if let Some(requested) = requested.filter(|requested| *requested > default) {
            deviations.push(format!("{key}={requested} instead of {default}"));
        }
    };
    check(
        "replicas",
        requested.replicas.map(u64::from),
        policy.replicas.into(),
    );
    check("gpus", requested.gpus.map(u64::from), policy.gpus.into());
    check("cpu", requested.cpu_milli, policy.cpu_milli);
    check("memory", requested.memory_mib, policy.memory_mib);
    if let Some(threshold) = &requested.threshold {
        let is_stricter = threshold.metric == ACCURACY
            && threshold.at_least
            && threshold.bound >= policy.least_accuracy;
        if !is_stricter {
            deviations.push(format!(
                "{threshold} instead of {ACCURACY}>={}",
                policy.least_accuracy
            ));
        }
    }
    if spec.request.is_stateful && lacks_redundancy(spec) {
        deviations.push(format!(
            "one replica in production, as the {} is stateful",
            noun(spec)
        ));
    }
    deviations
}

fn noun(spec: &ReleaseSpec) -> &'static str {
    spec.service().map_or("model", |_| "service")
}

fn lacks_redundancy(spec: &ReleaseSpec) -> bool {
    spec.request.goal == Goal::Production && spec.replicas < MIN_PRODUCTION_REPLICAS
}

fn approval_reasons(spec: &ReleaseSpec) -> Vec<String> {
    let mut reasons = Vec::new();
    if lacks_redundancy(spec) && !spec.request.is_stateful {
        reasons.push(format!(
            "{} replica in production, and the {} is not stateful",
            spec.replicas,
            noun(spec)
        ));
    }
    if spec.request.bypass_pipeline {
        reasons.push("it is served without having been tried".to_owned());
    }
    reasons
}

/// Checks that `--reason` is given, has a valid length, and repeats neither the example nor an earlier reason.
pub fn check_reason<'a>(
    reason: Option<&str>,
    deviations: &[String],
    mut earlier: impl Iterator<Item = &'a str>,
) -> Result<(), Rejection> {
    let subject = deviations.join(", ");
    let example = format!("give a reason, such as: --reason \"{EXAMPLE_REASON}\"");
    let normalize = |text: &str| {
        text.split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .to_lowercase()
    };
    let given = normalize(reason.unwrap_or_default());
    if given.is_empty() {
        return Err(Rejection::refused(format!("{subject}: a reason is required")).hint(example));
    }
    let letters = given
        .chars()
        .filter(|character| character.is_alphabetic())
        .count();
    if letters < MIN_REASON_LETTERS || given.len() > MAX_REASON_BYTES {
        return Err(
            Rejection::refused(format!("{subject}: {given:?} is not a valid reason"))
                .allowed(format!(
                    "at least {MIN_REASON_LETTERS} letters and at most {MAX_REASON_BYTES} bytes"
                ))
                .hint(example),
        );
    }
    if given == normalize(EXAMPLE_REASON) {
        return Err(Rejection::refused(format!(
            "{subject}: the reason is copied from the example"
        ))
        .allowed("your own reason"));
    }
    if earlier.any(|before| normalize(before) == given) {
        return Err(Rejection::refused(format!(
            "{subject}: an earlier release gave the same reason"
        ))
        .allowed("a new reason that is specific to this release"));
    }
    Ok(())
}

/// Checks the training run's metric against the release's threshold.
fn check_score(spec: &ReleaseSpec) -> Result<(), Rejection> {
    let (model, version) = (&spec.request.model, spec.request.version);
    let threshold = &spec.threshold;
    let other = "to check a different metric: --override metric='rmse<=3.5' --reason WHY";
    let Some(score) = &spec.request.score else {
        return Err(Rejection::refused(format!(
            "{model} v{version} needs {threshold}, and the run that trained it logged no {}",
            threshold.metric
        ))
        .allowed(format!("a model whose run logged {}", threshold.metric))
        .hint(format!(
            "log it in the training script: run.log_metrics({{\"{}\": ...}}); {other}",
            threshold.metric
        )));
    };
    if let Some(flaw) = &score.flaw
        && is_accuracy(&score.metric)
    {
        return Err(Rejection::refused(format!("{model} v{version} {flaw}"))
            .allowed("an accuracy above the share of the largest class, and a recall above 0 for every class")
            .hint(
                "train a better version, or use a metric that suits rare classes: \
                 --override metric='balanced_accuracy>=0.7' --reason WHY",
            ));
    }
    if threshold.is_met_by(score.value) {
        return Ok(());
    }
    Err(Rejection::refused(format!(
        "{model} v{version} has {} {}, and needs {threshold}",
        score.metric, score.value
    ))
    .allowed(threshold.to_string())
    .hint(format!(
        "train a better version, or serve this one in staging; the last value that was logged counts, so log it again \
         after going back to earlier weights; {other}"
    )))
}

pub fn check_policy(policy: &ServingPolicy) -> Result<(), Rejection> {
    let is_known = |framework: &str| framework == ANY_FRAMEWORK || FRAMEWORKS.contains(&framework);
    if let Some(unknown) = policy.images.keys().find(|name| !is_known(name)) {
        return Err(Rejection::invalid(format!("unknown framework {unknown:?}"))
            .allowed(format!("{}, {ANY_FRAMEWORK}", FRAMEWORKS.join(", "))));
    }
    if let Some(image) = policy.images.values().find(|image| !is_image_name(image)) {
        return Err(Rejection::invalid(format!("invalid image {image:?}"))
            .allowed("such as registry.example/team/image@sha256:…"));
    }
    let is_valid = policy.replicas >= 1
        && policy.replicas <= policy.most_replicas
        && policy.most_replicas <= MAX_REPLICAS
        && policy.cpu_milli > 0
        && policy.memory_mib > 0
        && (0.0..=1.0).contains(&policy.least_accuracy)
        && policy.busy_percent <= MAX_BUSY_PERCENT
        && (MIN_APPROVAL_TIMEOUT_MS..=MAX_APPROVAL_TIMEOUT_MS).contains(&policy.approval_within_ms);
    if is_valid {
        return Ok(());
    }
    Err(Rejection::invalid("invalid serving settings").allowed(format!(
        "replicas from 1 to max-replicas, max-replicas up to {MAX_REPLICAS}; cpu and memory above 0; min-accuracy \
         from 0 to 1; approval-timeout from 1 min to 30 d; busy from 0 to {MAX_BUSY_PERCENT} %"
    )))
}

/// Highest replica utilization that autoscaling may target. Near 100 %, queueing delay grows without bound.
const MAX_BUSY_PERCENT: u32 = 95;
/// Checks an image name's length and characters only. The API and the agent validate the full syntax.
fn is_image_name(image: &str) -> bool {
    (1..=MAX_IMAGE_BYTES).contains(&image.len())
        && image.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Maximum length of an image name. It fits the longest repository, tag and digest.
const MAX_IMAGE_BYTES: usize = 512;
/// Upper bound of the `max-replicas` setting. A bound is needed because each replica is a separate run.
const MAX_REPLICAS: u32 = 1_000;
const MIN_APPROVAL_TIMEOUT_MS: u64 = 60 * 1000;
const MAX_APPROVAL_TIMEOUT_MS: u64 = 30 * 24 * 3_600 * 1000;
