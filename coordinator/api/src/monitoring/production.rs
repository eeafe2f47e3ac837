//! Gauges of production replicas, and hiding the names of restricted deployments from a scrape.

use crate::server::{Identity, is_hidden};
use coordinator_core::deployments::Availability;
use coordinator_core::state::State;
use metrics::gauge;
use std::collections::{BTreeMap, BTreeSet};

/// The `model` label of hidden deployments. No deployment can have this name.
const RESTRICTED: &str = "(restricted)";

/// Returns the deployments whose names the caller must not learn.
pub(super) fn hidden_names(state: &State, identity: &Identity) -> BTreeSet<String> {
    state
        .deployments()
        .values()
        .map(|deployment| deployment.model.to_string())
        .filter(|name| is_hidden(state, identity, name))
        .collect()
}

/// Prometheus usually has a viewer's token, and must alert on hidden deployments too. Those of a tenant therefore share
/// one series, which reports the least available of them.
pub(super) fn record(state: &State, hidden: &BTreeSet<String>) {
    let mut series: BTreeMap<_, Availability> = BTreeMap::new();
    for deployment in state.deployments().values() {
        let Some(availability) = state.availability(deployment) else {
            continue;
        };
        let name = deployment.model.as_str();
        let model = if hidden.contains(name) {
            RESTRICTED
        } else {
            name
        };

        let worst = series
            .entry((&deployment.tenant, model))
            .or_insert(availability);
        if availability.health() > worst.health() {
            *worst = availability;
        }
    }

    for ((tenant, model), availability) in series {
        let labels = [("tenant", tenant.to_string()), ("model", model.to_owned())];
        gauge!("coordinator_production_replicas_ready", &labels).set(availability.ready);
        gauge!("coordinator_production_replicas_desired", &labels).set(availability.desired);
    }
}

/// Removes the series of hidden deployments from rendered metrics, such as those of engines and an embedded gateway.
pub(super) fn without_hidden(rendered: &str, hidden: &BTreeSet<String>) -> String {
    rendered
        .split_inclusive('\n')
        .filter(|line| model_label(line).is_none_or(|model| !hidden.contains(model)))
        .collect()
}

fn model_label(line: &str) -> Option<&str> {
    line.split(['{', ',', '}'])
        .find_map(|label| label.strip_prefix("model=\"")?.strip_suffix('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_the_series_of_hidden_deployments() {
        let public =
            "# TYPE calls counter\ncalls{model=\"churn-2\"} 1\ngpus{gpu_model=\"churn\"} 1\n";
        let private =
            "calls{model=\"churn\",version=\"1\"} 1\ntokens{user=\"ana\",model=\"churn\"} 1\n";
        let hidden = BTreeSet::from(["churn".to_owned()]);

        assert_eq!(
            without_hidden(&format!("{public}{private}"), &hidden),
            public
        );
    }
}
