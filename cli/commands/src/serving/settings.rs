//! Values of the commands that serve models.

use cli_client::parse::{cpus_milli, duration_ms, size_mib};
use cli_output::failure::Failure;
use cli_project::detect::Framework;
use platform_proto::http::{DeploymentOverrides, ServingPolicy};

/// A default that a deployment leaves, as typed.
#[derive(Debug, Clone, PartialEq)]
pub enum ServingOverride {
    /// `replicas=3`.
    Replicas(u32),
    /// `gpus=2`.
    Gpus(u32),
    /// `cpu=8`, in thousandths.
    Cpu(u64),
    /// `memory=64G`, in MiB.
    Memory(u64),
    /// `metric=rmse<=3.5`.
    Metric(String),
}

const KEYS: &str = "replicas=N, gpus=N, cpu=N, memory=SIZE, metric='KEY>=NUMBER'";

/// `KEY=VALUE` of a default that may be left.
pub fn serving_override(text: &str) -> Result<ServingOverride, Failure> {
    let unknown =
        || Failure::usage(format!("`{text}` is no default that may be left")).allowed(KEYS);
    let (key, value) = text.split_once('=').ok_or_else(unknown)?;
    let count = || {
        let refuse =
            || Failure::usage(format!("`{value}` is no number for {key}")).allowed("0, 1, 2, …");
        value.trim().parse().map_err(|_| refuse())
    };
    match key.trim() {
        "replicas" => count().map(ServingOverride::Replicas),
        "gpus" => count().map(ServingOverride::Gpus),
        "cpu" => cpus_milli(value).map(ServingOverride::Cpu),
        "memory" => size_mib(value).map(ServingOverride::Memory),
        // The server reads the condition: it knows which there are.
        "metric" => Ok(ServingOverride::Metric(value.trim().to_owned())),
        _ => Err(unknown()),
    }
}

/// Overrides as the server takes them; of two for one key the last counts.
pub fn serving_overrides(typed: Vec<ServingOverride>) -> DeploymentOverrides {
    let mut overrides = DeploymentOverrides::default();
    for one in typed {
        match one {
            ServingOverride::Replicas(count) => overrides.replicas = Some(count),
            ServingOverride::Gpus(count) => overrides.gpus = Some(count),
            ServingOverride::Cpu(milli) => overrides.cpu_milli = Some(milli),
            ServingOverride::Memory(mib) => overrides.memory_mib = Some(mib),
            ServingOverride::Metric(condition) => overrides.metric = Some(condition),
        }
    }
    overrides
}

/// One setting of what deployments are made with, as typed.
#[derive(Debug, Clone, PartialEq)]
pub struct ServingSetting(ServingOf);

#[derive(Debug, Clone, PartialEq)]
enum ServingOf {
    Replicas(u32),
    MostReplicas(u32),
    Gpus(u32),
    Cpu(u64),
    Memory(u64),
    LeastAccuracy(f64),
    ApprovalWithin(u64),
    Busy(u32),
    StagingSleepsAfter(u64),
    /// Of a framework; none: it is served in processes.
    Image(String, Option<String>),
}

/// `max-replicas=20`.
pub fn serving_setting(text: &str) -> Result<ServingSetting, Failure> {
    let unknown = || {
        Failure::usage(format!("`{text}` is no setting of serving")).allowed(
            "replicas=N, max-replicas=N, gpus=N, cpu=N, memory=SIZE, min-accuracy=0.75, approval-timeout=24h, \
             busy=70%, staging-idle-timeout=15m, image.FRAMEWORK=IMAGE, image.default=IMAGE",
        )
    };
    let (key, value) = text.split_once('=').ok_or_else(unknown)?;
    let count = || value.trim().parse::<u32>().map_err(|_| unknown());
    if let Some(framework) = key.trim().strip_prefix("image.") {
        // The server knows which there are; by another name of one its own is meant.
        let known = Framework::parse(framework).map(Framework::name);
        let image = Some(value.trim().to_owned()).filter(|image| !image.is_empty());
        return Ok(ServingSetting(ServingOf::Image(
            known.unwrap_or(framework).to_owned(),
            image,
        )));
    }
    let setting = match key.trim() {
        "replicas" => ServingOf::Replicas(count()?),
        "max-replicas" | "most-replicas" => ServingOf::MostReplicas(count()?),
        "gpus" => ServingOf::Gpus(count()?),
        "cpu" => ServingOf::Cpu(cpus_milli(value)?),
        "memory" => ServingOf::Memory(size_mib(value)?),
        "min-accuracy" | "least-accuracy" => ServingOf::LeastAccuracy(value.trim().parse().map_err(|_| unknown())?),
        "approval-timeout" | "approval-within" => ServingOf::ApprovalWithin(duration_ms(value)?),
        "busy" => {
            let percent = value.trim().trim_end_matches('%').trim_end();
            ServingOf::Busy(percent.parse().map_err(|_| unknown())?)
        }
        "staging-idle-timeout" | "staging-sleeps-after" => ServingOf::StagingSleepsAfter(duration_ms(value)?),
        _ => return Err(unknown()),
    };
    Ok(ServingSetting(setting))
}

impl ServingSetting {
    /// Sets it.
    pub fn change(self, policy: &mut ServingPolicy) {
        match self.0 {
            ServingOf::Replicas(count) => policy.replicas = count,
            ServingOf::MostReplicas(count) => policy.most_replicas = count,
            ServingOf::Gpus(count) => policy.gpus = count,
            ServingOf::Cpu(milli) => policy.cpu_milli = milli,
            ServingOf::Memory(mib) => policy.memory_mib = mib,
            ServingOf::LeastAccuracy(least) => policy.least_accuracy = least,
            ServingOf::ApprovalWithin(ms) => policy.approval_within_ms = ms,
            ServingOf::Busy(percent) => policy.busy_percent = percent,
            ServingOf::StagingSleepsAfter(ms) => policy.staging_sleeps_after_ms = ms,
            ServingOf::Image(framework, Some(image)) => {
                policy.images.insert(framework, image);
            }
            ServingOf::Image(framework, None) => {
                policy.images.remove(&framework);
            }
        }
    }
}

/// `NAME/vN`, or `NAME/N`.
pub fn release(text: &str) -> Result<(String, u64), Failure> {
    let read = || {
        let (name, version) = text.rsplit_once('/')?;
        let version: u64 = version.strip_prefix('v').unwrap_or(version).parse().ok()?;
        (!name.is_empty() && version > 0).then(|| (name.to_owned(), version))
    };
    read().ok_or_else(|| {
        Failure::usage(format!("`{text}` is no release"))
            .allowed("NAME/vN, as in churn/v3")
            .hint("see them with: platform approvals list")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn an_override_is_one_that_there_is_with_a_value_that_it_takes() {
        assert_eq!(
            serving_override("memory=64G"),
            Ok(ServingOverride::Memory(64 << 10))
        );
        assert_eq!(serving_override("cpu=0.5"), Ok(ServingOverride::Cpu(500)));
        let metric = serving_override("metric=rmse<=3.5");
        assert_eq!(metric, Ok(ServingOverride::Metric("rmse<=3.5".to_owned())));
        for wrong in [
            "memory",
            "ram=64G",
            "replicas=two",
            "replicas=-1",
            "memory=64",
        ] {
            let refused = serving_override(wrong).unwrap_err();
            assert!(refused.body.allowed.is_some(), "{wrong}: {refused}");
        }
    }

    #[test]
    fn an_image_is_set_for_a_framework_by_any_of_its_names_and_removed_by_none() {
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
            serving_setting(text).unwrap().change(&mut policy);
            let found = policy.images.iter();
            let found: Vec<_> = found
                .map(|(name, image)| (name.as_str(), image.as_str()))
                .collect();
            assert_eq!(found, images, "{text}");
        }
    }

    #[test]
    fn a_release_is_a_model_and_its_version() {
        assert_eq!(release("churn/v3"), Ok(("churn".to_owned(), 3)));
        assert_eq!(release("churn/3"), Ok(("churn".to_owned(), 3)));
        for wrong in ["churn", "/v3", "churn/v0", "churn/latest"] {
            assert!(release(wrong).is_err(), "{wrong}");
        }
    }
}
