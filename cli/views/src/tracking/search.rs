//! Renders runs with their parameters and metrics as columns.

use crate::is_user_metric;
use cli_output::Paint;
use cli_output::amounts::{ago, metric};
use cli_output::tables::{plain, table_of_values};
use platform_proto::http::TrackedRun;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum columns shown in addition to the requested fields.
const MAX_EXTRA_COLUMNS: usize = 6;

/// Renders `platform runs list --where` and large comparisons. The `requested` fields, such as `metrics.loss`, come
/// first, followed by the parameters and metrics that differ between runs.
pub fn search_results(
    runs: &[TrackedRun],
    requested: &[String],
    now_us: u64,
    paint: Paint,
) -> String {
    if runs.is_empty() {
        return "no matching runs; list a run's metrics and parameters with: platform runs show RUN\n".to_owned();
    }
    let mut fields: Vec<String> = Vec::new();
    let known: BTreeSet<String> = runs.iter().flat_map(fields_of).collect();
    fields.extend(
        requested
            .iter()
            .filter(|field| known.contains(*field))
            .cloned(),
    );
    let others = known
        .iter()
        .filter(|field| !requested.contains(field) && differs(runs, field));
    // Parameters get at most half of the extra columns, to leave room for metrics.
    let (params, metrics): (Vec<&String>, Vec<&String>) =
        others.partition(|field| field.starts_with("params."));
    let others = params
        .into_iter()
        .take(MAX_EXTRA_COLUMNS / 2)
        .chain(metrics);
    fields.extend(others.take(MAX_EXTRA_COLUMNS).cloned());

    let mut heading = vec!["run", "name", "state"];
    heading.extend(fields.iter().map(|field| short_name(field)));
    heading.push("started");
    let rows = runs.iter().map(|run| {
        let state = match run.status.as_str() {
            "unknown" => String::new(),
            status => status.to_owned(),
        };
        let mut row = vec![run.run.clone(), plain(&run.name), state];
        row.extend(fields.iter().map(|field| value(run, field)));
        row.push(match run.started_us {
            0 => String::new(),
            started_us => ago(started_us, now_us),
        });
        row
    });
    table_of_values(&heading, rows.collect(), paint)
}

fn fields_of(run: &TrackedRun) -> impl Iterator<Item = String> {
    let metrics = run.metrics.keys().filter(|key| is_user_metric(key));
    let metrics = metrics.map(|key| format!("metrics.{key}"));
    let params = run.params.keys().map(|key| format!("params.{key}"));
    metrics.chain(params)
}

fn short_name(field: &str) -> &str {
    field.split_once('.').map_or(field, |(_, name)| name)
}

fn value(run: &TrackedRun, field: &str) -> String {
    match field.split_once('.') {
        Some(("metrics", key)) => {
            let latest = run.metrics.get(key);
            latest.map_or_else(String::new, |latest| metric(latest.value))
        }
        Some(("params", key)) => match run.params.get(key) {
            Some(serde_json::Value::String(text)) => plain(text),
            Some(other) => other.to_string(),
            None => String::new(),
        },
        _ => String::new(),
    }
}

/// Returns whether a field varies between runs. Always true for a single run.
fn differs(runs: &[TrackedRun], field: &str) -> bool {
    let values: BTreeSet<String> = runs.iter().map(|run| value(run, field)).collect();
    runs.len() == 1 || values.len() > 1
}

/// Extracts the unquoted field names from filter and sort expressions, in order of appearance.
pub fn fields_in(texts: &[Option<&str>]) -> Vec<String> {
    let mut fields = BTreeMap::new();
    for text in texts.iter().flatten() {
        for group in ["metrics.", "params."] {
            for (at, _) in text.match_indices(group) {
                let rest = &text[at + group.len()..];
                let name = match rest.chars().next() {
                    Some(quote @ ('`' | '"')) => rest[1..].split(quote).next(),
                    _ => rest
                        .split(|character: char| {
                            character.is_whitespace() || ",=<>!".contains(character)
                        })
                        .next(),
                };
                let position = fields.len();
                let field = format!("{group}{}", name.unwrap_or_default());
                fields.entry(field).or_insert(position);
            }
        }
    }
    let mut fields: Vec<(usize, String)> =
        fields.into_iter().map(|(field, at)| (at, field)).collect();
    fields.sort();
    fields.into_iter().map(|(_, field)| field).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_fields_from_filter_and_sort_expressions() {
        let texts = [
            Some("metrics.`val loss`<0.3 and params.lr = '1' and tags.a = 'b'"),
            Some("metrics.acc desc,params.lr"),
            None,
        ];
        assert_eq!(
            fields_in(&texts),
            ["metrics.val loss", "params.lr", "metrics.acc"]
        );
    }
}
