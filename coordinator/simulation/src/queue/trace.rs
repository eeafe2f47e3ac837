//! Parses job traces from CSV.

use super::seconds::parse_us;
use coordinator_admission::Rejection;
use flate2::bufread::MultiGzDecoder;
use std::collections::BTreeMap;
use std::io::{BufRead, Read};

const REQUIRED_COLUMNS: [&str; 5] = ["job_id", "submit", "tenant", "gpus", "duration"];
const HINT: &str =
    "a trace has the columns job_id,submit,tenant,gpus,duration and optionally user,name,pred";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceRun {
    pub name: String,
    /// Submission time relative to the start of the trace. Negative for runs read by `Trace::read_history`.
    pub submitted_us: i64,
    pub tenant: String,
    /// Total GPUs across all nodes.
    pub gpus: u32,
    /// Number of nodes, which must divide `gpus`. Defaults to as few as possible.
    pub nodes: Option<u32>,
    /// Lets the run backfill.
    pub time_limit_ms: Option<u64>,
    /// Run time. The scheduler sees it only after the run ends.
    pub duration_us: u64,
    /// User and job name, if present. The duration predictor groups runs by this key.
    pub kind: Option<String>,
    /// Predicted duration from the `pred` column. Overrides the platform's own prediction.
    pub predicted_us: Option<u64>,
    /// Whether the run resumes after a preemption. Otherwise it starts over, and is neither time-sliced nor moved.
    pub can_checkpoint: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trace {
    pub runs: Vec<TraceRun>,
}

impl Trace {
    /// Marks a share of the runs, from 0 to 1, as unable to checkpoint. The choice depends only on the row number.
    pub fn disable_checkpoints(&mut self, share: f64) {
        // Multiples of the golden ratio spread evenly, and follow no period that the trace might have.
        let step = (5_f64.sqrt() - 1.0) / 2.0;
        for (row, run) in self.runs.iter_mut().enumerate() {
            run.can_checkpoint = (row as f64 * step).fract() >= share;
        }
    }

    /// Parses and validates a plain or gzipped CSV trace. `name` is used in error messages.
    pub fn read(reader: impl BufRead, name: &str) -> Result<Self, Rejection> {
        let trace = read(reader, name, 0)?;
        if trace.runs.is_empty() {
            return Err(Rejection::invalid(format!("{name} contains no runs"))
                .allowed("at least one row below the header")
                .hint(HINT));
        }
        Ok(trace)
    }

    /// Like [`Trace::read`], for runs that precede the trace. Allows negative times and zero rows.
    pub fn read_history(reader: impl BufRead, name: &str) -> Result<Self, Rejection> {
        read(reader, name, i64::MIN)
    }
}

fn read(mut reader: impl BufRead, name: &str, earliest_us: i64) -> Result<Trace, Rejection> {
    let start = reader
        .fill_buf()
        .map_err(|error| Rejection::invalid(format!("cannot read {name}: {error}")))?;
    // Detect gzip by magic bytes instead of the file name, so that pipes work.
    let plain: Box<dyn Read + '_> = if start.starts_with(&[0x1f, 0x8b]) {
        Box::new(MultiGzDecoder::new(reader))
    } else {
        Box::new(reader)
    };
    let mut table = csv::ReaderBuilder::new()
        .trim(csv::Trim::All)
        .from_reader(plain);
    let csv_error = |error: csv::Error| {
        Rejection::invalid(format!("cannot read {name}: {error}"))
            .allowed("a UTF-8 CSV file with a header, optionally gzipped")
            .hint(HINT)
    };
    let columns: BTreeMap<String, usize> = table
        .headers()
        .map_err(csv_error)?
        .iter()
        .enumerate()
        .map(|(position, column)| (column.trim_start_matches('\u{feff}').to_owned(), position))
        .collect();
    let missing: Vec<&str> = REQUIRED_COLUMNS
        .into_iter()
        .filter(|column| !columns.contains_key(*column))
        .collect();
    if !missing.is_empty() {
        let present: Vec<&str> = columns
            .keys()
            .map(String::as_str)
            .filter(|column| !column.is_empty())
            .collect();
        let found = if present.is_empty() {
            "the file is empty".to_owned()
        } else {
            format!("it has {}", present.join(", "))
        };
        return Err(Rejection::invalid(format!(
            "{name} lacks the column {}: {found}",
            missing.join(", ")
        ))
        .hint(HINT));
    }
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let mut runs = Vec::new();
    for (line, row) in (2..).zip(table.records()) {
        let row = row.map_err(csv_error)?;
        let cell = |column: &str| {
            columns
                .get(column)
                .and_then(|position| row.get(*position))
                .filter(|text| !text.is_empty())
        };
        let run = read_run(&cell, earliest_us).map_err(|(column, allowed)| {
            Rejection::invalid(format!(
                "{name}, line {line}: {column} is {:?}",
                cell(column).unwrap_or_default()
            ))
            .allowed(allowed)
        })?;
        if let Some(first) = seen.insert(run.name.clone(), line) {
            return Err(Rejection::invalid(format!(
                "{name}, line {line}: job_id {:?} is also on line {first}",
                run.name
            ))
            .allowed("a different job_id on each line"));
        }
        runs.push(run);
    }
    Ok(Trace { runs })
}

/// Parses one row. The error is the invalid column and a description of its valid values.
fn read_run<'a>(
    cell: &dyn Fn(&str) -> Option<&'a str>,
    earliest_us: i64,
) -> Result<TraceRun, (&'static str, &'static str)> {
    let submitted = "seconds from the trace's start, 0 or more";
    let text = |column: &'static str| cell(column).ok_or((column, "a name"));
    let submitted_us = cell("submit")
        .and_then(parse_us)
        .filter(|us| *us >= earliest_us)
        .ok_or(("submit", submitted))?;
    let positive = |column: &'static str, text: &str| {
        parse_us(text)
            .and_then(|us| u64::try_from(us).ok())
            .filter(|us| *us > 0)
            .ok_or((column, "seconds, more than 0"))
    };
    Ok(TraceRun {
        can_checkpoint: true,
        name: text("job_id")?.to_owned(),
        submitted_us,
        tenant: text("tenant")?.to_owned(),
        gpus: cell("gpus")
            .and_then(|text| text.parse().ok())
            .filter(|gpus| *gpus > 0)
            .ok_or(("gpus", "a whole number of GPUs, 1 or more"))?,
        nodes: None,
        time_limit_ms: None,
        duration_us: positive("duration", cell("duration").unwrap_or_default())?,
        predicted_us: cell("pred")
            .map(|text| positive("pred", text))
            .transpose()?,
        kind: match (cell("user"), cell("name")) {
            (None, None) => None,
            (user, name) => Some(format!(
                "{}\u{1f}{}",
                user.unwrap_or_default(),
                name.unwrap_or_default()
            )),
        },
    })
}
