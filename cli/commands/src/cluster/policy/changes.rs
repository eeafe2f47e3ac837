//! The flags of `platform policy set` and `platform policy test`, and how they modify a policy.

use super::entries::edit;
use super::finance::FinanceChanges;
use crate::serving::settings::{ServingSetting, serving_setting};
use clap::Args;
use cli_client::parse::{self, OptionalDuration, priorities};
use cli_output::failure::Failure;
use cli_project::dependencies::{self, normalise_package_name};
use platform_proto::http::{PolicyView, PriorityClassView, ScheduledPriceView, TagRule};
use platform_spec::{HostResource, Zone};

/// Requested changes to the policy.
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub struct PolicyChanges {
    /// Require a cost tag, optionally with its allowed values: team, team=nlp,vision
    #[arg(long = "require-tag", value_name = "KEY[=VALUES]", value_parser = parse::tag_rule)]
    pub require_tags: Vec<(String, Vec<String>)>,
    /// Stop requiring a cost tag
    #[arg(long = "no-require-tag", value_name = "KEY")]
    pub no_require_tags: Vec<String>,
    /// How to handle a missing required tag
    #[arg(long, value_name = "MODE", value_parser = ["off", "warn", "enforce"])]
    pub tag_mode: Option<String>,
    /// Maximum GPU memory per device for a model: bert=20G, 'bert*=20G'
    #[arg(long = "gpu-memory-cap", value_name = "MODEL=SIZE", value_parser = parse::model_size)]
    pub caps: Vec<(String, u64)>,
    /// Remove a per-device GPU memory cap
    #[arg(long = "no-gpu-memory-cap", value_name = "MODEL")]
    pub no_caps: Vec<String>,
    /// Maximum total GPU memory across all runs of a model: 'bert*=160G'
    #[arg(long = "gpu-memory-cap-sum", value_name = "MODEL=SIZE", value_parser = parse::model_size)]
    pub cap_sums: Vec<(String, u64)>,
    /// Remove a total GPU memory cap
    #[arg(long = "no-gpu-memory-cap-sum", value_name = "MODEL")]
    pub no_cap_sums: Vec<String>,
    /// Memory reserved for the driver on each shared GPU: 1536M, or 0 for none
    #[arg(long = "gpu-memory-reserve", value_name = "SIZE", value_parser = parse::size_or_zero_mib)]
    pub gpu_memory_reserve_mib: Option<u64>,
    /// Price of a GPU-hour by GPU model: A100-80G=2.50
    #[arg(long = "price", value_name = "GPU=MONEY", value_parser = parse::model_money)]
    pub prices: Vec<(String, u64)>,
    /// Remove a price, so that the default price applies
    #[arg(long = "no-price", value_name = "GPU")]
    pub no_prices: Vec<String>,
    /// Effective time of the price that --price adds or --no-price removes; 2027-01-01 means the start of that day in
    /// the platform's time zone [default: now]
    #[arg(long = "from", value_name = "WHEN", value_parser = parse::date_text, conflicts_with = "default_price")]
    pub prices_from: Option<String>,
    /// Price of a GPU-hour for GPU models without their own price
    #[arg(long, value_name = "MONEY", value_parser = parse::money_micro)]
    pub default_price: Option<u64>,
    /// Hourly price of a CPU core that a run reserves with --cpus; 0 makes it free: 0.04
    #[arg(long, value_name = "MONEY", value_parser = parse::money_micro)]
    pub cpu_price: Option<u64>,
    /// Hourly price of a GiB that a run reserves with --memory; 0 makes it free: 0.005
    #[arg(long, value_name = "MONEY", value_parser = parse::money_micro)]
    pub memory_price: Option<u64>,
    /// Currency of every price
    #[arg(long, value_name = "CODE")]
    pub currency: Option<String>,
    /// Time zone of days and months for costs, budgets and prices: Europe/Berlin, UTC
    #[arg(long, value_name = "ZONE")]
    pub time_zone: Option<String>,
    /// Discounts, cost centres and shared cost.
    #[command(flatten)]
    pub finance: FinanceChanges,
    /// Minimum runtime before a run can be preempted: 30s
    #[arg(long = "min-runtime", alias = "minimum-run", value_name = "TIME", value_parser = parse::duration_ms)]
    pub minimum_run_ms: Option<u64>,
    /// Half-life of a tenant's past usage in fair-share ordering: 24h
    #[arg(long = "fair-share-half-life", value_name = "TIME", value_parser = parse::duration_or_zero_ms)]
    pub fair_share_half_life_ms: Option<u64>,
    /// Time that a run waits for capacity before devices are reserved for it: 5m
    #[arg(long = "reservation-after", value_name = "TIME", value_parser = parse::duration_ms)]
    pub reservation_after_ms: Option<u64>,
    /// Time limit for runs that do not set one: 24h, or off
    #[arg(long, value_name = "TIME", value_parser = parse::optional_duration)]
    pub default_time_limit: Option<OptionalDuration>,
    /// Maximum size of the outputs that a node uploads per attempt: 1G
    #[arg(long = "outputs-limit", value_name = "SIZE", value_parser = parse::size_bytes)]
    pub outputs_limit_bytes: Option<u64>,
    /// The company's own project templates: /srv/templates, https://git.example/templates.git#COMMIT, or off
    #[arg(long, value_name = "PLACE")]
    pub templates: Option<String>,
    /// Average utilization, in percent, below which a GPU counts as idle: 5
    #[arg(long = "idle-below", value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=50))]
    pub idle_below_percent: Option<u32>,
    /// Warn a run after all its GPUs have been idle this long: 30m, or off
    #[arg(long, value_name = "TIME", value_parser = parse::optional_duration)]
    pub idle_warn_after: Option<OptionalDuration>,
    /// Stop a run after all its GPUs have been idle this long: 2h, or off
    #[arg(long, value_name = "TIME", value_parser = parse::optional_duration)]
    pub idle_stop_after: Option<OptionalDuration>,
    /// Maximum time for which `platform runs justify` can exempt a run from the idle GPU rules: 24h
    #[arg(long = "max-idle-exemption", alias = "longest-justification", value_name = "TIME", value_parser = parse::duration_ms)]
    pub longest_justification_ms: Option<u64>,
    /// Delay before a failed run is retried, doubled after each failure: 5s
    #[arg(long = "retry-wait", value_name = "TIME", value_parser = parse::duration_ms)]
    pub retry_wait_ms: Option<u64>,
    /// Maximum delay before a retry: 5m
    #[arg(long = "max-retry-wait", alias = "retry-wait-longest", value_name = "TIME", value_parser = parse::duration_ms)]
    pub retry_wait_longest_ms: Option<u64>,
    /// Image for runs that do not set one: registry.example/python:3.12, or empty for no container
    #[arg(long, value_name = "IMAGE")]
    pub default_image: Option<String>,
    /// Pin Python packages to one index, to prevent dependency confusion: 'acme-*=https://packages.example/simple'
    #[arg(long = "package-index", value_name = "PACKAGE=URL", value_parser = package_index)]
    pub package_indexes: Vec<(String, String)>,
    /// Unpin packages, so that they can come from any index configured for the node or run
    #[arg(long = "no-package-index", value_name = "PACKAGE")]
    pub no_package_indexes: Vec<String>,
    /// Defaults and limits for deployments: replicas=2, max-replicas=20, gpus=1, cpu=4, memory=16G, min-accuracy=0.75,
    /// approval-timeout=24h, access=all
    #[arg(long, value_name = "KEY=VALUE", value_parser = serving_setting)]
    pub serving: Vec<ServingSetting>,
    /// Response to a fault, named as in `platform nodes show`: xid-31=notify, 'xid-*=quarantine'
    #[arg(long = "on-fault", value_name = "FAULT=RESPONSE", value_parser = parse::key_value)]
    pub fault_responses: Vec<(String, String)>,
    /// Remove a fault's rule. The longest matching PREFIX* rule then applies; without one, the fault is only shown
    #[arg(long = "no-on-fault", value_name = "FAULT")]
    pub no_fault_responses: Vec<String>,
    /// Define a priority class; its restrictions apply to all priorities down to the next lower class: high=50,
    /// urgent=100:role=tenant-admin, burst=80:tenants=nlp,vision, patient=20:preempts=no
    #[arg(long = "priority-class", value_name = "NAME=N[:...]", value_parser = priorities::class)]
    pub priority_classes: Vec<(String, PriorityClassView)>,
    /// Remove a priority class; existing runs keep their priority
    #[arg(long = "no-priority-class", value_name = "NAME")]
    pub no_priority_classes: Vec<String>,
}

impl PolicyChanges {
    /// Rejects an empty set of changes, and `--from` without a price.
    pub fn check(&self) -> Result<(), Failure> {
        let has_price = !self.prices.is_empty()
            || !self.no_prices.is_empty()
            || self.cpu_price.or(self.memory_price).is_some();
        if self.prices_from.is_some() && !has_price {
            return Err(Failure::usage("--from requires a price change")
                .allowed("--from with --price, --no-price, --cpu-price or --memory-price"));
        }
        if *self == PolicyChanges::default() {
            return Err(
                Failure::usage("no changes were specified").hint("platform policy set --help")
            );
        }
        Ok(())
    }

    /// Returns `policy` with these changes applied.
    pub fn apply(mut self, mut policy: PolicyView, zone: &Zone) -> Result<PolicyView, Failure> {
        for (resource, price) in [
            (HostResource::Cpu, self.cpu_price),
            (HostResource::Memory, self.memory_price),
        ] {
            self.prices
                .extend(price.map(|price| (resource.sku().to_owned(), price)));
        }

        let rule = |(key, allowed)| (key, TagRule { allowed });
        let tags = self.require_tags.into_iter().map(rule);
        let required = &mut policy.required_tags;
        edit(required, "required tag", tags, self.no_require_tags)?;
        let caps = &mut policy.gpu_memory_caps_mib;
        edit(caps, "GPU-memory cap for", self.caps, self.no_caps)?;
        let sums = &mut policy.gpu_memory_cap_sums_mib;
        edit(
            sums,
            "total GPU-memory cap for",
            self.cap_sums,
            self.no_cap_sums,
        )?;
        if let Some(from) = &self.prices_from {
            let from_us = parse::date_us(from, zone)?;
            schedule_prices(&mut policy, zone, from_us, self.prices, &self.no_prices)?;
        } else {
            let prices = &mut policy.gpu_hour_price_micro;
            edit(prices, "price for", self.prices, self.no_prices)?;
        }
        let classes = policy.priority_classes.get_or_insert_default();
        let removed = self.no_priority_classes;
        edit(classes, "priority class", self.priority_classes, removed)?;
        let responses = policy.fault_responses.get_or_insert_default();
        let removed = self.no_fault_responses;
        edit(responses, "rule for fault", self.fault_responses, removed)?;
        let changes_indexes =
            !self.package_indexes.is_empty() || !self.no_package_indexes.is_empty();
        // Leave `package_indexes` unset unless it is needed, because older servers reject the field.
        if changes_indexes || policy.package_indexes.is_some() {
            let indexes = policy.package_indexes.get_or_insert_default();
            let removed = self.no_package_indexes.iter();
            let removed = removed.map(|packages| dependencies::normalise_package_name(packages));
            edit(indexes, "index for", self.package_indexes, removed)?;
        }
        if let Some(limit) = self.default_time_limit {
            policy.runs.get_or_insert_default().time_limit_ms = limit.ms();
        }
        if let Some(limit) = self.outputs_limit_bytes {
            policy.runs.get_or_insert_default().outputs_limit_bytes = Some(limit);
        }
        if let Some(location) = self.templates {
            let runs = policy.runs.get_or_insert_default();
            runs.templates = (location != "off").then_some(location);
        }
        if let Some(serving) = &mut policy.serving {
            for setting in self.serving {
                setting.apply(serving);
            }
        }
        self.finance.apply(&mut policy.finance)?;
        policy.time_zone = self.time_zone.or(policy.time_zone);
        set(&mut policy.tag_mode, self.tag_mode);
        set(&mut policy.default_gpu_hour_price_micro, self.default_price);
        set(&mut policy.currency, self.currency);
        set(&mut policy.minimum_run_ms, self.minimum_run_ms);
        set(
            &mut policy.fair_share_half_life_ms,
            self.fair_share_half_life_ms,
        );
        set(&mut policy.reservation_after_ms, self.reservation_after_ms);
        set(&mut policy.idle_below_percent, self.idle_below_percent);
        set(
            &mut policy.idle_warn_after_ms,
            self.idle_warn_after.map(OptionalDuration::ms),
        );
        set(
            &mut policy.idle_stop_after_ms,
            self.idle_stop_after.map(OptionalDuration::ms),
        );
        set(
            &mut policy.longest_justification_ms,
            self.longest_justification_ms,
        );
        set(&mut policy.retry_wait_ms, self.retry_wait_ms);
        set(
            &mut policy.retry_wait_longest_ms,
            self.retry_wait_longest_ms,
        );
        policy.gpu_memory_reserve_mib = self
            .gpu_memory_reserve_mib
            .or(policy.gpu_memory_reserve_mib);
        policy.default_image = self.default_image.or(policy.default_image);
        Ok(policy)
    }
}

fn set<T>(field: &mut T, new: Option<T>) {
    if let Some(new) = new {
        *field = new;
    }
}

/// Adds and removes prices that take effect at `from_us`.
fn schedule_prices(
    policy: &mut PolicyView,
    zone: &Zone,
    from_us: u64,
    prices: Vec<(String, u64)>,
    no_prices: &[String],
) -> Result<(), Failure> {
    let scheduled = &mut policy.scheduled_prices;
    for (gpu_model, price_micro) in prices {
        scheduled.retain(|price| (price.from_us, &price.gpu_model) != (from_us, &gpu_model));
        scheduled.push(ScheduledPriceView {
            from_us,
            gpu_model,
            price_micro,
        });
    }
    for model in no_prices {
        let before = scheduled.len();
        scheduled.retain(|price| (price.from_us, &price.gpu_model) != (from_us, model));
        if scheduled.len() == before {
            let known: Vec<String> = scheduled
                .iter()
                .map(|price| format!("{} from {}", price.gpu_model, zone.text(price.from_us)))
                .collect();
            return Err(Failure::not_found(format!(
                "the policy has no price for `{model}` that takes effect on {}",
                zone.text(from_us)
            ))
            .allowed(if known.is_empty() {
                "no prices are scheduled".to_owned()
            } else {
                known.join(", ")
            }));
        }
    }
    scheduled.sort();
    Ok(())
}

/// Parses `PACKAGE=URL` or `PREFIX*=URL`.
pub fn package_index(text: &str) -> Result<(String, String), Failure> {
    let (name, url) = text.split_once('=').unwrap_or((text, ""));
    if name.trim().is_empty() || url.trim().is_empty() {
        return Err(Failure::usage(format!("`{text}` is not PACKAGE=URL"))
            .allowed("PACKAGE=URL or PREFIX*=URL, where URL is a package index")
            .hint("for example 'acme-*=https://packages.example/simple'"));
    }
    Ok((normalise_package_name(name), url.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(policy: PolicyView, changes: PolicyChanges) -> Result<PolicyView, Failure> {
        changes.apply(policy, &Zone::default())
    }

    fn policy() -> PolicyView {
        PolicyView {
            version: 3,
            required_tags: [("team".to_owned(), TagRule::default())].into(),
            tag_mode: "enforce".to_owned(),
            gpu_memory_caps_mib: [("bert*".to_owned(), 20480)].into(),
            gpu_memory_cap_sums_mib: [("bert*".to_owned(), 163_840)].into(),
            gpu_memory_reserve_mib: Some(1536),
            gpu_hour_price_micro: [("T4".to_owned(), 350_000)].into(),
            default_gpu_hour_price_micro: 1_000_000,
            scheduled_prices: Vec::new(),
            currency: "EUR".to_owned(),
            minimum_run_ms: 30_000,
            fair_share_half_life_ms: 86_400_000,
            reservation_after_ms: 300_000,
            retry_wait_ms: 5_000,
            retry_wait_longest_ms: 300_000,
            priority_classes: None,
            idle_below_percent: 5,
            idle_warn_after_ms: Some(1_800_000),
            idle_stop_after_ms: Some(7_200_000),
            longest_justification_ms: 86_400_000,
            serving: None,
            fault_responses: None,
            default_image: None,
            package_indexes: None,
            sign_on: None,
            runs: None,
            time_zone: None,
            finance: None,
        }
    }

    #[test]
    fn policy_change_preserves_version_and_omitted_settings() {
        let changes = PolicyChanges {
            tag_mode: Some("warn".to_owned()),
            no_prices: vec!["T4".to_owned()],
            ..PolicyChanges::default()
        };
        let after = changed(policy(), changes).unwrap();
        let before = policy();
        assert_eq!((after.version, after.tag_mode.as_str()), (3, "warn"));
        assert!(after.gpu_hour_price_micro.is_empty());
        assert_eq!(
            (after.required_tags, after.gpu_memory_caps_mib),
            (before.required_tags, before.gpu_memory_caps_mib)
        );
    }

    #[test]
    fn future_prices_are_kept_per_gpu_model_and_start_date() {
        let price = |model: &str, micro| PolicyChanges {
            prices: vec![(model.to_owned(), micro)],
            prices_from: Some("2027-01-01".to_owned()),
            ..PolicyChanges::default()
        };
        let once = changed(policy(), price("T4", 1)).unwrap();
        let twice = changed(once, price("T4", 2)).unwrap();
        let both = changed(twice, price("A100", 3)).unwrap();
        let listed: Vec<_> = both
            .scheduled_prices
            .iter()
            .map(|price| (price.gpu_model.as_str(), price.price_micro))
            .collect();
        assert_eq!(listed, [("A100", 3), ("T4", 2)]);
        assert_eq!(
            both.gpu_hour_price_micro["T4"], 350_000,
            "the current price should be unchanged"
        );
        let remove = |model: &str| PolicyChanges {
            no_prices: vec![model.to_owned()],
            prices_from: Some("2027-01-01".to_owned()),
            ..PolicyChanges::default()
        };
        let left = changed(both.clone(), remove("T4")).unwrap();
        assert_eq!(left.scheduled_prices.len(), 1);
        insta::assert_snapshot!(changed(both, remove("H100")).unwrap_err(), @r"
        the policy has no price for `H100` that takes effect on 2027-01-01 UTC
          allowed: A100 from 2027-01-01 UTC, T4 from 2027-01-01 UTC
        ");
    }

    #[test]
    fn priority_class_is_replaced_and_removed_by_name() {
        let set = |text: &str| PolicyChanges {
            priority_classes: vec![cli_client::parse::priorities::class(text).unwrap()],
            ..PolicyChanges::default()
        };
        let once = changed(policy(), set("high=50:role=tenant-admin")).unwrap();
        let twice = changed(once, set("high=60")).unwrap();
        let classes = twice.priority_classes.clone().unwrap();
        assert_eq!(
            (classes["high"].priority, &classes["high"].role),
            (60, &None)
        );
        let remove = |name: &str| PolicyChanges {
            no_priority_classes: vec![name.to_owned()],
            ..PolicyChanges::default()
        };
        let left = changed(twice.clone(), remove("high")).unwrap();
        assert_eq!(left.priority_classes, Some([].into()));
        insta::assert_snapshot!(changed(twice, remove("hihg")).unwrap_err(), @r"
        the policy has no priority class `hihg`
          allowed: high
        ");
    }

    #[test]
    fn package_index_is_set_and_removed_by_normalized_name() {
        let bind = |text: &str| PolicyChanges {
            package_indexes: vec![package_index(text).unwrap()],
            ..PolicyChanges::default()
        };
        let once = changed(policy(), bind("Acme_*=https://a.example/simple")).unwrap();
        let twice = changed(once, bind("acme-*=https://b.example/simple")).unwrap();
        let indexes = twice.package_indexes.clone().unwrap();
        assert_eq!(
            indexes,
            [("acme-*".to_owned(), "https://b.example/simple".to_owned())].into()
        );
        let free = |packages: &str| PolicyChanges {
            no_package_indexes: vec![packages.to_owned()],
            ..PolicyChanges::default()
        };
        let left = changed(twice.clone(), free("Acme.*")).unwrap();
        assert_eq!(left.package_indexes, Some([].into()));
        insta::assert_snapshot!(changed(twice, free("acme")).unwrap_err(), @r"
        the policy has no index for `acme`
          allowed: acme-*
        ");
    }

    #[test]
    fn removing_unknown_entry_lists_existing_entries() {
        let changes = PolicyChanges {
            no_caps: vec!["bert".to_owned()],
            ..PolicyChanges::default()
        };
        insta::assert_snapshot!(changed(policy(), changes).unwrap_err(), @r"
        the policy has no GPU-memory cap for `bert`
          allowed: bert*
        ");
    }
}
