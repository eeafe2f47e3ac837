//! Cost that the platform avoided in a quarter. Measured and assumed savings are reported separately.

use super::{hours, pluralize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Cost that the platform avoided. Amounts are in millionths of the currency.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CostAvoided {
    /// Currency of the prices.
    pub currency: String,
    /// GPU time saved by runs that used a fraction of a GPU, in microseconds.
    pub shared_gpu_us: u64,
    /// Value of the saved GPU time, at the prices charged to those runs.
    pub sharing_micro: u64,
    /// Deployments by the platform.
    pub deployments: u64,
    /// Assumed extra cost of one manual deployment. If absent, deployments add no savings.
    pub per_deployment_micro: Option<u64>,
}

impl CostAvoided {
    fn deployments_micro(&self) -> u64 {
        let each = self.per_deployment_micro.unwrap_or(0);
        each.saturating_mul(self.deployments)
    }

    fn money(&self, micro: u64) -> String {
        let cents = micro.saturating_add(5_000) / 10_000;
        format!("{}.{:02} {}", cents / 100, cents % 100, self.currency)
    }

    pub(super) fn total(&self) -> String {
        self.money(self.sharing_micro.saturating_add(self.deployments_micro()))
    }

    /// Returns the name of each kind of saving, and a text with its amount and method.
    pub(super) fn parts(&self) -> [(&'static str, String); 2] {
        let sharing = format!(
            "{}. Runs that held a fraction of a GPU freed {:.1} GPU hours for other runs, valued at the prices that \
             those runs were charged. This assumes that each would have held a whole GPU for the same time.",
            self.money(self.sharing_micro),
            hours(self.shared_gpu_us),
        );
        let deployments = pluralize(self.deployments, "deployment");
        let manual = match self.per_deployment_micro {
            Some(each) => format!(
                "{}. {deployments} by the platform, each assumed to save {} of manual work.",
                self.money(self.deployments_micro()),
                self.money(each),
            ),
            None => format!(
                "not valued. {deployments} by the platform; the cost of a manual deployment was not specified."
            ),
        };
        [
            ("Shared GPUs (measured)", sharing),
            ("Deployments (assumed)", manual),
        ]
    }
}
