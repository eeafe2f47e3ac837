//! The platform itself as text: pools, quotas, policy, cost, tokens, models.

use super::faults;
use crate::output::Paint;
use crate::output::amounts::{
    ago, bytes, duration_ms, gpu_hours, memory, milli, moment, money, money_figure,
};
use crate::output::spec::mark;
use crate::output::tables::{csv_cell, pairs, plain, ranked_table, table};
use platform_proto::http::*;
use platform_spec::Zone;
use std::collections::BTreeMap;

/// `platform pools list` and `show`.
pub fn pools(pools: &[PoolView], paint: Paint) -> String {
    let rows = pools
        .iter()
        .map(|pool| {
            let devices: Vec<String> = pool
                .devices
                .iter()
                .map(|(model, count)| format!("{count}x{}", plain(model)))
                .collect();
            vec![
                plain(&pool.name),
                pool.nodes.to_string(),
                if devices.is_empty() {
                    "none".to_owned()
                } else {
                    devices.join(" ")
                },
                format!("{} of {}", milli(pool.used_milli), milli(pool.gpu_milli)),
                pool.waiting.to_string(),
                match pool.age_bound_ms {
                    Some(bound_ms) => {
                        format!("{}, {} at most", plain(&pool.order), duration_ms(bound_ms))
                    }
                    None => plain(&pool.order),
                },
                mark(pool.simulated).to_owned(),
                plain(&pool.description),
            ]
        })
        .collect();
    ranked_table(
        &[
            ("pool", 0),
            ("nodes", 4),
            ("devices", 2),
            ("GPUs used", 1),
            ("waiting", 3),
            ("order", 6),
            ("note", 5),
            ("description", 7),
        ],
        rows,
        paint,
    )
}

pub(super) fn quota_figure(quota: &QuotaView) -> String {
    quota.gpu_milli.map_or_else(|| "none".to_owned(), milli)
}

/// `platform quotas list`, `show` and `set`.
pub fn quotas(quotas: &[QuotaView], paint: Paint) -> String {
    if quotas.is_empty() {
        return "no quotas: every tenant may use every GPU; set one with `platform quotas set TENANT --gpus N`\n".to_owned();
    }
    let some = |amount: u64| {
        if amount == 0 {
            String::new()
        } else {
            milli(amount)
        }
    };
    // Most platforms have no line for a single model, and need no column for it.
    let is_by_model = quotas.iter().any(|quota| quota.model.is_some());
    let model = |quota: &QuotaView| {
        let model = quota.model.as_deref();
        is_by_model.then(|| model.map_or_else(|| "all".to_owned(), plain))
    };
    let rows = quotas
        .iter()
        .map(|quota| {
            let has_line = quota.gpu_milli.is_some();
            let ceiling = |amount: Option<u64>, without: &str| match (has_line, amount) {
                (false, _) => String::new(),
                (true, Some(amount)) => milli(amount),
                (true, None) => without.to_owned(),
            };
            let mut row = vec![plain(&quota.tenant), plain(&quota.pool)];
            row.extend(model(quota));
            row.extend([
                quota_figure(quota),
                ceiling(quota.limit_milli, "none"),
                ceiling(quota.lend_milli, "all"),
                milli(quota.used_milli),
                some(quota.recent_milli),
                some(quota.borrowed_milli),
                some(quota.lent_milli),
                some(quota.waiting_milli),
            ]);
            row
        })
        .collect();
    let mut heads = vec![("tenant", 0), ("pool", 1)];
    heads.extend(is_by_model.then_some(("model", 1)));
    heads.extend([
        ("quota", 2),
        ("limit", 5),
        ("lend limit", 9),
        ("used", 3),
        ("recent use", 7),
        ("borrowed", 6),
        ("lent", 8),
        ("waiting", 4),
    ]);
    ranked_table(&heads, rows, paint)
}

/// Who would be stopped, on a dry run.
pub fn preempts(preempts: &[PreemptedView]) -> String {
    let lines: Vec<String> = preempts
        .iter()
        .map(|preempted| {
            format!(
                "{} ({}) of {} would be stopped and queued again for {} of {}",
                plain(&preempted.run),
                plain(&preempted.name),
                plain(&preempted.tenant),
                plain(&preempted.claimant),
                plain(&preempted.claimant_tenant)
            )
        })
        .collect();
    lines.join("\n")
}

/// Lines, or that there are none.
fn lines(lines: &[String]) -> String {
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
    lines(&required)
}

fn caps(policy: &PolicyView) -> String {
    let each = policy
        .gpu_memory_caps_mib
        .iter()
        .map(|(model, mib)| format!("{}  {} of each GPU", plain(model), memory(*mib)));
    let in_sum = policy
        .gpu_memory_cap_sums_mib
        .iter()
        .map(|(model, mib)| format!("{}  {} in sum", plain(model), memory(*mib)));
    let caps: Vec<String> = each.chain(in_sum).collect();
    lines(&caps)
}

/// Prices by model, those to come behind those of now.
fn prices(policy: &PolicyView, zone: &Zone) -> String {
    let price =
        |model: &str, micro| format!("{}  {}", plain(model), money(micro, &policy.currency));
    let now = policy
        .gpu_hour_price_micro
        .iter()
        .map(|(model, micro)| ((model, 0), price(model, *micro)));
    let to_come = policy.scheduled_prices.iter().map(|later| {
        let text = price(&later.gpu_model, later.price_micro);
        (
            (&later.gpu_model, later.from_us),
            format!("{text} from {}", zone.text(later.from_us)),
        )
    });
    let in_order: BTreeMap<_, _> = now.chain(to_come).collect();
    let mut prices: Vec<String> = in_order.into_values().collect();
    prices.push(format!(
        "any other  {}",
        money(policy.default_gpu_hour_price_micro, &policy.currency)
    ));
    prices.join("\n")
}

/// `platform policy show`.
pub fn policy(policy: &PolicyView, zone: &Zone) -> String {
    let [discounts, cost_centres, shared_cost] = super::finance::finance_policy(policy);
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
                    "{} of each GPU that runs share are kept for its driver",
                    memory(mib)
                ),
            },
        ),
        ("price of a GPU-hour", prices(policy, zone)),
        discounts,
        cost_centres,
        shared_cost,
        ("time zone", plain(zone.label())),
        ("priorities", priorities(policy)),
        (
            "fair share",
            match policy.fair_share_half_life_ms {
                0 => "by what tenants hold now".to_owned(),
                half_life_ms => format!(
                    "by what tenants hold now and held before, which counts half after {}",
                    duration_ms(half_life_ms)
                ),
            },
        ),
        (
            "minimum run",
            format!(
                "{} before a run may be stopped for another",
                duration_ms(policy.minimum_run_ms)
            ),
        ),
        (
            "reservation",
            format!(
                "after {} without room in its turn, devices are kept for a run",
                duration_ms(policy.reservation_after_ms)
            ),
        ),
        ("default image", default_image(policy)),
        ("time limit", default_time_limit(policy)),
        ("outputs limit", outputs_limit(policy)),
        ("templates", templates(policy)),
        ("packages", package_indexes(policy)),
        (
            "sign-on",
            super::sign_on::in_policy(policy.sign_on.as_ref()),
        ),
        ("idle GPUs", idle_policy(policy)),
        ("deployments", serving_policy(policy)),
        ("faults", faults::responses(policy)),
        (
            "retry wait",
            format!(
                "{} after a failure, doubled with each, at most {}",
                duration_ms(policy.retry_wait_ms),
                duration_ms(policy.retry_wait_longest_ms)
            ),
        ),
    ])
}

/// The priority classes, highest first, and whom each is for.
fn priorities(policy: &PolicyView) -> String {
    let mut classes: Vec<_> = policy.priority_classes.iter().flatten().collect();
    classes.sort_by_key(|(_, class)| std::cmp::Reverse(class.priority));
    if classes.is_empty() {
        return "numbers alone, -100 to 100, open to all".to_owned();
    }
    let lines: Vec<String> = classes
        .into_iter()
        .map(|(name, class)| {
            let role = class.role.as_deref().map_or_else(String::new, |role| {
                format!(", for a {} and above", plain(role))
            });
            let tenants = match class.tenants.as_slice() {
                [] => String::new(),
                tenants => format!(", for runs of {}", plain(&tenants.join(", "))),
            };
            let right = if class.preempts { "" } else { ", stops nobody" };
            format!("{}  {}{role}{tenants}{right}", plain(name), class.priority)
        })
        .collect();
    lines.join("\n")
}

/// `platform policy test`.
pub fn policy_tested(tested: &PolicyTested, paint: Paint) -> String {
    let judged = tested.judged;
    if tested.refused.is_empty() {
        return format!("none of {judged} runs and releases would have been refused\n");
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
    format!("{table}{count} of {judged} runs and releases would have been refused\n")
}

fn serving_policy(policy: &PolicyView) -> String {
    let Some(serving) = &policy.serving else {
        return String::new();
    };
    let images: String = serving
        .images
        .iter()
        .map(|(framework, image)| {
            format!("\n{} in containers, on {}", plain(framework), plain(image))
        })
        .collect();
    let span = |ms: u64| duration_ms(ms);
    let busy = match serving.busy_percent {
        0 => "never more nor fewer than asked for".to_owned(),
        percent => format!("as many as are {percent} % busy"),
    };
    let sleep = match serving.staging_sleeps_after_ms {
        0 => String::new(),
        ms => format!("; staged ones sleep after {} without a request", span(ms)),
    };
    format!(
        "{} replicas, at most {}; each with {} GPU where its framework uses one, {} CPU and {}\n{busy}{sleep}\n\
         accuracy of at least {} for production; a second person has {} to agree{images}",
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
        None | Some("") => "none: runs that name none have no container".to_owned(),
        Some(image) => format!("{}, for runs that name none", plain(image)),
    }
}

fn default_time_limit(policy: &PolicyView) -> String {
    let runs = policy.runs.as_ref();
    match runs.and_then(|runs| runs.time_limit_ms) {
        None => "none for runs that name none".to_owned(),
        Some(limit_ms) => format!("{}, for runs that name none", duration_ms(limit_ms)),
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
        None => "those of the platform".to_owned(),
        Some(place) => format!("those of the platform, and of {}", plain(place)),
    }
}

fn package_indexes(policy: &PolicyView) -> String {
    let bound = policy.package_indexes.iter().flatten();
    let lines: Vec<String> = bound
        .map(|(packages, url)| format!("{} from {} alone", plain(packages), plain(url)))
        .collect();
    match lines.is_empty() {
        true => "from the indexes that nodes and runs name".to_owned(),
        false => lines.join("\n"),
    }
}

fn idle_policy(policy: &PolicyView) -> String {
    let span = |ms: u64| duration_ms(ms);
    let Some(warn_ms) = policy.idle_warn_after_ms else {
        return "are let be".to_owned();
    };
    let stop = match policy.idle_stop_after_ms {
        Some(stop_ms) => format!("stopped after {}", span(stop_ms)),
        None => "not stopped".to_owned(),
    };
    format!(
        "below {} % of use: a run is warned after {} and {stop}; justified for at most {}",
        policy.idle_below_percent,
        span(warn_ms),
        span(policy.longest_justification_ms)
    )
}

/// `platform cost`.
pub fn cost(report: &CostReport, zone: &Zone, paint: Paint) -> String {
    let line = |row: &CostRow, key: &str| {
        vec![
            key.to_owned(),
            row.runs.to_string(),
            gpu_hours(row.gpu_us),
            money_figure(row.cost_micro),
        ]
    };
    let mut rows: Vec<Vec<String>> = report
        .rows
        .iter()
        .map(|row| {
            line(
                row,
                &if row.key.is_empty() {
                    "(none)".to_owned()
                } else {
                    plain(&row.key)
                },
            )
        })
        .collect();
    rows.push(line(&report.total, "total"));
    let cost = format!("cost ({})", report.currency);
    let mut text = ranked_table(
        &[
            (report.by.as_str(), 0),
            ("runs", 3),
            ("GPU hours", 2),
            (cost.as_str(), 1),
        ],
        rows,
        paint,
    );
    if !report.rows.is_empty() && report.rows.iter().all(|row| row.key.is_empty()) {
        let by = plain(&report.by);
        let flag = match report.by.as_str() {
            "model" => "--model NAME".to_owned(),
            _ => format!("--tag {}=VALUE", by.strip_prefix("tag:").unwrap_or(&by)),
        };
        text.push_str(&format!("no run of this time was submitted with {flag}\n"));
    }
    if !report.rates.is_empty() {
        let rates = report
            .rates
            .iter()
            .map(|rate| {
                vec![
                    plain(&rate.gpu_model),
                    money_figure(rate.price_micro),
                    gpu_hours(rate.gpu_us),
                    money_figure(rate.cost_micro),
                ]
            })
            .collect();
        text.push_str("\nat these prices\n");
        text.push_str(&ranked_table(
            &[
                ("GPU", 0),
                ("per hour", 2),
                ("GPU hours", 3),
                (cost.as_str(), 1),
            ],
            rates,
            paint,
        ));
        text.push('\n');
    }
    let [since, until] = [report.since_us, report.until_us].map(|at_us| match zone.is_utc() {
        true => moment(at_us),
        false => zone.text(at_us),
    });
    text.push_str(&format!("from {since} to {until}\n"));
    if report.simulated {
        text.push_str("some of it ran on simulated devices\n");
    }
    text
}

/// `platform cost --format csv`: exact figures, a header, RFC 4180 quoting. Programs compare the header: it keeps its columns.
pub fn cost_csv(report: &CostReport) -> String {
    let mut text = format!(
        "{},runs,gpu_us,cost_micro,currency\r\n",
        csv_cell(&report.by)
    );
    for row in &report.rows {
        text.push_str(&format!(
            "{},{},{},{},{}\r\n",
            csv_cell(&row.key),
            row.runs,
            row.gpu_us,
            row.cost_micro,
            csv_cell(&report.currency)
        ));
    }
    text
}

/// `platform whoami`.
pub fn whoami(whoami: &Whoami, url: &str) -> String {
    pairs(&[
        ("user", plain(&whoami.user)),
        ("tenant", plain(&whoami.tenant)),
        ("role", whoami.role.clone()),
        ("token", whoami.token.clone()),
        (
            "platform",
            format!("{url}, version {}", plain(&whoami.server_version)),
        ),
        ("devices", mark(whoami.simulated).to_owned()),
        ("currency", whoami.currency.clone()),
    ])
}

/// `platform tokens list`.
pub fn tokens(list: &TokenList, now_us: u64, paint: Paint) -> String {
    let rows = list
        .tokens
        .iter()
        .map(|token| {
            let state = match token.expires_us {
                _ if token.revoked => "revoked",
                _ if token.suspended => "suspended",
                Some(end) if end <= now_us => "expired",
                _ => "valid",
            };
            vec![
                token.id.clone(),
                plain(&token.user),
                plain(&token.tenant),
                token.role.clone(),
                state.to_owned(),
                ago(token.created_us, now_us),
                token.expires_us.map_or_else(|| "never".to_owned(), moment),
                plain(token.owner.as_deref().unwrap_or(&token.user)),
                token
                    .last_used_us
                    .map(|used_us| ago(used_us, now_us))
                    .unwrap_or_default(),
            ]
        })
        .collect();
    ranked_table(
        &[
            ("token", 0),
            ("user", 1),
            ("tenant", 5),
            ("role", 3),
            ("state", 2),
            ("created", 7),
            ("expires", 4),
            ("owner", 8),
            ("last use", 6),
        ],
        rows,
        paint,
    )
}

/// `platform models list`.
pub fn models(list: &ModelList, now_us: u64, paint: Paint) -> String {
    if list.models.is_empty() {
        return "no models; register one with run.register_model(model, \"name\")\n".to_owned();
    }
    let rows = list
        .models
        .iter()
        .map(|model| {
            let newest = model.versions.last();
            vec![
                plain(&model.name),
                plain(&model.tenant),
                newest
                    .map(|version| version.version.to_string())
                    .unwrap_or_default(),
                newest
                    .map(|version| plain(&version.framework))
                    .unwrap_or_default(),
                newest
                    .map(|version| version.run.clone())
                    .unwrap_or_default(),
                newest
                    .map(|version| ago(version.created_us, now_us))
                    .unwrap_or_default(),
            ]
        })
        .collect();
    ranked_table(
        &[
            ("model", 0),
            ("tenant", 3),
            ("latest", 1),
            ("framework", 2),
            ("run", 5),
            ("registered", 4),
        ],
        rows,
        paint,
    )
}

/// `platform models show`.
pub fn model(model: &ModelView, now_us: u64, paint: Paint) -> String {
    let rows = model
        .versions
        .iter()
        .rev()
        .map(|version| {
            let size: u64 = version.files.iter().map(|file| file.size_bytes).sum();
            let told = |told: String| match model.contents_hidden {
                true => "-".to_owned(),
                false => told,
            };
            vec![
                version.version.to_string(),
                plain(&version.framework),
                version.run.clone(),
                told(version.files.len().to_string()),
                told(bytes(size)),
                ago(version.created_us, now_us),
            ]
        })
        .collect();
    let whose = match model.contents_hidden {
        true => ", which alone sees its files",
        false => "",
    };
    format!(
        "model   {}\ntenant  {}{whose}\n\n{}",
        plain(&model.name),
        plain(&model.tenant),
        table(
            &["version", "framework", "run", "files", "size", "registered"],
            rows,
            paint
        )
    )
}
