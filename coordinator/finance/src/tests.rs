//! Tests billing statements, both with round numbers and with irregular rows whose totals must match the ledger.

use crate::chargeback::apportion;
use crate::*;
use coordinator_core::costs::{ChargebackRules, FinanceHistory, NodeDevices, PriceList};
use platform_spec::{
    Date, FinancePolicy, HOUR_US, LedgerRow, NodeName, PoolName, RunId, ScheduledPrice, SharedCost,
    TenantName, UserName, Zone, discounted_micro, parse_month,
};
use std::collections::BTreeMap;

const OCTOBER: Date = Date {
    year: 2026,
    month: 10,
    day: 1,
};

/// Returns a UTC timestamp in October 2026.
fn at(day: u64, hour: u64) -> u64 {
    Date { day, ..OCTOBER }.start_us() + hour * HOUR_US
}

/// Returns the Berlin time zone, where October has 745 hours because daylight saving time ends on the 25th.
fn berlin() -> Zone {
    Zone {
        name: "Europe/Berlin".to_owned(),
        offsets: vec![(0, 7_200), (at(25, 1), 3_600)],
    }
}

fn list(from_us: u64, micro: u64) -> PriceList {
    PriceList {
        from_us,
        currency: "EUR".to_owned(),
        by_model_micro: [("A100".to_owned(), micro)].into(),
        default_micro: 1,
        discounts: [("tenant:nlp".to_owned(), 25)].into(),
    }
}

fn devices(from_us: u64, count: u32) -> NodeDevices {
    NodeDevices {
        from_us,
        by_model: [("A100".to_owned(), count)].into(),
    }
}

/// Builds a history with two GPUs at 2.00 an hour, in which tenant `nlp` is a child of `research`.
fn history(shared_cost: SharedCost) -> FinanceHistory {
    let centres = [
        ("tenant:research", "R"),
        ("tenant:ads", "A"),
        ("tag:project=atlas", "P"),
    ];
    let rules = ChargebackRules {
        policy: FinancePolicy {
            cost_centres: centres
                .map(|(of, centre)| (of.to_owned(), centre.to_owned()))
                .into(),
            shared_cost,
            platform_cost_micro: 100_000_000,
            ..FinancePolicy::default()
        },
        parents: [("nlp".to_owned(), "research".to_owned())].into(),
    };
    FinanceHistory {
        prices: vec![list(0, 2_000_000)],
        devices: [(NodeName::new("node-1").unwrap(), vec![devices(0, 2)])].into(),
        rules: [
            ("2026-09".to_owned(), rules),
            ("2026-11".to_owned(), ChargebackRules::default()),
        ]
        .into(),
    }
}

fn row(run: u64, tenant: &str, start_us: u64, end_us: u64, price_micro: u64) -> LedgerRow {
    LedgerRow {
        run: RunId(run),
        run_name: "train".to_owned(),
        attempt: 1,
        member: 0,
        tenant: TenantName::new(tenant).unwrap(),
        user: UserName::new("ana").unwrap(),
        pool: PoolName::default_pool(),
        node: NodeName::new("node-1").unwrap(),
        device: None,
        device_model: Some("A100".to_owned()),
        simulated: false,
        share_milli: 1_000,
        memory_mib: 0,
        tags: BTreeMap::new(),
        model: Some("churn".to_owned()),
        start_us,
        end_us,
        price_per_gpu_hour_micro: price_micro,
    }
}

/// Builds a statement from `rows`, treating runs 8 and 9 as replicas of model version 3.
fn statement(month: Month, rows: &[LedgerRow], has_all_tenants: bool) -> Statement {
    let served = [8, 9].map(|run| (RunId(run), ("train".to_owned(), 3)));
    let mut statement = Statement::new(month, "EUR".to_owned(), served.into(), has_all_tenants);
    rows.iter().for_each(|row| statement.add(row));
    statement
}

fn october(history: &FinanceHistory, rows: &[LedgerRow]) -> Statement {
    statement(
        Month::new(&berlin(), OCTOBER, u64::MAX, history),
        rows,
        true,
    )
}

/// Returns the named CSV columns of each row, joined by `|`.
fn columns(statement: &Statement, names: &[&str]) -> Vec<String> {
    let file = focus_csv(statement).unwrap();
    let mut reader = csv::Reader::from_reader(file.as_slice());
    let rows = reader
        .deserialize::<BTreeMap<String, String>>()
        .map(Result::unwrap);
    rows.map(|row| {
        names
            .iter()
            .map(|name| row[*name].as_str())
            .collect::<Vec<_>>()
            .join("|")
    })
    .collect()
}

#[test]
fn exports_separate_rows_for_usage_discounts_models_and_idle_time() {
    let rows = [
        row(1, "nlp", at(24, 20), at(26, 0), 1_500_000),
        row(8, "ads", at(25, 8), at(25, 9), 2_000_000),
        row(9, "ads", at(25, 9), at(25, 11), 2_000_000),
    ];
    let statement = october(&history(SharedCost::Keep), &rows);
    let names = [
        "ChargePeriodStart",
        "x_ChargeType",
        "ResourceId",
        "PricingQuantity",
        "ListCost",
        "BilledCost",
        "x_CostCentre",
    ];
    let lines = columns(&statement, &names);
    let long_day = lines
        .iter()
        .filter_map(|line| line.strip_prefix("2026-10-24T22:00:00Z|"));
    assert_eq!(
        long_day.collect::<Vec<_>>(),
        [
            "Usage|run-1|25.0|50.0|50.0|R",
            "Discount|run-1||-12.5|-12.5|R",
            "Usage|churn/v3|3.0|6.0|6.0|A",
            "Idle||22.0|44.0|0.0|",
        ]
    );
    assert_eq!(
        columns(&statement, &["BillingPeriodStart", "BillingPeriodEnd"])[0],
        "2026-09-30T22:00:00Z|2026-10-31T23:00:00Z"
    );
}

#[test]
fn monthly_totals_match_ledger_in_every_time_zone() {
    let mut history = history(SharedCost::Usage);
    history.prices = vec![list(0, 2_333_337), list(at(31, 7) + 13, 1_999_999)];
    let rows: Vec<LedgerRow> = (0..200_u64)
        .map(|run| {
            let start_us = at(20, 0) + run * 7_919_000_017;
            let price = [2_333_337, discounted_micro(2_333_337, 25), 7][run as usize % 3];
            LedgerRow {
                share_milli: 10 + run as u32 * 37 % 990,
                ..row(
                    run,
                    ["nlp", "ads"][run as usize % 2],
                    start_us,
                    start_us + run * run * 30_000_001,
                    price,
                )
            }
        })
        .collect();
    let ledger: u64 = rows.iter().map(LedgerRow::cost_micro).sum();
    let kathmandu = Zone {
        name: "Asia/Kathmandu".to_owned(),
        offsets: vec![(0, 20_700)],
    };
    for zone in [Zone::default(), berlin(), kathmandu] {
        let (mut billed, mut charged) = (0, 0);
        for date in [OCTOBER, OCTOBER.month_start_after(1)] {
            let statement = statement(Month::new(&zone, date, u64::MAX, &history), &rows, true);
            for cost in columns(&statement, &["BilledCost"]) {
                let (whole, fraction) = cost.split_once('.').unwrap();
                assert!(fraction.len() <= 6, "{cost}");
                billed += format!("{whole}{fraction:0<6}").parse::<i64>().unwrap();
            }
            charged += statement
                .chargeback()
                .centres
                .values()
                .map(|centre| centre.usage_micro)
                .sum::<u64>();
        }
        assert_eq!(
            (billed, charged),
            (ledger as i64, ledger),
            "{}",
            zone.label()
        );
    }
}

#[test]
fn shared_cost_is_left_unallocated_split_by_usage_or_split_evenly_as_configured() {
    let atlas = LedgerRow {
        tags: [("project".to_owned(), "atlas".to_owned())].into(),
        ..row(2, "ads", at(3, 0), at(3, 15), 2_000_000)
    };
    let rows = [
        row(1, "nlp", at(2, 0), at(2, 20), 1_500_000),
        atlas,
        row(3, "other", at(4, 0), at(4, 15), 2_000_000),
    ];
    // Cost of the idle time: 2 GPUs for 745 hours, minus 50 allocated GPU-hours.
    let idle = 2_880_000_000;
    // Each list has the amounts for: runs without a cost centre, centres A, P and R, and the unallocated rest.
    for (rule, idle_parts, platform_parts) in [
        (
            SharedCost::Keep,
            [0, 0, 0, 0, idle],
            [0, 0, 0, 0, 100_000_000],
        ),
        (
            SharedCost::Usage,
            [idle / 3, 0, idle / 3, idle / 3, 0],
            [33_333_334, 0, 33_333_333, 33_333_333, 0],
        ),
        (
            SharedCost::Even,
            [0, idle / 3, idle / 3, idle / 3, 0],
            [0, 33_333_334, 33_333_333, 33_333_333, 0],
        ),
    ] {
        let Chargeback {
            centres,
            unallocated,
        } = october(&history(rule), &rows).chargeback();
        let usage: Vec<_> = centres
            .iter()
            .map(|(name, cost)| (name.as_deref(), cost.usage_micro, cost.discount_micro))
            .collect();
        assert_eq!(
            usage,
            [
                (None, 30_000_000, 0),
                (Some("A"), 0, 0),
                (Some("P"), 30_000_000, 0),
                (Some("R"), 30_000_000, 10_000_000)
            ]
        );
        let parts = centres
            .values()
            .map(|cost| cost.shared)
            .chain([unallocated]);
        let parts: (Vec<u64>, Vec<u64>) = parts
            .map(|part| (part.idle_micro, part.platform_micro))
            .unzip();
        assert_eq!(
            parts,
            (idle_parts.to_vec(), platform_parts.to_vec()),
            "{rule:?}"
        );
    }
}

#[test]
fn idle_cost_tracks_device_and_price_changes_in_current_month() {
    let mut history = history(SharedCost::Usage);
    history.prices = vec![list(at(1, 0), 2_000_000), list(at(1, 12), 3_000_000)];
    let node = vec![
        devices(at(1, 2), 2),
        devices(at(1, 10), 0),
        devices(at(1, 11), 4),
    ];
    history.devices = [(NodeName::new("node-1").unwrap(), node)].into();
    let month = Month::new(&Zone::default(), OCTOBER, at(2, 0), &history);
    let unallocated = statement(month, &[], true).chargeback().unallocated;
    // Shared cost is divided by usage, so it stays unallocated when there is no usage.
    let expected = SharedCharges {
        idle_micro: (8 * 2 + 4) * 2_000_000 + 12 * 4 * 3_000_000,
        platform_micro: 3_225_806,
    };
    assert_eq!(unallocated, expected);
}

#[test]
fn statement_for_subset_of_tenants_omits_idle_and_shared_cost() {
    let month = Month::new(&berlin(), OCTOBER, u64::MAX, &history(SharedCost::Even));
    let statement = statement(
        month,
        &[row(1, "ads", at(2, 0), at(2, 1), 2_000_000)],
        false,
    );
    assert_eq!(columns(&statement, &["x_ChargeType"]), ["Usage"]);
    let Chargeback {
        centres,
        unallocated,
    } = statement.chargeback();
    let shared: Vec<SharedCharges> = centres
        .values()
        .map(|cost| cost.shared)
        .chain([unallocated])
        .collect();
    assert_eq!(shared, [SharedCharges::default(); 2]);
}

#[test]
fn cpus_and_memory_are_billed_in_their_own_units_and_add_no_gpu_time() {
    let rows = ["CPU-core", "memory-GiB"].map(|sku| LedgerRow {
        device_model: Some(sku.to_owned()),
        share_milli: 4_000,
        ..row(1, "ads", at(2, 0), at(2, 1), 50_000)
    });
    let history = history(SharedCost::Keep);
    let statement = october(&history, &rows);

    assert_eq!(
        columns(&statement, &["SkuId", "PricingUnit"])[..2],
        ["CPU-core|Core-Hours", "memory-GiB|GiB-Hours"]
    );
    for totals in statement.usage.values() {
        assert_eq!((totals.charged_micro, totals.gpu_milli_us), (200_000, 0));
    }
    assert_eq!(statement.idle(), october(&history, &[]).idle());
}

#[test]
fn node_overhead_is_billed_to_the_tenant_as_a_resource_of_its_own() {
    let provisioned = |run, attempt, hour| LedgerRow {
        attempt,
        node: NodeName::new("job-1-0").unwrap(),
        ..row(run, "ads", at(2, hour), at(2, hour + 1), 2_000_000)
    };
    let history = history(SharedCost::Keep);
    let rows = [
        provisioned(1, 0, 0),
        provisioned(1, 1, 1),
        provisioned(8, 0, 2),
    ];
    let statement = october(&history, &rows);
    let names = ["ResourceId", "ResourceType", "SubAccountId", "x_RunName"];
    assert_eq!(
        columns(&statement, &names)[..2],
        [
            "run-1|Run|ads|train",
            "default/node-overhead|Node Overhead|ads|"
        ]
    );
    let charged = statement.usage.values().map(|one| one.charged_micro);
    assert_eq!(charged.collect::<Vec<_>>(), [2_000_000, 4_000_000]);
    assert_eq!(statement.idle(), october(&history, &[]).idle());
}

#[test]
fn csv_escapes_formulas_and_non_ascii_names() {
    let named = |run, name: &str| LedgerRow {
        run_name: name.to_owned(),
        tags: [("team".to_owned(), "é\"🚀".to_owned())].into(),
        ..row(run, "ads", at(2, 0), at(2, 1), 2_000_000)
    };
    let statement = october(
        &history(SharedCost::Keep),
        &[named(1, "=1+1,\"x\""), named(2, "größe")],
    );
    assert_eq!(
        columns(&statement, &["ResourceName", "x_RunName"])[..2],
        ["'=1+1,\"x\"|'=1+1,\"x\"", "run-2|größe"]
    );
    assert_eq!(
        columns(&statement, &["Tags"])[0],
        r#"{"team":"\u00e9\"\ud83d\ude80"}"#
    );
}

#[test]
fn amount_split_by_weights_adds_up_to_original_amount() {
    assert_eq!(apportion(10, &[1, 2, 4]), [1, 3, 6]);
    assert_eq!(apportion(1, &[0, 5, 5]), [0, 1, 0]);
    assert_eq!(
        apportion(u64::MAX, &[u64::MAX, u64::MAX]),
        [1 << 63, u64::MAX >> 1]
    );
}

#[test]
fn lists_prices_with_validity_periods() {
    let mut lists = [list(10, 2), list(20, 2), list(30, 3)];
    lists[1].discounts.clear();
    let announced = ScheduledPrice {
        from_us: 40,
        gpu_model: "A100".to_owned(),
        price_per_gpu_hour_micro: 4,
    };
    let spans = price_spans(&lists, &[announced]);
    let prices: Vec<_> = spans
        .iter()
        .map(|span| (span.key.as_str(), span.value.0, span.from_us, span.until_us))
        .collect();
    assert_eq!(
        prices,
        [
            ("A100", 2, 10, Some(30)),
            ("A100", 3, 30, Some(40)),
            ("A100", 4, 40, None),
            ("", 1, 10, None)
        ]
    );
    let discounts: Vec<_> = discount_spans(&lists)
        .iter()
        .map(|span| (span.from_us, span.until_us))
        .collect();
    assert_eq!(discounts, [(10, Some(20)), (30, None)]);
}

#[test]
fn parse_month_accepts_only_yyyy_mm() {
    assert_eq!(parse_month("2026-10"), Some(OCTOBER));
    for invalid in [
        "2026-13",
        "2026-00",
        "2026-1",
        "26-10",
        "2026-+1",
        "1969-12",
        "2026-10-01",
        "",
    ] {
        assert_eq!(parse_month(invalid), None, "{invalid}");
    }
}
