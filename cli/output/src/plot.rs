//! Line charts for the terminal, drawn with Braille characters (2×4 dots each).

use super::Paint;
use super::amounts::metric;

pub struct Curve {
    pub name: String,
    /// `(x, y)` points in drawing order.
    pub points: Vec<(f64, f64)>,
}

/// Output width when there is no terminal.
const DEFAULT_COLUMNS: u16 = 100;
const MAX_WIDTH: usize = 140;
const HEIGHT: usize = 16;
const DOTS_X: usize = 2;
const DOTS_Y: usize = 4;
/// The blank Braille pattern. The low eight bits of the code point select the dots.
const BRAILLE_BLANK: u32 = 0x2800;
/// Bit mask of each dot, indexed by row and column.
const DOT_BITS: [[u32; DOTS_X]; DOTS_Y] = [[0x01, 0x08], [0x02, 0x10], [0x04, 0x20], [0x40, 0x80]];
/// ANSI colours that are distinguishable on both dark and light backgrounds.
const COLOURS: [&str; 6] = ["36", "33", "35", "32", "34", "31"];

/// Draws the curves on shared axes, skipping non-finite points.
pub fn plot(curves: &[Curve], x_label: &str, paint: Paint) -> String {
    let all = || {
        let points = curves.iter().flat_map(|curve| &curve.points);
        points.filter(|(x, y)| x.is_finite() && y.is_finite())
    };
    if all().next().is_none() {
        return "no finite values to plot\n".to_owned();
    }
    let (left, right) = range(all().map(|(x, _)| *x));
    let (low, high) = range(all().map(|(_, y)| *y));
    let scale = [metric(high), metric(f64::midpoint(low, high)), metric(low)];
    let margin = scale.iter().map(String::len).max().unwrap_or_default();
    let columns = usize::from(paint.columns.unwrap_or(DEFAULT_COLUMNS));
    let width = columns.saturating_sub(margin + 3).clamp(10, MAX_WIDTH);
    let to_dot = |value: f64, from: f64, to: f64, dots: usize| {
        let fraction = if to > from {
            (value - from) / (to - from)
        } else {
            0.5
        };
        (fraction * (dots - 1) as f64).round() as usize
    };
    // Where curves overlap in a character cell, the cell takes the colour of the curve drawn last.
    let mut cells = vec![(BRAILLE_BLANK, 0); width * HEIGHT];
    for (index, curve) in curves.iter().enumerate() {
        let mut previous: Option<(usize, usize)> = None;
        for &(x, y) in &curve.points {
            if !x.is_finite() || !y.is_finite() {
                previous = None;
                continue;
            }
            let to = (
                to_dot(x, left, right, width * DOTS_X),
                HEIGHT * DOTS_Y - 1 - to_dot(y, low, high, HEIGHT * DOTS_Y),
            );
            for (column, row) in line(previous.unwrap_or(to), to) {
                let cell = &mut cells[row / DOTS_Y * width + column / DOTS_X];
                *cell = (cell.0 | DOT_BITS[row % DOTS_Y][column % DOTS_X], index);
            }
            previous = Some(to);
        }
    }
    let mut text = String::new();
    for (row, cells) in cells.chunks(width).enumerate() {
        let y_label = match row {
            0 => scale[0].as_str(),
            row if row == HEIGHT / 2 => scale[1].as_str(),
            row if row == HEIGHT - 1 => scale[2].as_str(),
            _ => "",
        };
        text.push_str(&format!("{y_label:>margin$} │"));
        for group in cells.chunk_by(|one, other| one.1 == other.1) {
            let drawn = group.iter().filter_map(|(dots, _)| char::from_u32(*dots));
            text.push_str(&coloured(&drawn.collect::<String>(), group[0].1, paint));
        }
        text.push('\n');
    }
    let (first, last) = (metric(left), metric(right));
    let gap = width.saturating_sub(first.chars().count() + last.chars().count());
    let centred_label = format!("{x_label:^gap$}");
    text.push_str(&format!("{:margin$} └{}\n", "", "─".repeat(width)));
    text.push_str(&format!("{:margin$}  {first}{centred_label}{last}\n", ""));
    for (index, curve) in curves.iter().enumerate() {
        let mark = coloured("━━", index, paint);
        let values = curve.points.iter().map(|(_, y)| *y).filter(|y| !y.is_nan());
        let (min, max) = range(values);
        let newest = curve.points.last().map_or(f64::NAN, |(_, y)| *y);
        text.push_str(&format!(
            "{:margin$}  {mark} {}: last {}, min {}, max {}\n",
            "",
            curve.name,
            metric(newest),
            metric(min),
            metric(max),
        ));
    }
    text
}

fn coloured(text: &str, index: usize, paint: Paint) -> String {
    match paint.on {
        true => format!("\x1b[{}m{text}\x1b[0m", COLOURS[index % COLOURS.len()]),
        false => text.to_owned(),
    }
}

fn range(values: impl Iterator<Item = f64>) -> (f64, f64) {
    values.fold((f64::INFINITY, f64::NEG_INFINITY), |(min, max), value| {
        (min.min(value), max.max(value))
    })
}

/// Rasterises the line segment between two dots.
fn line(from: (usize, usize), to: (usize, usize)) -> impl Iterator<Item = (usize, usize)> {
    let steps = from.0.abs_diff(to.0).max(from.1.abs_diff(to.1)).max(1);
    (0..=steps).map(move |step| {
        let interpolate = |from: usize, to: usize| {
            let fraction = step as f64 / steps as f64;
            (from as f64 + (to as f64 - from as f64) * fraction).round() as usize
        };
        (interpolate(from.0, to.0), interpolate(from.1, to.1))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn curve(name: &str, function: impl Fn(f64) -> f64) -> Curve {
        let points = (0..200).map(|at| (f64::from(at), function(f64::from(at))));
        Curve {
            name: name.to_owned(),
            points: points.collect(),
        }
    }

    #[test]
    fn curves_are_drawn_to_scale() {
        let curves = [
            curve("loss", |x| 2.0 / (1.0 + x / 20.0)),
            curve("accuracy", |x| x / 200.0),
        ];
        let paint = Paint {
            columns: Some(60),
            ..Paint::default()
        };
        insta::assert_snapshot!(plot(&curves, "step", paint));
    }

    #[test]
    fn skips_non_finite_values_and_plots_single_point() {
        let non_finite = Curve {
            name: "odd".to_owned(),
            points: vec![(0.0, f64::NAN), (1.0, f64::INFINITY)],
        };
        assert_eq!(
            plot(&[non_finite], "step", Paint::default()),
            "no finite values to plot\n"
        );
        let one = Curve {
            name: "one".to_owned(),
            points: vec![(3.0, 7.0)],
        };
        assert!(plot(&[one], "step", Paint::default()).contains("last 7"));
    }
}
