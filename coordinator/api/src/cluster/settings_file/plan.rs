//! Compares a settings file with the state, checks the changes on a copy, and traces each rejection to its line.

use super::document::{self, Entries, line_at};
use super::reader::{ReadOptions, error_at};
use super::visitor::{FileError, Visited};
use coordinator_admission::quotas::UsageLimits;
use coordinator_admission::{Rejection, RejectionKind, ensure, list};
use coordinator_core::declared::{
    AppliedSettings, PolicySettings, Setting, SettingChange, SettingId, SettingProblem, Settings,
    difference,
};
use coordinator_core::state::State;
use coordinator_services::time_zone;
use platform_spec::Policy;

/// Keeps the log entry well below the largest message between coordinators.
const MAX_CHANGES: usize = 20_000;
const MAX_MESSAGE_CHARS: usize = 600;
const MIN_RETENTION_MS: u64 = 1_000;

/// The platform to which a file is applied.
pub struct Target<'a> {
    pub state: &'a State,
    pub now_us: u64,
    /// Whether agents on other machines can join, which provisioned pools need.
    pub is_cluster: bool,
}

#[derive(Debug)]
pub struct Plan {
    pub changes: Vec<SettingChange>,
    /// What pruning adds to the changes, whether or not it was requested.
    pub omitted: Vec<SettingChange>,
    pub warnings: Vec<String>,
}

struct Planner<'a> {
    target: &'a Target<'a>,
    current: Settings,
    entries: Entries<'a>,
}

/// Returns the changes that a file makes. The message of a rejection starts with its line.
pub fn plan(target: &Target<'_>, text: &str, prune: bool) -> Result<Plan, Rejection> {
    try_plan(target, text, prune).map_err(|FileError { offset, rejection }| Rejection {
        kind: match rejection.kind {
            RejectionKind::Refused => RejectionKind::Refused,
            _ => RejectionKind::Invalid,
        },
        message: format!(
            "line {}: {}",
            line_at(text, offset),
            shorten(&rejection.message)
        ),
        allowed: rejection.allowed.as_deref().map(shorten),
        hint: rejection.hint.as_deref().map(shorten),
    })
}

fn shorten(text: &str) -> String {
    let text = text.replace(char::is_control, " ");
    match text.char_indices().nth(MAX_MESSAGE_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

fn try_plan(target: &Target<'_>, text: &str, prune: bool) -> Visited<Plan> {
    let planner = Planner {
        target,
        current: target.state.settings(),
        entries: document::parse(text)?,
    };
    planner.check_quota_references()?;

    let merged = planner.desired(false)?;
    let pruned = planner.desired(true)?;
    let desired = if prune { &pruned } else { &merged };
    let changes = difference(&planner.current, desired);
    if let Some(excess) = changes.get(MAX_CHANGES) {
        let rejection = Rejection::invalid(format!("too many changes: {}", changes.len()))
            .allowed(format!("up to {MAX_CHANGES} at once"))
            .hint("apply the file in parts");
        return Err(FileError {
            offset: planner.offset_of(&excess.id),
            rejection,
        });
    }
    let applied = planner
        .check(&changes)
        .map_err(|problem| planner.locate(*problem, desired, prune))?;

    let describe =
        |problem: &SettingProblem| format!("{}: {}", problem.id, problem.rejection.message);
    let mut warnings: Vec<String> = applied.warnings.iter().map(describe).collect();
    if prune {
        warnings.extend(planner.unremovable());
    }
    Ok(Plan {
        changes,
        omitted: difference(&merged, &pruned),
        warnings,
    })
}

impl Planner<'_> {
    fn offset_of(&self, id: &SettingId) -> usize {
        self.entries.get(id).map_or(0, |node| node.span().start)
    }

    /// These keys identify the entry, so [`Self::locate`] could not find their lines by leaving them out.
    fn check_quota_references(&self) -> Visited {
        for (id, node) in &self.entries {
            let SettingId::Quota(quota) = id else {
                continue;
            };
            for needed in [
                SettingId::Tenant(quota.tenant.clone()),
                SettingId::Pool(quota.pool.clone()),
            ] {
                if !self.current.contains_key(&needed) && !self.entries.contains_key(&needed) {
                    let kind = needed.kind();
                    let rejection = Rejection::invalid(format!("{needed} does not exist"))
                        .hint(format!("correct the name, or add a [[{kind}]] for it"));
                    return Err(error_at(
                        node.get_ref().get(kind).unwrap_or(node),
                        rejection,
                    ));
                }
            }
        }
        Ok(())
    }

    /// Returns all settings as they would be after applying the file.
    fn desired(&self, prune: bool) -> Visited<Settings> {
        let mut settings = self.current.clone();
        if prune {
            settings.retain(|id, _| {
                matches!(
                    id,
                    SettingId::Tenant(_) | SettingId::Pool(_) | SettingId::Policy
                )
            });
            for setting in settings.values_mut() {
                if let Setting::Tenant(tenant) = setting {
                    tenant.exceptions.clear();
                    tenant.owned_tags.clear();
                }
            }
        }

        for id in self.entries.keys() {
            self.read_into(
                &mut settings,
                id,
                ReadOptions {
                    prune,
                    cutoff: None,
                },
            )?;
        }
        Ok(settings)
    }

    /// Reads an entry in the form in which it would be stored, so that a second apply finds no difference.
    fn read_into(&self, settings: &mut Settings, id: &SettingId, options: ReadOptions) -> Visited {
        let current = self.current.get(id);
        let mut setting = document::read(id, &self.entries[id], current, options)?;
        match (&mut setting, current) {
            (Setting::Quota(quota), _)
                if quota.gpus.is_none() && quota.limits == UsageLimits::default() =>
            {
                settings.remove(id);
                return Ok(());
            }
            (Setting::Pool(pool), Some(Setting::Pool(current))) if pool.provisioning.is_none() => {
                pool.provisioning.clone_from(&current.provisioning);
            }
            (Setting::Policy(settings), _) => self.normalize_policy(&mut settings.policy),
            _ => {}
        }
        settings.insert(id.clone(), setting);
        Ok(())
    }

    fn normalize_policy(&self, policy: &mut Policy) {
        // Another version of the time zone database is not a change of the settings.
        let zone = &self.target.state.policy().time_zone;
        if policy.time_zone.name == zone.name {
            policy.time_zone = zone.clone();
        }

        // A file outlives the start of its scheduled prices, and must not bring the old prices back.
        let due = policy
            .scheduled_prices
            .partition_point(|price| price.from_us <= self.target.now_us);
        for price in policy.scheduled_prices.drain(..due) {
            policy
                .gpu_hour_price_micro
                .insert(price.gpu_model, price.price_per_gpu_hour_micro);
        }
    }

    fn check(&self, changes: &[SettingChange]) -> Result<AppliedSettings, Box<SettingProblem>> {
        for change in changes {
            let checked = match &change.after {
                Some(Setting::Policy(settings)) => self.check_policy(settings),
                Some(Setting::Pool(pool)) => ensure(
                    pool.provisioning.is_none() || self.target.is_cluster,
                    || {
                        Rejection::refused("a pool on a host cluster needs a coordinator with TLS")
                            .hint("create one with: platform coordinator init --address HOST:PORT")
                    },
                ),
                _ => Ok(()),
            };
            checked.map_err(|rejection| change.id.problem(rejection))?;
        }
        self.target.state.clone().with_settings(changes, "dry-run")
    }

    /// Makes the checks that the policy's own routes make before they propose a command.
    fn check_policy(&self, settings: &PolicySettings) -> Result<(), Rejection> {
        Policy::from_wire(
            (&settings.policy).into(),
            self.target.state.policy(),
            time_zone::look_up,
        )?;
        for (rule, period_ms) in settings.retention.enabled() {
            ensure(period_ms >= MIN_RETENTION_MS, || {
                Rejection::invalid(format!(
                    "a retention of {period_ms} ms for {} is too short",
                    rule.as_str()
                ))
                .allowed("at least 1s, or \"off\" to keep them forever")
            })?;
        }
        Ok(())
    }

    /// Finds the key that causes a rejection. The state's checks know only the entry, so this bisects for the shortest
    /// prefix of the entry that is rejected with the same message.
    fn locate(&self, problem: SettingProblem, desired: &Settings, prune: bool) -> FileError {
        let SettingProblem { id, mut rejection } = problem;
        let is_rejected = |cutoff: usize| {
            let mut settings = desired.clone();
            let options = ReadOptions {
                prune,
                cutoff: Some(cutoff),
            };
            self.read_into(&mut settings, &id, options).is_ok()
                && self
                    .check(&difference(&self.current, &settings))
                    .is_err_and(|other| {
                        other.id == id && other.rejection.message == rejection.message
                    })
        };
        let offsets = self
            .entries
            .get(&id)
            .map(document::offsets)
            .unwrap_or_default();
        let first = offsets.partition_point(|offset| !is_rejected(*offset));

        rejection.message = format!("{id}: {}", rejection.message);
        FileError {
            offset: offsets
                .get(first)
                .copied()
                .unwrap_or_else(|| self.offset_of(&id)),
            rejection,
        }
    }

    /// Describes what the file omits, but pruning cannot remove.
    fn unremovable(&self) -> Vec<String> {
        let built_in = State::default().settings();
        let mut warnings = Vec::new();
        let mut missing = Vec::new();
        for (id, setting) in &self.current {
            match (setting, self.entries.get(id)) {
                (Setting::Tenant(_) | Setting::Pool(_), None) if !built_in.contains_key(id) => {
                    missing.push(id.to_string())
                }
                (Setting::Pool(pool), Some(node))
                    if pool.provisioning.is_some()
                        && node.get_ref().get("provisioning").is_none() =>
                {
                    warnings.push(format!(
                        "{id}: provisioning cannot be removed; set max_nodes = 0 to end it"
                    ));
                }
                _ => {}
            }
        }

        if !missing.is_empty() {
            let names = shorten(&list(missing.iter().map(String::as_str)));
            warnings.push(format!("tenants and pools cannot be removed, because runs and bills refer to them. These stay: {names}"));
        }
        warnings
    }
}
