//! Defaults and limits of deployments, which administrators set in the policy.

use super::access::DeploymentAccess;
use crate::InvalidValue;
use crate::images::check_image;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Key of the fallback entry in [`ServingPolicy::images`].
pub const ANY_FRAMEWORK: &str = "default";

/// Defaults and limits of deployments.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServingPolicy {
    /// Default number of replicas.
    pub replicas: u32,
    /// Maximum number of replicas of a release.
    pub most_replicas: u32,
    /// Whole GPUs for each replica, if the framework can use them.
    pub gpus: u32,
    /// CPU for each replica, in thousandths of a core.
    pub cpu_milli: u64,
    /// Memory for each replica, in MiB.
    pub memory_mib: u64,
    /// Minimum accuracy required for production.
    pub least_accuracy: f64,
    /// Time after which a request for approval expires.
    pub approval_within_ms: u64,
    /// Replica load that autoscaling aims for, in percent. 0: the number of replicas is fixed.
    pub busy_percent: u32,
    /// Time without requests after which the replicas of a staged release are stopped until the next request. 0: never.
    pub staging_sleeps_after_ms: u64,
    /// Container image on which the environment of a model is built, by framework. `default` applies to all others.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<String, String>,
    /// Default access of deployments. Unchanged if omitted. Responses include it only on request, and omit `all`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<DeploymentAccess>,
}

impl ServingPolicy {
    /// Validates a client's settings, and keeps those of `before` that older clients do not send.
    pub(super) fn replacing(mut self, before: &Self) -> Result<Self, InvalidValue> {
        self.images
            .values()
            .try_for_each(|image| check_image(image))?;

        let access = self.access.or_else(|| before.access.clone());
        self.access = access.filter(|access| *access != DeploymentAccess::All);
        Ok(self)
    }

    /// Returns the base image for serving models of `framework`.
    pub fn image(&self, framework: &str) -> Option<&String> {
        let named = self.images.get(framework);
        named.or_else(|| self.images.get(ANY_FRAMEWORK))
    }
}

impl Default for ServingPolicy {
    /// With two replicas, a deployment survives the loss of one. The default CPU and memory suit models of a few GB.
    fn default() -> Self {
        Self {
            replicas: 2,
            most_replicas: 20,
            gpus: 1,
            cpu_milli: 4_000,
            memory_mib: 16 * 1024,
            least_accuracy: 0.75,
            approval_within_ms: 24 * 3_600 * 1000,
            busy_percent: 70,
            staging_sleeps_after_ms: 15 * 60 * 1000,
            images: BTreeMap::new(),
            access: None,
        }
    }
}

/// A setting that differs from the default of the policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "OverrideView")]
pub struct Override {
    /// Name of the setting.
    pub key: String,
    /// Default value.
    pub before: String,
    /// Value in use.
    pub after: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_access_stays_if_omitted_and_is_removed_by_all() {
        let with = |access| ServingPolicy {
            access: DeploymentAccess::parse(access).ok(),
            ..ServingPolicy::default()
        };
        let before = with("tenant");

        assert_eq!(
            ServingPolicy::default().replacing(&before),
            Ok(with("tenant"))
        );
        assert_eq!(with("all").replacing(&before), Ok(ServingPolicy::default()));
    }
}
