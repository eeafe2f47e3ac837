//! The command that applies a settings file.

use super::types::{Setting, SettingChange};
use crate::audit::{Record, changes};
use crate::settings::commands::SetPolicy;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::QUOTAS_LEVEL;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Makes all of the changes, or none. They are validated together, so their order does not matter.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ApplySettings {
    pub changes: Vec<SettingChange>,
}

impl CommandHandler for ApplySettings {
    fn feature_level(&self) -> u32 {
        let levels = self
            .changes
            .iter()
            .filter_map(|change| match &change.after {
                Some(Setting::Policy(settings)) => Some(
                    SetPolicy {
                        policy: Box::new(settings.policy.clone()),
                    }
                    .feature_level(),
                ),
                _ => None,
            });
        levels.fold(QUOTAS_LEVEL, u32::max)
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        // A late step can fail, so work on a copy.
        let applied = state
            .clone()
            .with_settings(&self.changes, actor)
            .map_err(|problem| problem.rejection)?;
        *state = applied.state;

        for change in &self.changes {
            let action = format!("settings.{}", change.id.kind());
            let detail = changes(
                &audited(change.before.as_ref()),
                &audited(change.after.as_ref()),
            );
            state.push_audit(actor, &action, change.id.subject(), detail.into_text());
        }
        Ok(applied.events)
    }

    fn subject(&self, _events: &[Event]) -> String {
        "settings".to_owned()
    }

    fn record(&self, _before: &State) -> Record {
        Record::default().with_list(
            "changed",
            self.changes.iter().map(|change| change.id.to_string()),
        )
    }
}

fn audited(setting: Option<&Setting>) -> Value {
    match setting {
        None => json!({}),
        Some(Setting::Tenant(tenant)) => json!(tenant),
        Some(Setting::Pool(pool)) => json!(pool),
        Some(Setting::Quota(quota)) => json!({"gpus": quota.gpus, "limits": quota.limits}),
        Some(Setting::Budget(budget)) => json!(budget),
        Some(Setting::Volume(volume)) => json!(volume),
        Some(Setting::Policy(settings)) => {
            // A time zone has hundreds of offsets. Its name is enough.
            let mut settings = settings.clone();
            settings.policy.time_zone.offsets.clear();
            json!(settings)
        }
    }
}
