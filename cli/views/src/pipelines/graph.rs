//! Renders a pipeline as a left-to-right SVG graph, with one box per step or `map`.

use crate::{group_state, group_time, step_groups};
use cli_output::tables::escape_markup;
use platform_proto::http::{PipelineView, StepView};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// Sizes, in pixels.
const WIDTH: usize = 250;
const HEIGHT: usize = 56;
const COLUMN_GAP: usize = 56;
const ROW_GAP: usize = 20;
const MARGIN: usize = 20;
const TITLE: usize = 36;
const MAX_LABEL_CHARS: usize = 26;

const STYLE: &str = "text{font:13px system-ui,sans-serif;fill:#1f2328}.name{font-weight:600}.title{font-size:16px}\
.box{fill:#fff;stroke:#9a6700;stroke-width:1.5}.succeeded{stroke:#1a7f37}.failed{stroke:#cf222e;fill:#ffebe9}\
.cached{stroke:#8c959f;stroke-dasharray:5 3}.running{stroke:#0969da}.edge{fill:none;stroke:#8c959f}";

/// A box in the graph: its steps, grid position and input boxes.
struct Node<'a> {
    steps: &'a [StepView],
    column: usize,
    row: usize,
    inputs: BTreeSet<usize>,
}

impl Node<'_> {
    fn corner(&self) -> (usize, usize) {
        (
            MARGIN + self.column * (WIDTH + COLUMN_GAP),
            MARGIN + TITLE + self.row * (HEIGHT + ROW_GAP),
        )
    }
}

/// Assigns grid positions. Steps are in topological order, so one pass is enough.
fn lay_out(steps: &[StepView]) -> Vec<Node<'_>> {
    let mut nodes: Vec<Node<'_>> = Vec::new();
    let mut node_of: BTreeMap<&str, usize> = BTreeMap::new();
    let mut rows: BTreeMap<usize, usize> = BTreeMap::new();
    for steps in step_groups(steps) {
        let needs = steps.iter().flat_map(|step| &step.needs);
        let inputs: BTreeSet<usize> = needs
            .filter_map(|run| node_of.get(run.as_str()).copied())
            .collect();
        let column = inputs
            .iter()
            .map(|at| nodes[*at].column + 1)
            .max()
            .unwrap_or(0);
        let row = rows.entry(column).or_default();
        node_of.extend(steps.iter().map(|step| (step.run.as_str(), nodes.len())));
        nodes.push(Node {
            steps,
            column,
            row: *row,
            inputs,
        });
        *row += 1;
    }
    nodes
}

fn truncate_label(text: &str) -> String {
    match text.chars().count() > MAX_LABEL_CHARS {
        true => escape_markup(
            &text
                .chars()
                .take(MAX_LABEL_CHARS - 1)
                .chain(['…'])
                .collect::<String>(),
        ),
        false => escape_markup(text),
    }
}

pub fn svg(pipeline: &PipelineView, now_us: u64) -> String {
    let nodes = lay_out(&pipeline.steps);
    let mut drawn = String::new();
    for (node, from) in nodes
        .iter()
        .flat_map(|node| node.inputs.iter().map(move |at| (node, *at)))
    {
        let ((left, top), (right, end)) = (nodes[from].corner(), node.corner());
        let (left, start, end) = (left + WIDTH, top + HEIGHT / 2, end + HEIGHT / 2);
        let (out, into) = (left + COLUMN_GAP / 2, right - COLUMN_GAP / 2);
        // If an edge spans several columns, draw it in the gap below the row so that it does not cross other boxes.
        let lane = top + HEIGHT + ROW_GAP / 2;
        let way = match into > out {
            true => format!("Q{out} {start} {out} {lane}H{into}Q{into} {end} {right} {end}"),
            false => format!("C{out} {start} {into} {end} {right} {end}"),
        };
        let _ = writeln!(
            drawn,
            r#"<path class="edge" d="M{left} {start}{way}m-7 -4l7 4l-7 4"/>"#
        );
    }
    for node in &nodes {
        let (x, y) = node.corner();
        let name = match node.steps {
            [step] => step.name.clone(),
            steps => format!("{} × {}", steps[0].function, steps.len()),
        };
        let (state, time) = (group_state(node.steps), group_time(node.steps, now_us));
        let class = ["failed", "running", "succeeded", "cached"]
            .into_iter()
            .find(|one| state.contains(one));
        let subtitle = if time.is_empty() {
            state
        } else {
            format!("{state} · {time}")
        };
        let _ = writeln!(
            drawn,
            r#"<g transform="translate({x} {y})"><title>{}</title><rect class="box {}" width="{WIDTH}" height="{HEIGHT}" rx="8"/><text class="name" x="12" y="23">{}</text><text x="12" y="43">{}</text></g>"#,
            escape_markup(&format!("{name}: {subtitle}")),
            class.unwrap_or_default(),
            truncate_label(&name),
            truncate_label(&subtitle),
        );
    }
    let corners = nodes.iter().map(Node::corner);
    let width = corners
        .clone()
        .map(|(x, _)| x)
        .max()
        .unwrap_or(0)
        .max(WIDTH)
        + WIDTH
        + MARGIN;
    let height = corners.map(|(_, y)| y).max().unwrap_or(0) + HEIGHT + MARGIN;
    let title = escape_markup(&format!(
        "{} · {} · {}",
        pipeline.name, pipeline.run.id, pipeline.run.state
    ));
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" role="img"><title>{title}</title>
<style>{STYLE}</style><rect width="100%" height="100%" fill="#f6f8fa"/>
<text class="name title" x="{MARGIN}" y="{TITLE}">{title}</text>
{drawn}</svg>
"##
    )
}
