//! `platform predict` requests predictions from a deployed model. `platform label` sends it ground-truth labels.

use super::batch::{self, BatchArgs};
use super::release;
use clap::Args;
use cli_client::config::Endpoint;
use cli_client::{Client, Global, with_query};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit, not_text, read_text};
use platform_proto::http::DeploymentView;
use serde::de::IgnoredAny;
use std::io::Read as _;
use std::path::{Path, PathBuf};

const EXAMPLES: &str = "\
Examples:
  # use the model's registered example
  platform predict churn

  platform predict churn '[{\"age\": 25, \"spent\": 2.0}]'
  platform predict churn --version 3 @rows.json
  platform predict churn @customers.csv

  # a large file, in a run; needs no deployment
  platform predict churn --input customers.parquet --output scores.csv

  # the equivalent HTTP request
  curl $URL/churn -H \"Authorization: Bearer $TOKEN\" --data @rows.json";

/// `platform predict`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Predict {
    /// Model
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Rows as JSON, or @FILE with JSON or CSV; `-` reads standard input [default: the example that the model was registered with]
    #[arg(value_name = "ROWS")]
    pub rows: Option<RowSource>,
    /// CSV column to use, for a model whose inputs have no names; repeatable [default: all]
    #[arg(long, value_name = "NAME")]
    pub input_column: Vec<String>,
    /// Model version; --input uses the newest if none is in production [default: the one in production]
    #[arg(long, value_name = "N")]
    pub version: Option<u64>,
    #[command(flatten)]
    batch: Option<BatchArgs>,
}

/// `platform label`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  platform label churn \\
      '{\"rows\": [{\"age\": 25, \"spent\": 2.0}], \"labels\": [\"stays\"]}'
  platform label churn @customers.csv --label-column churned

  # the equivalent HTTP request
  curl $URL/churn/labels -H \"Authorization: Bearer $TOKEN\" --data @labelled.json")]
pub struct Label {
    /// Model
    #[arg(value_name = "NAME")]
    pub name: String,
    /// JSON with `rows` and their `labels`, or @FILE with JSON or CSV; `-` reads standard input
    #[arg(value_name = "ROWS")]
    pub rows: RowSource,
    /// CSV column with the true labels [default: `label`, or the only column that is not a model input]
    #[arg(long, value_name = "NAME")]
    pub label_column: Option<String>,
    /// CSV column to use, for a model whose inputs have no names; repeatable [default: all]
    #[arg(long, value_name = "NAME")]
    pub input_column: Vec<String>,
    /// Accept this label although the model never learned it; repeatable
    #[arg(long, value_name = "LABEL")]
    pub new_class: Vec<String>,
    /// Model version to evaluate [default: the one in production]
    #[arg(long, value_name = "N")]
    pub version: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowSource {
    Inline(String),
    File(PathBuf),
    Stdin,
}

impl From<&str> for RowSource {
    fn from(argument: &str) -> Self {
        match (argument, argument.strip_prefix('@')) {
            ("-", _) => Self::Stdin,
            (_, Some(path)) => Self::File(PathBuf::from(path)),
            (text, None) => Self::Inline(text.to_owned()),
        }
    }
}

/// Request body. CSV is sent unparsed, because only the model server knows the column types.
#[derive(Debug, PartialEq, Eq)]
enum Body {
    Json(String),
    Csv(String),
}

type Query = Vec<(&'static str, Option<String>)>;

impl Body {
    /// Builds the query parameters that select CSV columns.
    fn columns(&self, inputs: Vec<String>, label: Option<String>) -> Result<Query, Failure> {
        if matches!(self, Self::Json(_)) && (!inputs.is_empty() || label.is_some()) {
            let failure = Failure::usage("--input-column and --label-column require CSV input");
            return Err(failure.hint("pass @FILE.csv, or omit the option"));
        }
        let inputs = inputs.into_iter().map(|name| ("input_column", Some(name)));
        Ok(inputs.chain([("label_column", label)]).collect())
    }
}

/// Requests predictions for the rows and prints the response.
pub async fn predict(global: &Global, printer: &Printer, args: Predict) -> Outcome {
    if let Some(flags) = args.batch {
        return batch::predict(
            &global.client()?,
            printer,
            &args.name,
            args.version,
            &args.input_column,
            flags,
        )
        .await;
    }
    let (route, body) = match args.rows {
        Some(rows) => ("", read_rows(rows)?),
        None => ("/example", Body::Json(String::new())),
    };
    let route = with_query(route, &body.columns(args.input_column, None)?);
    send_request(global, printer, &args.name, args.version, &route, body).await
}

/// Sends rows with their true labels to a deployed model, and prints the model's accuracy on those rows.
pub async fn label(global: &Global, printer: &Printer, args: Label) -> Outcome {
    let body = read_rows(args.rows)?;
    let mut query = body.columns(args.input_column, args.label_column)?;
    for class in args.new_class {
        query.push(("new_class", Some(class)));
    }
    let route = with_query("/labels", &query);
    send_request(global, printer, &args.name, args.version, &route, body).await
}

async fn send_request(
    global: &Global,
    printer: &Printer,
    name: &str,
    version: Option<u64>,
    route: &str,
    body: Body,
) -> Outcome {
    let endpoint = global.endpoint()?;
    let client = Client::new(endpoint.clone())?;
    let deployment: DeploymentView = client.get(&release::path(name)).await?;
    let url = match version {
        None => deployment.url.clone(),
        Some(version) => deployment
            .releases
            .iter()
            .find(|release| release.version == version)
            .and_then(|release| release.url.clone()),
    };
    let Some(url) = url else {
        if lacks_gateway(&deployment, version) {
            let message = format!("{name} is deployed, but no gateway is connected");
            return Err(Failure::not_found(message)
                .hint("ask an administrator to start one: platform gateway --help"));
        }
        let mut served = deployment.releases.iter().filter(|one| one.url.is_some());
        return Err(not_served(
            name,
            version,
            served.next().map(|one| one.version),
        ));
    };
    let root = url
        .find("://")
        .and_then(|at| url[at + 3..].find('/').map(|end| at + 3 + end));
    let (base, path) = url.split_at(root.unwrap_or(url.len()));
    let gateway = Client::new(Endpoint {
        url: base.to_owned(),
        // The cluster's CA issues no server certificates to gateways.
        ca_pem: None,
        ..endpoint
    })?;
    let path = format!("{path}{route}");
    let (content_type, text) = match body {
        Body::Json(text) => ("application/json", text),
        Body::Csv(text) => ("text/csv", text),
    };
    let mut response: serde_json::Value = gateway
        .post_bytes(&path, content_type, text.into_bytes().into())
        .await?;
    if printer.json {
        printer.document(&response)?;
    } else {
        let notes = response
            .as_object_mut()
            .and_then(|fields| fields.remove("notes"));
        let notes = notes.iter().filter_map(|notes| notes.as_array()).flatten();
        for note in notes.filter_map(|note| note.as_str()) {
            printer.note(note);
        }
        printer.event(&response)?;
    }
    Ok(exit::DONE)
}

/// Whether the requested version would have a URL if a gateway were connected.
fn lacks_gateway(deployment: &DeploymentView, version: Option<u64>) -> bool {
    if version.is_none() || version == deployment.production {
        return deployment.production.is_some() && deployment.url.is_none();
    }
    let mut releases = deployment.releases.iter();
    releases.any(|one| Some(one.version) == version && one.ready > 0 && one.url.is_none())
}

/// Builds the error for a model version that is not being served. The hint suggests the `served` version, if any.
fn not_served(name: &str, requested: Option<u64>, served: Option<u64>) -> Failure {
    let target = requested.map_or_else(
        || "in production".to_owned(),
        |version| format!("as v{version}"),
    );
    Failure::not_found(format!("{name} is not served {target}")).hint(match served {
        Some(version) => {
            format!("v{version} is available: platform predict {name} --version {version} ROWS")
        }
        None => format!("check the deployment with: platform deployments show {name}"),
    })
}

fn read_rows(rows: RowSource) -> Result<Body, Failure> {
    let is_named_csv = matches!(&rows, RowSource::File(path)
        if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("csv")));
    let (text, source) = match rows {
        RowSource::Inline(text) if Path::new(&text).is_file() => {
            return Err(Failure::usage(format!(
                "expected input rows, but `{text}` is a file name"
            ))
            .hint(format!("to send its contents, use @{text}")));
        }
        RowSource::Inline(text) => (text, "the ROWS argument".to_owned()),
        RowSource::File(path) => (read_text(&path)?, path.display().to_string()),
        RowSource::Stdin => {
            let mut bytes = Vec::new();
            std::io::stdin().read_to_end(&mut bytes).map_err(|error| {
                Failure::error(format!("failed to read standard input: {error}"))
            })?;
            let text =
                platform_portable::text::decode(&bytes).map_err(not_text("standard input"))?;
            (text, "standard input".to_owned())
        }
    };
    match to_json_document(&text) {
        Some(json) if !is_named_csv => Ok(Body::Json(json)),
        _ if is_named_csv || text.trim().contains(['\n', '\r']) => Ok(Body::Csv(text)),
        _ => Err(Failure::usage(format!("{source} is neither JSON nor CSV with a header and rows"))
            .allowed(r#"CSV, or rows as [{"age": 25}, ...], as one {"age": 25} per line, or as {"columns": {"age": [25, ...]}}"#)
            .hint("to send a file: @rows.csv or @rows.json")),
    }
}

/// Converts JSON or JSON Lines to a single JSON document, without validating the rows. `None` for other formats.
fn to_json_document(text: &str) -> Option<String> {
    let text = text.trim();
    if !text.starts_with(['[', '{']) {
        return None;
    }
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim().is_empty())
        .collect();
    let is_row = |line: &&str| serde_json::from_str::<IgnoredAny>(line).is_ok();
    if lines.len() > 1 && lines.iter().all(is_row) {
        return Some(format!("[{}]", lines.join(",")));
    }
    Some(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_json_and_json_lines() {
        for (text, expected) in [
            (" [[1, 2]]\n", Some("[[1, 2]]")),
            ("{\"a\": 1}\n", Some("{\"a\": 1}")),
            (
                "{\"a\": 1}\r\n{\"a\": 2}\n\n",
                Some("[{\"a\": 1},{\"a\": 2}]"),
            ),
            ("[1]\n[2]", Some("[[1],[2]]")),
            ("[\n{\"a\": NaN}\n]", Some("[\n{\"a\": NaN}\n]")),
            ("a,b\n1,2\n", None),
            ("", None),
        ] {
            assert_eq!(to_json_document(text).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn predicting_with_unserved_model_suggests_available_version() {
        insta::assert_snapshot!(not_served("churn", None, Some(3)), @r"
        churn is not served in production
          hint: v3 is available: platform predict churn --version 3 ROWS
        ");
        let unserved = not_served("churn", Some(3), None).body;
        assert_eq!(unserved.message, "churn is not served as v3");
        assert!(unserved.hint.unwrap().ends_with("deployments show churn"));
    }

    #[test]
    fn production_version_without_url_lacks_a_gateway() {
        let deployment = |production, url: Option<&str>| DeploymentView {
            model: "churn".to_owned(),
            tenant: "nlp".to_owned(),
            production,
            url: url.map(str::to_owned),
            ..DeploymentView::default()
        };
        assert!(lacks_gateway(&deployment(Some(1), None), None));
        assert!(lacks_gateway(&deployment(Some(1), None), Some(1)));
        assert!(!lacks_gateway(&deployment(Some(1), None), Some(2)));
        assert!(!lacks_gateway(&deployment(None, None), None));
        assert!(!lacks_gateway(&deployment(Some(1), Some("url")), Some(1)));
    }

    #[test]
    fn csv_file_needs_at_sign_and_is_sent_unchanged() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "a,b\n1,2\n").unwrap();
        let argument = file.path().display().to_string();
        let error = read_rows(RowSource::Inline(argument.clone())).unwrap_err();
        assert_eq!(
            error.body.hint,
            Some(format!("to send its contents, use @{argument}"))
        );
        let table = read_rows(RowSource::File(file.path().to_owned())).unwrap();
        assert_eq!(table, Body::Csv("a,b\n1,2\n".to_owned()));
        let columns = table.columns(vec!["a".into()], Some("b&c".into()));
        let query = with_query("", &columns.unwrap());
        assert_eq!(query, "?input_column=a&label_column=b%26c");
        let json = read_rows("[1]".into()).unwrap();
        assert!(json.columns(Vec::new(), Some("b".into())).is_err());
        assert!(read_rows("rows.csv".into()).is_err());
    }
}
