//! Sends generated requests to every MLflow route, on both databases. None may cause a server error or corrupt data.
//!
//! Each request is a valid request from `table.txt` with one field or path segment replaced. Numeric boundary values
//! are always tried, other values only in a seeded sample. `MLFLOW_ALL_INPUTS=1` tries every value.

use super::table::{Fixture, rows};
use crate::harness::Platform;
use coordinator_tracking::Database;
use platform_e2e::Postgres;
use serde_json::{Value, json};

const NANOSECONDS: i64 = 1_800_000_000_000_000_000;
/// One in this many field and value combinations is sent.
const SAMPLE_ONE_IN: u8 = 16;

fn boundary_numbers() -> Vec<Value> {
    let limits = json!([
        NANOSECONDS,
        i64::MAX / 1000,
        i64::MAX,
        i64::MIN,
        u64::MAX.to_string()
    ]);
    limits.as_array().unwrap().clone()
}

fn edge_case_values() -> Vec<Value> {
    // Use hashes, which compress poorly: PostgreSQL compresses text before checking the index size limit.
    let long: String = (0..100).map(|at| blake3::hash(&[at]).to_string()).collect();
    let nested = (0..125).fold(json!(1), |inner, _| json!([inner]));
    let names: Vec<String> = (0..1_200).map(|at| format!("tags.t{at}")).collect();
    let columns: Vec<String> = (0..1_200).map(|at| format!("name != '{at}'")).collect();
    let values = json!([
        null,
        true,
        0,
        -1,
        0.5,
        1e300,
        "",
        "NaN",
        "a\0b",
        "é🙂'\"%\\",
        "../x",
        "models:/x/",
        "runs:/",
        [],
        [null],
        {},
        "metrics.m < -1e999",
        "start_time > -1e300",
        "tags.k = '\0'",
        format!("{}.{}", u64::MAX, i64::MAX),
        long,
        nested,
        names,
        columns.join(" and "),
        columns[..500].join(" and "),
    ]);
    values.as_array().unwrap().clone()
}

/// Collects JSON pointers to `value` and its descendants.
fn pointers(value: &Value, at: String, all: &mut Vec<String>) {
    for (name, inner) in value.as_object().into_iter().flatten() {
        pointers(inner, format!("{at}/{name}"), all);
    }
    if let Some(inner) = value.get(0) {
        pointers(inner, format!("{at}/0"), all);
    }
    all.push(at);
}

/// Returns routes and bodies that differ from a valid request in one place.
fn variants(route: &str, body: &str, values: &[Value]) -> Vec<(String, String)> {
    let sends_all = std::env::var_os("MLFLOW_ALL_INPUTS").is_some();
    let valid: Value = serde_json::from_str(body).unwrap();
    let (mut fields, mut requests) = (Vec::new(), Vec::new());
    pointers(&valid, String::new(), &mut fields);
    for field in fields {
        let is_number = valid.pointer(&field).unwrap().is_number() || field == "/page_token";
        for (at, value) in values.iter().enumerate() {
            let draw = blake3::hash(format!("{route}{field}{at}").as_bytes()).as_bytes()[0];
            if sends_all
                || draw.is_multiple_of(SAMPLE_ONE_IN)
                || is_number && boundary_numbers().contains(value)
            {
                let mut changed = valid.clone();
                *changed.pointer_mut(&field).unwrap() = value.clone();
                requests.push((route.to_owned(), changed.to_string()));
            }
        }
    }
    for id in ["$RUN", "$LOGGED", "$TRACE", "file"]
        .into_iter()
        .filter(|id| route.contains(id))
    {
        let segments = ["%00", "%ff", "run-99999999999999999999"];
        requests.extend(segments.map(|segment| (route.replace(id, segment), body.to_owned())));
    }
    requests.push((
        format!("{route}?name=%00&name=%ff&max_results=-1"),
        String::new(),
    ));
    requests.push((route.to_owned(), body.to_owned()));
    requests
}

async fn assert_no_server_errors(database: Option<Database>) {
    let platform = Platform::start_in(tempfile::tempdir().unwrap(), database).await;
    let owner = platform.owner_in_nlp().await;
    let fixture = Fixture::new(&platform, &owner, 0).await;
    let time = json!({"start_time": NANOSECONDS}).to_string();
    let rejected = fixture.expect(400, &owner, "POST runs/create", &time).await;
    assert!(rejected["message"].to_string().contains("milliseconds"));

    let values = [boundary_numbers(), edge_case_values()].concat();
    let mut failures = Vec::new();
    for row in rows() {
        for (route, body) in variants(row.route, &fixture.expand(row.body), &values) {
            let (status, text) = fixture.send(&owner, &route, &body).await;
            if status >= 500 {
                failures.push(format!("{route} {body:.300}: {status} {text:.300}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    for row in rows().iter().filter(|row| row.route.ends_with("search")) {
        fixture.expect(200, &owner, row.route, row.body).await;
    }
    for route in [
        "GET /v1/tracking?details=true",
        "GET /v1/models",
        "GET /v1/audit",
    ] {
        fixture.expect(200, &owner, route, "").await;
    }
}

#[tokio::test]
async fn no_input_causes_a_server_error_on_sqlite() {
    assert_no_server_errors(None).await;
}

#[tokio::test]
async fn no_input_causes_a_server_error_on_postgres() {
    if let Some(server) = Postgres::shared() {
        assert_no_server_errors(Some(Database::postgres(&server.database()).unwrap())).await;
    }
}
