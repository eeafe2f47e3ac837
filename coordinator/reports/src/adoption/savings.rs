//! The cost that the platform avoided in a quarter. The measured part and the assumed part stay apart.

use super::{hours, pluralize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Cost that the platform avoided. Amounts are in millionths of the currency.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CostAvoided {
    /// Currency of the prices.
    pub currency: String,
    /// GPU time that runs with a fraction of a GPU left to others, in microseconds.
    pub shared_gpu_us: u64,
    /// That time at the prices which the runs were charged.
    pub sharing_micro: u64,
    /// Deployments by the platform.
    pub deployments: u64,
    /// What one deployment by hand is assumed to cost more. Absent: no amount was given, and deployments are not valued.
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

    /// Each part with its name, and its amount and method.
    pub(super) fn parts(&self) -> [(&'static str, String); 2] {
        let sharing = format!(
            "{}. Runs that held a fraction of a GPU left {:.1} GPU hours to others, valued at the prices that \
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
