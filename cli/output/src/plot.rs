//! Curves in the terminal, in dots of which eight fit a character. Pure.

use super::Paint;
use super::amounts::metric;

/// A curve with its name.
pub struct Curve {
    /// What it is called.
    pub name: String,
    /// Places across and up, in order.
    pub points: Vec<(f64, f64)>,
}

/// Characters across, where there is no terminal.
const USUAL_COLUMNS: u16 = 100;
const WIDEST: usize = 140;
const LINES: usize = 16;
/// Dots of a character.
const ACROSS: usize = 2;
const UP: usize = 4;
/// Empty of the characters whose low bits are their dots.
const EMPTY: u32 = 0x2800;
/// Bit of a dot, by its row and its column.
const BITS: [[u32; ACROSS]; UP] = [[0x01, 0x08], [0x02, 0x10], [0x04, 0x20], [0x40, 0x80]];
/// Colours that are told apart on dark and on light.
const COLOURS: [&str; 6] = ["36", "33", "35", "32", "34", "31"];

/// Draws curves over one another. `across` names what goes from left to right. Numbers that are none are left out.
pub fn plot(curves: &[Curve], across: &str, paint: Paint) -> String {
    let all = || {
        let points = curves.iter().flat_map(|curve| &curve.points);
        points.filter(|(x, y)| x.is_finite() && y.is_finite())
    };
    if all().next().is_none() {
        return "no numbers to draw\n".to_owned();
    }
    let (left, right) = range(all().map(|(x, _)| *x));
    let (low, high) = range(all().map(|(_, y)| *y));
    let scale = [metric(high), metric(f64::midpoint(low, high)), metric(low)];
    let margin = scale.iter().map(String::len).max().unwrap_or_default();
    let columns = usize::from(paint.columns.unwrap_or(USUAL_COLUMNS));
    let width = columns.saturating_sub(margin + 3).clamp(10, WIDEST);
    let place = |value: f64, from: f64, to: f64, dots: usize| {
        let part = if to > from {
            (value - from) / (to - from)
        } else {
            0.5
        };
        (part * (dots - 1) as f64).round() as usize
    };
    // The last curve to touch a character gives it its colour.
    let mut cells = vec![(EMPTY, 0); width * LINES];
    for (number, curve) in curves.iter().enumerate() {
        let mut before: Option<(usize, usize)> = None;
        for &(x, y) in &curve.points {
            if !x.is_finite() || !y.is_finite() {
                before = None;
                continue;
            }
            let to = (
                place(x, left, right, width * ACROSS),
                LINES * UP - 1 - place(y, low, high, LINES * UP),
            );
            for (column, row) in line(before.unwrap_or(to), to) {
                let cell = &mut cells[row / UP * width + column / ACROSS];
                *cell = (cell.0 | BITS[row % UP][column % ACROSS], number);
            }
            before = Some(to);
        }
    }
    let mut text = String::new();
    for (row, cells) in cells.chunks(width).enumerate() {
        let told = match row {
            0 => scale[0].as_str(),
            row if row == LINES / 2 => scale[1].as_str(),
            row if row == LINES - 1 => scale[2].as_str(),
            _ => "",
        };
        text.push_str(&format!("{told:>margin$} │"));
        for group in cells.chunk_by(|one, other| one.1 == other.1) {
            let drawn = group.iter().filter_map(|(dots, _)| char::from_u32(*dots));
            text.push_str(&coloured(&drawn.collect::<String>(), group[0].1, paint));
        }
        text.push('\n');
    }
    let (first, last) = (metric(left), metric(right));
    let gap = width.saturating_sub(first.chars().count() + last.chars().count());
    let named = format!("{across:^gap$}");
    text.push_str(&format!("{:margin$} └{}\n", "", "─".repeat(width)));
    text.push_str(&format!("{:margin$}  {first}{named}{last}\n", ""));
    for (number, curve) in curves.iter().enumerate() {
        let mark = coloured("━━", number, paint);
        let values = curve.points.iter().map(|(_, y)| *y).filter(|y| !y.is_nan());
        let (least, most) = range(values);
        let newest = curve.points.last().map_or(f64::NAN, |(_, y)| *y);
        text.push_str(&format!(
            "{:margin$}  {mark} {}: last {}, least {}, most {}\n",
            "",
            curve.name,
            metric(newest),
            metric(least),
            metric(most),
        ));
    }
    text
}

fn coloured(text: &str, number: usize, paint: Paint) -> String {
    match paint.on {
        true => format!("\x1b[{}m{text}\x1b[0m", COLOURS[number % COLOURS.len()]),
        false => text.to_owned(),
    }
}

fn range(values: impl Iterator<Item = f64>) -> (f64, f64) {
    values.fold(
        (f64::INFINITY, f64::NEG_INFINITY),
        |(least, most), value| (least.min(value), most.max(value)),
    )
}

/// The dots from one place to another.
fn line(from: (usize, usize), to: (usize, usize)) -> impl Iterator<Item = (usize, usize)> {
    let steps = from.0.abs_diff(to.0).max(from.1.abs_diff(to.1)).max(1);
    (0..=steps).map(move |step| {
        let between = |from: usize, to: usize| {
            let part = step as f64 / steps as f64;
            (from as f64 + (to as f64 - from as f64) * part).round() as usize
        };
        (between(from.0, to.0), between(from.1, to.1))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn curve(name: &str, of: impl Fn(f64) -> f64) -> Curve {
        let points = (0..200).map(|at| (f64::from(at), of(f64::from(at))));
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
    fn numbers_that_are_none_are_left_out_and_one_alone_is_shown() {
        let odd = Curve {
            name: "odd".to_owned(),
            points: vec![(0.0, f64::NAN), (1.0, f64::INFINITY)],
        };
        assert_eq!(
            plot(&[odd], "step", Paint::default()),
            "no numbers to draw\n"
        );
        let one = Curve {
            name: "one".to_owned(),
            points: vec![(3.0, 7.0)],
        };
        assert!(plot(&[one], "step", Paint::default()).contains("last 7"));
    }
}
