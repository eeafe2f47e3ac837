//! Monthly finance reports across time zones and daylight saving changes, checked with the FOCUS validator.

use crate::runs::guardrails::assert_rejected;
use platform_e2e::{CommandOutput, Options, Platform, binary, eventually, finish, skip_part};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

const HOUR_S: i64 = 3_600;
/// 2027-10-31 00:00 UTC. An hour later the clocks of Berlin go back, and a week later those of New York.
const LAST_OF_OCTOBER_S: i64 = 1_824_940_800;
/// Time zone, end of its October in minutes after `LAST_OF_OCTOBER_S`, and hours in its October and November.
const ZONES: [(&str, i64, [i64; 2]); 3] = [
    ("Asia/Kathmandu", 18 * 60 + 15, [744, 720]),
    ("Europe/Berlin", 23 * 60, [745, 720]),
    ("America/New_York", 28 * 60, [744, 721]),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Runs a space-separated command line, with a client time zone that is not in `ZONES`.
fn cli(platform: &Platform, line: &str) -> CommandOutput {
    let arguments: Vec<&str> = line.split(' ').collect();
    finish(platform.command(&arguments).env("TZ", "Pacific/Auckland"))
}

fn set_clock(platform: &Platform, to_s: i64) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let (new, clock) = (
        platform.folder().join("clock.new"),
        platform.folder().join("clock"),
    );
    std::fs::write(&new, (to_s - now.as_secs().cast_signed()).to_string()).unwrap();
    std::fs::rename(new, clock).unwrap();
}

/// Starts a platform with two GPUs and its clock set to 2027-10-30.
fn platform_in_october() -> Platform {
    let library = binary().with_file_name("libfake_clock.so");
    assert!(
        library.exists(),
        "libfake_clock.so not found: run `cargo build --workspace --lib`"
    );
    let mut platform = Platform::prepare(Options {
        devices: vec!["2xA100-80G".to_owned()],
        ..Options::default()
    });
    let clock = platform.folder().join("clock");
    platform.set_environment(&[
        ("LD_PRELOAD", library.to_str().unwrap()),
        ("FAKE_CLOCK", clock.to_str().unwrap()),
    ]);
    set_clock(&platform, LAST_OF_OCTOBER_S - 24 * HOUR_S);
    platform.launch();
    platform.wait_until_ready();
    platform
}

/// Executes one run each for the tenants `nlp` and `ads`, from shortly before the Unix time `at_s` until after it.
fn run_across(platform: &Platform, at_s: i64) {
    set_clock(platform, at_s - 2);
    let runs = [("nlp", 1000), ("ads", 333)].map(|(tenant, milli)| {
        let mut spec = json!({
            "name": "größe, \"x\"", "command": ["sleep", "1000"], "tenant": tenant, "tags": {"team": tenant, "site": "Köln"},
        });
        match milli {
            1000 => spec["gpus"] = json!(1),
            _ => spec["gpu_share_milli"] = json!(milli),
        }
        platform.submit(&format!("{tenant}-{at_s}"), &spec)
    });
    for run in &runs {
        platform.wait_for(run, &["running"]);
    }
    // Wait slightly longer, because a node measures a shorter duration than the coordinator.
    let after = format!("/v1/cost?since_us={}", at_s * 1_000_000 + 500_000);
    eventually("the clock has passed the boundary", || {
        (platform.http().send("GET", &after, None, b"").ok()?.status == 200).then_some(())
    });
    for run in &runs {
        cli(platform, &format!("stop {run} --yes")).expect(0);
        platform.wait_for_end(run);
    }
}

fn ledger(platform: &Platform, since_us: &Value, until_us: &Value) -> Value {
    let mut command = Command::new("python3");
    command.arg(root().join("tests/focus/ledger.py"));
    command.arg(
        platform
            .home()
            .join("data/coordinator/tracking/tracking.sqlite"),
    );
    finish(command.args([since_us.to_string(), until_us.to_string()])).json()
}

/// Sums the `BilledCost` column of a FOCUS cost export by `x_ChargeType`, in millionths of the currency unit.
fn billed(file: &str) -> BTreeMap<&'static str, i64> {
    let mut sums = BTreeMap::new();
    for line in file.lines().skip(1) {
        let kinds = [
            ("Idle", ",Idle,"),
            ("Discount", ",Discount,"),
            ("Usage", ",Usage,"),
        ];
        let (kind, _) = kinds
            .into_iter()
            .find(|(_, cell)| line.contains(cell))
            .unwrap();
        let (whole, fraction) = line.split(',').next().unwrap().split_once('.').unwrap();
        *sums.entry(kind).or_default() += format!("{whole}{fraction:0<6}").parse::<i64>().unwrap();
    }
    sums
}

/// Checks one month in the platform's time zone, and returns its cost in millionths.
fn check_month(platform: &Platform, month: &str, hours: i64) -> i64 {
    let cost = cli(platform, &format!("cost --month {month} --json")).json();
    let (since_us, until_us) = (&cost["since_us"], &cost["until_us"]);
    let length_us = until_us.as_i64().unwrap() - since_us.as_i64().unwrap();
    assert_eq!(length_us, hours * HOUR_S * 1_000_000);
    let charged = ledger(platform, since_us, until_us)["cost_micro"]
        .as_i64()
        .unwrap();
    assert_eq!(cost["total"]["cost_micro"], charged);

    let billed = billed(
        cli(
            platform,
            &format!("cost export --format focus --month {month}"),
        )
        .expect(0),
    );
    assert_eq!(billed.values().sum::<i64>(), charged, "{billed:?}");
    assert!(billed["Discount"] < 0 && billed["Idle"] == 0, "{billed:?}");

    let report = cli(platform, &format!("cost chargeback --month {month} --json")).json();
    let (total, rows) = (&report["total"], report["rows"].as_array().unwrap());
    assert_eq!(
        (&total["usage_micro"], &total["platform_micro"]),
        (&json!(charged), &json!(1_000_000_001))
    );
    let paid: i64 = rows
        .iter()
        .map(|row| row["total_micro"].as_i64().unwrap())
        .sum();
    assert_eq!(
        paid,
        charged + 1_000_000_001 + total["idle_micro"].as_i64().unwrap()
    );
    let centres: Vec<&Value> = rows.iter().map(|row| &row["cost_centre"]).collect();
    assert_eq!(centres, ["0042", "4711"]);
    if month == "2027-11" {
        // Both GPUs existed all month, at 7.77 per hour. Each day's idle time and each discount are rounded down.
        let parts = ["usage_micro", "discount_micro", "idle_micro"];
        let at_list_price: i64 = parts.iter().map(|part| total[part].as_i64().unwrap()).sum();
        assert!(
            (at_list_price - 2 * hours * 7_770_000).abs() < 40,
            "{report:#}"
        );
    }
    charged
}

#[test]
fn finops_focus_export_matches_cost_report_and_recorded_charges_across_time_zones() {
    let platform = platform_in_october();
    for line in [
        "tenants create research",
        "tenants create nlp --parent research",
        "tenants create ads",
        "policy set --currency EUR --price A100-80G=7.77 --discount tenant:research=15 --shared-cost usage",
        "policy set --cost-centre tenant:research=4711 --cost-centre tag:team=ads=0042 --platform-cost 1000.000001",
    ] {
        cli(&platform, line).expect(0);
    }
    for (_, minutes, _) in ZONES {
        run_across(&platform, LAST_OF_OCTOBER_S + minutes * 60);
    }
    // Ensure that November has a run in every zone, regardless of the timing above.
    run_across(&platform, LAST_OF_OCTOBER_S + (7 * 24 + 6) * HOUR_S);
    set_clock(&platform, LAST_OF_OCTOBER_S + 40 * 24 * HOUR_S);
    // Policy changes in December must not affect earlier months.
    cli(
        &platform,
        "policy set --cost-centre tenant:research=9999 --no-discount tenant:research",
    )
    .expect(0);
    let full_ledger = eventually("the ledger has every run", || {
        Some(ledger(&platform, &json!(0), &json!(i64::MAX))).filter(|ledger| ledger["rows"] == 8)
    });

    let (mut files, mut crossing) = (Vec::new(), 0);
    for (zone, minutes, hours) in ZONES {
        cli(&platform, &format!("policy set --time-zone {zone}")).expect(0);
        let months = [("2027-10", hours[0]), ("2027-11", hours[1])];
        let costs = months.map(|(month, hours)| check_month(&platform, month, hours));
        assert_eq!(full_ledger["cost_micro"], costs[0] + costs[1], "{zone}");
        let by_month = cli(
            &platform,
            "cost --by month --since 2027-10 --until 2027-12 --json",
        )
        .json();
        let rows = by_month["rows"].as_array().unwrap().iter();
        let rows: Vec<Value> = rows
            .map(|row| json!([row["key"], row["cost_micro"]]))
            .collect();
        assert_eq!(
            rows,
            [json!(["2027-10", costs[0]]), json!(["2027-11", costs[1]])]
        );

        let end_us = json!((LAST_OF_OCTOBER_S + minutes * 60) * 1_000_000);
        assert_eq!(
            cli(&platform, "cost --month 2027-10 --json").json()["until_us"],
            end_us
        );
        crossing += ledger(&platform, &json!(0), &end_us)["crossing_the_end"]
            .as_u64()
            .unwrap();
        // Select the month that contains the daylight saving change.
        let month = if hours[1] == 720 {
            "2027-10"
        } else {
            "2027-11"
        };
        let extensions: &[&str] = if zone == "Europe/Berlin" {
            &["csv", "parquet"]
        } else {
            &["csv"]
        };
        for extension in extensions {
            let file = platform.folder().join(format!("{minutes}.{extension}"));
            platform
                .cli(&[
                    "cost",
                    "export",
                    "--month",
                    month,
                    "--output",
                    file.to_str().unwrap(),
                ])
                .expect(0);
            files.push(file);
        }
    }
    assert!(crossing > 0, "no run crossed the end of a month");
    assert_member_sees_only_own_tenant(&platform);
    validate(&files);
}

fn assert_member_sees_only_own_tenant(platform: &Platform) {
    let token = cli(
        platform,
        "tokens create --user bo --tenant ads --role member --json",
    )
    .json();
    let member = platform.http().with_token(token["secret"].as_str());
    let file = member
        .send("GET", "/v1/cost/export?month=2027-11", None, b"")
        .unwrap()
        .text();
    let report = member.get("/v1/cost/chargeback?month=2027-11");
    let window = format!(
        "since_us={}&until_us={}",
        report["since_us"], report["until_us"]
    );
    let own = member.get(&format!("/v1/cost?{window}"))["total"]["cost_micro"].clone();
    assert_eq!(json!(billed(&file)), json!({"Usage": own}));
    assert_eq!(
        (
            &report["total"]["total_micro"],
            report["rows"].as_array().map(Vec::len)
        ),
        (&own, Some(1))
    );
    assert!(!file.contains("nlp"), "{file}");
}

fn validate(files: &[PathBuf]) {
    let python = root().join("target/focus-validator/bin/python");
    if !root().join("target/focus-validator/installed").exists() {
        return skip_part("the FOCUS validation", "no FOCUS validator");
    }
    let mut command = Command::new(python);
    command
        .arg(root().join("tests/focus/validate.py"))
        .args(files);
    let finished = finish(&mut command);
    let verdicts: Vec<&str> = finished.expect(0).lines().collect();
    assert_eq!(verdicts.len(), 2, "CSV and Parquet: {finished:?}");
    for verdict in verdicts {
        let verdict: Value = serde_json::from_str(verdict).unwrap();
        // One failure is unavoidable: FOCUS rules InvoiceId-C-004 and C-005 require the column to be null and
        // non-null.
        assert_eq!(verdict["failed"], json!(["InvoiceId-C-005-C"]), "{verdict}");
        assert!(verdict["passed"].as_u64() > Some(250), "{verdict}");
    }
}

#[test]
fn budgets_and_prices_follow_the_time_zone() {
    let platform = platform_in_october();
    cli(&platform, "budgets set all --tenant default --amount 100").expect(0);
    assert_rejected(
        &cli(&platform, "policy set --time-zone Berlin"),
        2,
        &["\"Berlin\" is not a time zone", "Europe/Berlin"],
    );
    assert_rejected(
        &cli(&platform, "policy set --discount tag:team=nlp=5"),
        2,
        &["not a discount"],
    );
    assert_rejected(
        &cli(&platform, "policy set --cost-centre tenant:npl=1"),
        2,
        &["\"npl\" does not exist"],
    );
    assert_rejected(
        &cli(&platform, "cost export --month 2027-11"),
        2,
        &["2027-11 has not begun", "2027-10"],
    );
    cli(
        &platform,
        "policy set --time-zone europe/berlin --price A100-80G=2.125 --from 2027-11",
    )
    .expect(0);
    let november_s = LAST_OF_OCTOBER_S + 23 * HOUR_S;
    let shown = cli(&platform, "budgets show all");
    assert!(
        shown
            .expect(0)
            .contains("from 2027-10-01 Europe/Berlin until 2027-11-01 Europe/Berlin"),
        "{shown:?}"
    );

    // Move to one minute into November in the policy's time zone, when it is still October in UTC.
    set_clock(&platform, november_s + 60);
    eventually("the budget's next month has begun", || {
        let budget = cli(&platform, "budgets show all --json").json();
        (budget["period_start_us"] == november_s * 1_000_000).then_some(())
    });
    let history = cli(&platform, "cost prices --json").json();
    let prices = history["prices"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|price| price["gpu_model"] == "A100-80G");
    let prices: Vec<Value> = prices
        .map(|price| json!([price["price_micro"], price["until_us"]]))
        .collect();
    assert_eq!(
        prices,
        [
            json!([2_500_000, november_s * 1_000_000]),
            json!([2_125_000, null])
        ]
    );
}
