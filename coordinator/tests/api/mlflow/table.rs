//! Reads `table.txt`: every MLflow route with a valid request, who may send it, and its audit action. Rows run in
//! order, so deletions come last. The "outsider" is another tenant's admin with the resource owner's user name.

use crate::harness::{Caller, PRIVATE, Platform};
use coordinator_mlflow::{artifact_routes, tracking_routes};
use serde_json::{Value, json};

pub const FILES: &str = "/api/2.0/mlflow-artifacts/artifacts";

pub struct Row {
    pub route: &'static str,
    pub owner: bool,
    pub colleague: bool,
    pub viewer: bool,
    pub outsider: bool,
    pub audited: Option<&'static str>,
    pub body: &'static str,
}

pub fn rows() -> Vec<Row> {
    let row = |line: &'static str| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [owner, colleague, viewer, outsider] = [1, 2, 3, 4].map(|at| cells[at] == "yes");
        let audited = Some(cells[5]).filter(|action| *action != "-");
        Row {
            route: cells[0],
            owner,
            colleague,
            viewer,
            outsider,
            audited,
            body: cells[6],
        }
    };
    include_str!("table.txt").lines().skip(1).map(row).collect()
}

/// Splits a route into its method and full path.
fn split(route: &str) -> (&str, String) {
    let (method, path) = route.split_once(' ').unwrap();
    match path.replace("$FILES", FILES) {
        path if path.starts_with('/') => (method, path),
        path => (method, format!("/api/2.0/mlflow/{path}")),
    }
}

/// One instance of every resource that the table refers to.
pub struct Fixture<'a> {
    platform: &'a Platform,
    variables: Vec<(&'static str, String)>,
}

impl<'a> Fixture<'a> {
    pub async fn new(platform: &'a Platform, owner: &Caller, serial: usize) -> Self {
        let search = r#""filter": "", "order_by": ["name"], "max_results": 100, "page_token": """#;
        let location = json!({"mlflow_experiment": {"experiment_id": "$EXPERIMENT"}});
        let variables = vec![
            ("$SEARCH", search.to_owned()),
            ("$LOCATION", location.to_string()),
            ("$TAG", json!({"key": "k", "value": "v"}).to_string()),
            ("$NAME", format!("{PRIVATE}-{serial}")),
            ("$TRACE", format!("tr-{PRIVATE}-{serial}")),
            ("$SERIAL", serial.to_string()),
        ];
        let mut fixture = Self {
            platform,
            variables,
        };
        let named = r#"{"experiment_id": "$EXPERIMENT", "name": "$NAME", "run_name": "$NAME"}"#;
        for (variable, route, pointer) in [
            ("$EXPERIMENT", "POST experiments/create", "/experiment_id"),
            ("$RUN", "POST runs/create", "/run/info/run_id"),
            ("$LOGGED", "POST logged-models", "/model/info/model_id"),
        ] {
            let created = fixture.expect(200, owner, route, named).await;
            let id = created.pointer(pointer).unwrap().as_str().unwrap();
            fixture.variables.push((variable, id.to_owned()));
        }
        let trace =
            r#"{"trace": {"trace_info": {"trace_id": "$TRACE", "trace_location": $LOCATION}}}"#;
        let assessment = r#"{"assessment": {"assessment_id": "a-1"}}"#;
        for (route, body) in [
            ("PUT $FILES/0/$RUN/artifacts/file", "{}"),
            ("POST registered-models/create", named),
            (
                "POST registered-models/create",
                r#"{"name": "$NAME-spare"}"#,
            ),
            ("POST model-versions/create", named),
            ("POST traces", trace),
            ("POST traces/$TRACE/assessments", assessment),
        ] {
            fixture.expect(200, owner, route, body).await;
        }
        fixture
    }

    pub fn expand(&self, text: &str) -> String {
        let variables = self.variables.iter();
        variables.fold(text.to_owned(), |text, (name, value)| {
            text.replace(name, value)
        })
    }

    pub async fn send(&self, caller: &Caller, route: &str, body: &str) -> (u16, String) {
        let (method, path) = split(route);
        let (path, body) = (self.expand(&path), self.expand(body).into());
        self.platform
            .send(method, &path, &caller.secret, body)
            .await
    }

    pub async fn expect(&self, status: u16, caller: &Caller, route: &str, body: &str) -> Value {
        let (actual, text) = self.send(caller, route, body).await;
        assert_eq!(actual, status, "{}: {route} {body}: {text}", caller.name);
        serde_json::from_str(&text).unwrap_or_default()
    }
}

#[test]
fn access_table_lists_every_mlflow_route() {
    for (prefix, routes) in [
        ("mlflow", tracking_routes()),
        ("mlflow-artifacts", artifact_routes()),
    ] {
        for (method, pattern, _) in routes {
            let pattern = format!("/api/2.0/{prefix}{pattern}");
            let expected: Vec<&str> = pattern.split('/').collect();
            let max_parts = if pattern.contains('*') {
                expected.len()
            } else {
                usize::MAX
            };
            let covers = |row: &Row| {
                let (actual, path) = split(row.route);
                let parts: Vec<&str> = path.splitn(max_parts, '/').collect();
                let mut pairs = expected.iter().zip(&parts);
                actual == method
                    && parts.len() == expected.len()
                    && pairs.all(|(expected, part)| expected == part || expected.starts_with('{'))
            };
            assert!(
                rows().iter().any(covers),
                "add {method} {pattern} to table.txt"
            );
        }
    }
}
