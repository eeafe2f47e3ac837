//! Argument parsers for the serving commands.

use cli_client::parse::{cpus_milli, duration_ms, size_mib};
use cli_output::failure::Failure;
use cli_project::detect::Framework;
use platform_proto::http::{DeploymentOverrides, ServingPolicy};
use platform_spec::DeploymentAccess;

/// A parsed `--override` argument.
#[derive(Debug, Clone, PartialEq)]
pub enum ServingOverride {
    /// `replicas=3`.
    Replicas(u32),
    /// `gpus=2`.
    Gpus(u32),
    /// `cpu=8`, in millicores.
    Cpu(u64),
    /// `memory=64G`, in MiB.
    Memory(u64),
    /// A condition that a metric of the model must meet, such as `metric=rmse<=3.5`.
    Metric(String),
}

const KEYS: &str = "replicas=N, gpus=N, cpu=N, memory=SIZE, metric='KEY>=NUMBER'";

/// Parses a `KEY=VALUE` argument of `platform deploy --override`, such as `replicas=3`.
pub fn serving_override(text: &str) -> Result<ServingOverride, Failure> {
    let unknown = || Failure::usage(format!("invalid override `{text}`")).allowed(KEYS);
    let (key, value) = text.split_once('=').ok_or_else(unknown)?;
    let count = || {
        let invalid =
            || Failure::usage(format!("invalid number `{value}` for {key}")).allowed("0, 1, 2, …");
        value.trim().parse().map_err(|_| invalid())
    };
    match key.trim() {
        "replicas" => count().map(ServingOverride::Replicas),
        "gpus" => count().map(ServingOverride::Gpus),
        "cpu" => cpus_milli(value).map(ServingOverride::Cpu),
        "memory" => size_mib(value).map(ServingOverride::Memory),
        // Pass the condition on unchecked, because the server validates it.
        "metric" => Ok(ServingOverride::Metric(value.trim().to_owned())),
        _ => Err(unknown()),
    }
}

/// Converts overrides to their API form. The last value for a key wins.
pub fn serving_overrides(arguments: Vec<ServingOverride>) -> DeploymentOverrides {
    let mut overrides = DeploymentOverrides::default();
    for argument in arguments {
        match argument {
            ServingOverride::Replicas(count) => overrides.replicas = Some(count),
            ServingOverride::Gpus(count) => overrides.gpus = Some(count),
            ServingOverride::Cpu(milli) => overrides.cpu_milli = Some(milli),
            ServingOverride::Memory(mib) => overrides.memory_mib = Some(mib),
            ServingOverride::Metric(condition) => overrides.metric = Some(condition),
        }
    }
    overrides
}

/// A parsed setting of the serving policy.
#[derive(Debug, Clone, PartialEq)]
pub struct ServingSetting(ServingField);

#[derive(Debug, Clone, PartialEq)]
enum ServingField {
    Replicas(u32),
    MaxReplicas(u32),
    Gpus(u32),
    Cpu(u64),
    Memory(u64),
    MinAccuracy(f64),
    ApprovalTimeout(u64),
    BusyPercent(u32),
    Access(DeploymentAccess),
    StagingIdleTimeout(u64),
    /// An ML framework and the container image that serves its models. With `None`, replicas run without a container.
    Image(String, Option<String>),
}

/// Parses a serving setting such as `max-replicas=20`.
pub fn serving_setting(text: &str) -> Result<ServingSetting, Failure> {
    let unknown = || {
        Failure::usage(format!("invalid serving setting `{text}`")).allowed(
            "replicas=N, max-replicas=N, gpus=N, cpu=N, memory=SIZE, min-accuracy=0.75, approval-timeout=24h, \
             access=tenant, busy=70%, staging-idle-timeout=15m, image.FRAMEWORK=IMAGE, image.default=IMAGE",
        )
    };
    let (key, value) = text.split_once('=').ok_or_else(unknown)?;
    let count = || value.trim().parse::<u32>().map_err(|_| unknown());
    if let Some(framework) = key.trim().strip_prefix("image.") {
        // Resolve framework aliases. The server rejects unknown names.
        let known = Framework::parse(framework).map(Framework::name);
        let image = Some(value.trim().to_owned()).filter(|image| !image.is_empty());
        return Ok(ServingSetting(ServingField::Image(
            known.unwrap_or(framework).to_owned(),
            image,
        )));
    }
    let setting = match key.trim() {
        "replicas" => ServingField::Replicas(count()?),
        "max-replicas" | "most-replicas" => ServingField::MaxReplicas(count()?),
        "gpus" => ServingField::Gpus(count()?),
        "cpu" => ServingField::Cpu(cpus_milli(value)?),
        "memory" => ServingField::Memory(size_mib(value)?),
        "min-accuracy" | "least-accuracy" => {
            ServingField::MinAccuracy(value.trim().parse().map_err(|_| unknown())?)
        }
        "approval-timeout" | "approval-within" => {
            ServingField::ApprovalTimeout(duration_ms(value)?)
        }
        "access" => ServingField::Access(access(value)?),
        "busy" => {
            let percent = value.trim().trim_end_matches('%').trim_end();
            ServingField::BusyPercent(percent.parse().map_err(|_| unknown())?)
        }
        "staging-idle-timeout" | "staging-sleeps-after" => {
            ServingField::StagingIdleTimeout(duration_ms(value)?)
        }
        _ => return Err(unknown()),
    };
    Ok(ServingSetting(setting))
}

impl ServingSetting {
    pub fn apply(self, policy: &mut ServingPolicy) {
        match self.0 {
            ServingField::Replicas(count) => policy.replicas = count,
            ServingField::MaxReplicas(count) => policy.most_replicas = count,
            ServingField::Access(access) => policy.access = Some(access),
            ServingField::Gpus(count) => policy.gpus = count,
            ServingField::Cpu(milli) => policy.cpu_milli = milli,
            ServingField::Memory(mib) => policy.memory_mib = mib,
            ServingField::MinAccuracy(min) => policy.least_accuracy = min,
            ServingField::ApprovalTimeout(ms) => policy.approval_within_ms = ms,
            ServingField::BusyPercent(percent) => policy.busy_percent = percent,
            ServingField::StagingIdleTimeout(ms) => policy.staging_sleeps_after_ms = ms,
            ServingField::Image(framework, Some(image)) => {
                policy.images.insert(framework, image);
            }
            ServingField::Image(framework, None) => {
                policy.images.remove(&framework);
            }
        }
    }
}

/// Parses `tenant`, `all` or a list of tenants.
pub fn access(text: &str) -> Result<DeploymentAccess, Failure> {
    DeploymentAccess::parse(text).map_err(|_| {
        Failure::usage(format!("invalid access `{text}`")).allowed(DeploymentAccess::SYNTAX)
    })
}

/// Parses a duration, where 0 means never.
pub fn unhealthy_timeout_ms(text: &str) -> Result<u64, Failure> {
    match text.trim() {
        "0" | "0s" | "off" | "never" => Ok(0),
        duration => duration_ms(duration),
    }
}

/// Parses `NAME/vN` or `NAME/N`.
pub fn release(text: &str) -> Result<(String, u64), Failure> {
    let read = || {
        let (name, version) = text.rsplit_once('/')?;
        let version: u64 = version.strip_prefix('v').unwrap_or(version).parse().ok()?;
        (!name.is_empty() && version > 0).then(|| (name.to_owned(), version))
    };
    read().ok_or_else(|| {
        Failure::usage(format!("invalid release `{text}`"))
            .allowed("NAME/vN, such as churn/v3")
            .hint("list approval requests with: platform approvals list")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn serving_setting_requires_known_key_and_valid_value() {
        assert_eq!(
            serving_override("memory=64G"),
            Ok(ServingOverride::Memory(64 << 10))
        );
        assert_eq!(serving_override("cpu=0.5"), Ok(ServingOverride::Cpu(500)));
        let metric = serving_override("metric=rmse<=3.5");
        assert_eq!(metric, Ok(ServingOverride::Metric("rmse<=3.5".to_owned())));
        for invalid in [
            "memory",
            "ram=64G",
            "replicas=two",
            "replicas=-1",
            "memory=64",
        ] {
            let error = serving_override(invalid).unwrap_err();
            assert!(error.body.allowed.is_some(), "{invalid}: {error}");
        }
    }

    #[test]
    fn image_setting_resolves_aliases_and_clears_on_empty_value() {
        let mut policy = ServingPolicy {
            replicas: 2,
            most_replicas: 20,
            gpus: 1,
            cpu_milli: 4_000,
            memory_mib: 16_384,
            least_accuracy: 0.75,
            approval_within_ms: 86_400_000,
            busy_percent: 70,
            staging_sleeps_after_ms: 900_000,
            images: BTreeMap::new(),
            access: None,
        };
        for (text, images) in [
            (
                "image.scikit-learn=python:3.12",
                vec![("sklearn", "python:3.12")],
            ),
            (
                "image.default=python:3.13",
                vec![("default", "python:3.13"), ("sklearn", "python:3.12")],
            ),
            ("image.sklearn=", vec![("default", "python:3.13")]),
        ] {
            serving_setting(text).unwrap().apply(&mut policy);
            let actual = policy.images.iter();
            let actual: Vec<_> = actual
                .map(|(name, image)| (name.as_str(), image.as_str()))
                .collect();
            assert_eq!(actual, images, "{text}");
        }
    }

    #[test]
    fn parses_release_as_model_and_version() {
        assert_eq!(release("churn/v3"), Ok(("churn".to_owned(), 3)));
        assert_eq!(release("churn/3"), Ok(("churn".to_owned(), 3)));
        for invalid in ["churn", "/v3", "churn/v0", "churn/latest"] {
            assert!(release(invalid).is_err(), "{invalid}");
        }
    }
}
