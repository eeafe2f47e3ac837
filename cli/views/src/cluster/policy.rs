//! The output of `platform policy show` and `platform policy test`.

use super::faults;
use cli_output::Paint;
use cli_output::amounts::{bytes, memory, milli, money};
use cli_output::tables::{pairs, plain, ranked_table};
use platform_proto::http::*;
use platform_spec::{HostResource, Zone, duration_ms};
use std::collections::BTreeMap;

fn lines_or_none(lines: &[String]) -> String {
    match lines.is_empty() {
        true => "none".to_owned(),
        false => lines.join("\n"),
    }
}

fn required_tags(policy: &PolicyView) -> String {
    let required: Vec<String> = policy
        .required_tags
        .iter()
        .map(|(key, rule)| {
            let allowed: Vec<String> = rule.allowed.iter().map(|value| plain(value)).collect();
            format!(
                "{}  {}",
                plain(key),
                if allowed.is_empty() {
                    "any value".to_owned()
                } else {
                    allowed.join(", ")
                }
            )
        })
        .collect();
    lines_or_none(&required)
}

fn caps(policy: &PolicyView) -> String {
    let per_gpu = policy
        .gpu_memory_caps_mib
        .iter()
        .map(|(model, mib)| format!("{}  {} of each GPU", plain(model), memory(*mib)));
    let totals = policy
        .gpu_memory_cap_sums_mib
        .iter()
        .map(|(model, mib)| format!("{}  {} in total", plain(model), memory(*mib)));
    let caps: Vec<String> = per_gpu.chain(totals).collect();
    lines_or_none(&caps)
}

/// Renders the prices of GPUs, and those of CPUs and memory. Scheduled changes follow each current price.
fn prices(policy: &PolicyView, zone: &Zone) -> [String; 2] {
    let price = |model: &str, micro| match HostResource::from_sku(model) {
        Some(_) => format!(
            "{model}  {} {} an hour",
            crate::exact_price(micro),
            plain(&policy.currency)
        ),
        None => format!("{}  {}", plain(model), money(micro, &policy.currency)),
    };
    let now = policy
        .gpu_hour_price_micro
        .iter()
        .map(|(model, micro)| ((model, 0), price(model, *micro)));
    let scheduled = policy.scheduled_prices.iter().map(|later| {
        let text = price(&later.gpu_model, later.price_micro);
        (
            (&later.gpu_model, later.from_us),
            format!("{text} from {}", zone.text(later.from_us)),
        )
    });
    let in_order: BTreeMap<_, _> = now.chain(scheduled).collect();
    let (of_hosts, of_gpus): (BTreeMap<_, _>, BTreeMap<_, _>) = in_order
        .into_iter()
        .partition(|((sku, _), _)| HostResource::from_sku(sku).is_some());

    let mut prices: Vec<String> = of_gpus.into_values().collect();
    prices.push(format!(
        "any other  {}",
        money(policy.default_gpu_hour_price_micro, &policy.currency)
    ));
    [prices, of_hosts.into_values().collect()].map(|lines| lines.join("\n"))
}

/// Renders `platform policy show`.
pub fn policy(policy: &PolicyView, zone: &Zone) -> String {
    let [discounts, cost_centres, shared_cost] = crate::finance_policy(policy);
    let [gpu_prices, host_prices] = prices(policy, zone);
    pairs(&[
        ("version", policy.version.to_string()),
        ("required tags", required_tags(policy)),
        ("when missing", policy.tag_mode.clone()),
        ("GPU-memory caps", caps(policy)),
        (
            "GPU-memory reserve",
            match policy.gpu_memory_reserve_mib {
                None | Some(0) => "none".to_owned(),
                Some(mib) => format!(
                    "{} of each shared GPU, reserved for the driver",
                    memory(mib)
                ),
            },
        ),
        ("price of a GPU-hour", gpu_prices),
        ("other prices", host_prices),
        discounts,
        cost_centres,
        shared_cost,
        ("time zone", plain(zone.label())),
        ("priorities", priorities(policy)),
        (
            "fair share",
            match policy.fair_share_half_life_ms {
                0 => "based on current usage".to_owned(),
                half_life_ms => format!(
                    "based on current and past usage, with a half-life of {}",
                    duration_ms(half_life_ms)
                ),
            },
        ),
        (
            "minimum runtime",
            format!(
                "{} before a run can be preempted",
                duration_ms(policy.minimum_run_ms)
            ),
        ),
        (
            "reservation",
            format!(
                "devices are reserved for the next run in the queue once it has been blocked for {}",
                duration_ms(policy.reservation_after_ms)
            ),
        ),
        ("default image", default_image(policy)),
        ("time limit", default_time_limit(policy)),
        ("outputs limit", outputs_limit(policy)),
        ("templates", templates(policy)),
        ("packages", package_indexes(policy)),
        (
            "single sign-on",
            crate::access::sso::policy_row(policy.sign_on.as_ref()),
        ),
        ("idle GPUs", idle_policy(policy)),
        ("deployments", serving_policy(policy)),
        ("faults", faults::responses(policy)),
        (
            "retry wait",
            format!(
                "{} after a failure, doubling each time, at most {}",
                duration_ms(policy.retry_wait_ms),
                duration_ms(policy.retry_wait_longest_ms)
            ),
        ),
    ])
}

/// Renders the priority classes and their restrictions, highest first.
fn priorities(policy: &PolicyView) -> String {
    let mut classes: Vec<_> = policy.priority_classes.iter().flatten().collect();
    classes.sort_by_key(|(_, class)| std::cmp::Reverse(class.priority));
    if classes.is_empty() {
        return "no classes; any user can set a priority from -100 to 100".to_owned();
    }
    let lines: Vec<String> = classes
        .into_iter()
        .map(|(name, class)| {
            let role = class.role.as_deref().map_or_else(String::new, |role| {
                format!(", for role {} and above", plain(role))
            });
            let tenants = match class.tenants.as_slice() {
                [] => String::new(),
                tenants => format!(", for runs of {}", plain(&tenants.join(", "))),
            };
            let preemption = if class.preempts {
                ""
            } else {
                ", never preempts"
            };
            format!(
                "{}  {}{role}{tenants}{preemption}",
                plain(name),
                class.priority
            )
        })
        .collect();
    lines.join("\n")
}

/// Renders `platform policy test`: the past submissions that a proposed policy would reject.
pub fn policy_tested(tested: &PolicyTested, paint: Paint) -> String {
    let checked = tested.judged;
    if tested.refused.is_empty() {
        return format!("none of {checked} runs and releases would have been rejected\n");
    }
    let rows = tested.refused.iter().map(|one| {
        let cells = [&one.what, &one.user, &one.tenant, &one.message];
        cells.map(|cell| plain(cell)).to_vec()
    });
    let table = ranked_table(
        &[("request", 0), ("user", 2), ("tenant", 3), ("error", 1)],
        rows.collect(),
        paint,
    );
    let count = tested.refused.len();
    format!("{table}{count} of {checked} runs and releases would have been rejected\n")
}

fn serving_policy(policy: &PolicyView) -> String {
    let Some(serving) = &policy.serving else {
        return String::new();
    };
    let images: String = serving
        .images
        .iter()
        .map(|(framework, image)| {
            format!(
                "\n{} in containers, with image {}",
                plain(framework),
                plain(image)
            )
        })
        .collect();
    let span = |ms: u64| duration_ms(ms);
    let access = serving
        .access
        .as_ref()
        .map(|access| format!("\ndefault access: {access}"))
        .unwrap_or_default();
    let busy = match serving.busy_percent {
        0 => "autoscaling is off".to_owned(),
        percent => format!("autoscaling targets {percent} % utilization"),
    };
    let sleep = match serving.staging_sleeps_after_ms {
        0 => String::new(),
        ms => format!(
            "; staged releases scale to zero after {} without a request",
            span(ms)
        ),
    };
    format!(
        "{} replicas, at most {}; each with {} GPU if the model's framework uses one, {} CPU and \
         {}\n{busy}{sleep}\naccuracy of at least {} for production; approval requests expire after {}{access}{images}",
        serving.replicas,
        serving.most_replicas,
        serving.gpus,
        milli(serving.cpu_milli),
        memory(serving.memory_mib),
        serving.least_accuracy,
        span(serving.approval_within_ms)
    )
}

fn default_image(policy: &PolicyView) -> String {
    match policy.default_image.as_deref() {
        None | Some("") => "none: runs without --image use no container".to_owned(),
        Some(image) => format!("{}, for runs without --image", plain(image)),
    }
}

fn default_time_limit(policy: &PolicyView) -> String {
    let runs = policy.runs.as_ref();
    match runs.and_then(|runs| runs.time_limit_ms) {
        None => "none by default".to_owned(),
        Some(limit_ms) => format!("{} by default", duration_ms(limit_ms)),
    }
}

fn outputs_limit(policy: &PolicyView) -> String {
    let limit = policy
        .runs
        .as_ref()
        .and_then(|runs| runs.outputs_limit_bytes);
    format!(
        "{} per attempt and node",
        bytes(limit.unwrap_or(DEFAULT_OUTPUTS_LIMIT_BYTES))
    )
}

fn templates(policy: &PolicyView) -> String {
    let runs = policy.runs.as_ref();
    match runs.and_then(|runs| runs.templates.as_deref()) {
        None => "built-in".to_owned(),
        Some(location) => format!("built-in, and from {}", plain(location)),
    }
}

fn package_indexes(policy: &PolicyView) -> String {
    let bound = policy.package_indexes.iter().flatten();
    let lines: Vec<String> = bound
        .map(|(packages, url)| format!("{} only from {}", plain(packages), plain(url)))
        .collect();
    match lines.is_empty() {
        true => "from the package indexes that each node or run configures".to_owned(),
        false => lines.join("\n"),
    }
}

fn idle_policy(policy: &PolicyView) -> String {
    let span = |ms: u64| duration_ms(ms);
    let Some(warn_ms) = policy.idle_warn_after_ms else {
        return "no action".to_owned();
    };
    let stop = match policy.idle_stop_after_ms {
        Some(stop_ms) => format!("stopped after {}", span(stop_ms)),
        None => "not stopped".to_owned(),
    };
    format!(
        "below {} % utilization: a run is warned after {} and {stop}; exemptions last at most {}",
        policy.idle_below_percent,
        span(warn_ms),
        span(policy.longest_justification_ms)
    )
}
