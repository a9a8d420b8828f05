//! Draws the last minutes of some values as SVG. Pure functions.

use std::time::Duration;

use maud::{Html, html};
use ministry_report::text::bytes;
use ministry_telemetry::dashboards::Unit;

/// Interval between two values.
pub const STEP: Duration = Duration::from_secs(10);
/// Number of values of a line: 15 minutes.
pub const POINTS: usize = 90;
/// Colours of the lines, readable on a light and on a dark background.
pub const COLOURS: [&str; 8] = ["#38c", "#e80", "#2a6", "#d45", "#96d", "#1ab", "#b90", "#888"];

/// Width of a graph with a legend.
const WIDTH: f64 = 360.0;
/// Height of a line of text, and of the area for the lines.
const TEXT: f64 = 18.0;
const HEIGHT: f64 = 70.0;
/// Length of the pieces in which lines take turns where they are equal.
const DASH: usize = 6;

/// The values of a line, oldest first. NaN: there was none.
pub type Line = [f64; POINTS];

/// Formats a value.
pub fn text(unit: Unit, value: f64) -> String {
    let number = |value: f64| {
        let digits = if value >= 100.0 || value.fract() == 0.0 {
            0
        } else if value >= 1.0 {
            1
        } else {
            2
        };
        format!("{value:.digits$}")
    };
    match unit {
        _ if !value.is_finite() => "-".to_owned(),
        Unit::Count => number(value),
        Unit::PerSecond => number(value) + "/s",
        Unit::Bytes => bytes(value as u64),
        Unit::BytesPerSecond => bytes(value as u64) + "/s",
        Unit::Ratio => number(100.0 * value) + " %",
        Unit::Seconds => match value {
            ..1.0 => number(1000.0 * value) + " ms",
            ..7200.0 => number(value) + " s",
            _ => number(value / 3600.0) + " h",
        },
    }
}

/// Returns the highest value of a line, or 0.
pub fn peak(line: &Line) -> f64 {
    line.iter().copied().filter(|value| value.is_finite()).fold(0.0, f64::max)
}

/// Draws lines from 0 to their highest value, with a caption below.
pub fn svg(width: f64, unit: Unit, lines: &[Line], caption: &str) -> Html {
    let (most, bottom) = (lines.iter().map(peak).fold(0.0, f64::max), TEXT + HEIGHT);
    html! {
        svg xmlns="http://www.w3.org/2000/svg" viewBox={ "0 0 " (width) " " (bottom + TEXT) }
            font-family="sans-serif" font-size="12" fill="#888" {
            text y=(TEXT - 4.0) { (text(unit, most)) }
            text y=(bottom + TEXT - 4.0) { (caption) }
            path d=(format!("M0,{TEXT}h{width}M0,{bottom}h{width}")) stroke="#8884" {}
            @for (line, colour) in lines.iter().zip(COLOURS).rev() {
                path .line d=(path(line, width, most)) stroke=(colour) fill="none" stroke-width="1.6"
                    stroke-linecap="round" stroke-linejoin="round" {}
            }
            // Dashes on top of its own line are invisible. They show where another line covers it.
            @for (number, (line, colour)) in lines.iter().zip(COLOURS).enumerate().skip(1) {
                path d=(path(line, width, most)) stroke=(colour) fill="none" stroke-width="1.6" stroke-linejoin="round"
                    stroke-dasharray={ (DASH) " " (DASH * (lines.len() - 1)) } stroke-dashoffset=(DASH * number) {}
            }
        }
    }
}

/// Draws the lines with the highest values, as many as there are colours, and their newest values.
pub fn with_legend(unit: Unit, mut lines: Vec<(String, Line)>) -> Html {
    lines.sort_by(|one, other| peak(&other.1).total_cmp(&peak(&one.1)));
    let hidden = lines.len().saturating_sub(COLOURS.len());
    lines.truncate(COLOURS.len());
    // So that a line keeps its colour when the page is loaded again.
    lines.sort_by(|one, other| one.0.cmp(&other.0));
    let values: Vec<Line> = lines.iter().map(|(_, line)| *line).collect();
    html! {
        (svg(WIDTH, unit, &values, "15 minutes ago"))
        ul {
            @for ((legend, line), colour) in lines.iter().zip(COLOURS) {
                li {
                    span style={ "color:" (colour) } { "■" }
                    (legend)
                    b { (text(unit, line[POINTS - 1])) }
                }
            }
            @if hidden > 0 { li { small { "and " (hidden) " more with lower values" } } }
        }
    }
}

/// Shows only the newest values.
pub fn numbers(unit: Unit, lines: &[(String, Line)]) -> Html {
    html! {
        div .numbers { @for (legend, line) in lines { span { b { (text(unit, line[POINTS - 1])) } (legend) } } }
    }
}

/// A missing value leaves a gap. A single value is a dot.
fn path(line: &Line, width: f64, most: f64) -> String {
    let known = line.iter().enumerate().filter(|(_, value)| value.is_finite());
    let steps = known.map(|(at, value)| {
        let x = 1.0 + (width - 2.0) * at as f64 / (POINTS - 1) as f64;
        let y = TEXT + HEIGHT * (1.0 - value / most.max(f64::MIN_POSITIVE));
        match at > 0 && line[at - 1].is_finite() {
            true => format!("L{x:.1},{y:.1}"),
            false => format!("M{x:.1},{y:.1}h0"),
        }
    });
    steps.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_without_values_is_a_gap_and_not_zero() {
        let mut line = [f64::NAN; POINTS];
        (line[0], line[1], line[POINTS - 1]) = (0.0, 4.0, 2.0);
        assert_eq!(path(&line, 91.0, peak(&line)), "M1.0,88.0h0L2.0,18.0M90.0,53.0h0");
    }

    #[test]
    fn equal_lines_take_turns() {
        let image = svg(WIDTH, Unit::Count, &[[1.0; POINTS]; 3], "").into_string();
        for offset in [6, 12] {
            let dashes = format!(r#"stroke-dasharray="6 12" stroke-dashoffset="{offset}""#);
            assert!(image.contains(&dashes), "{image}");
        }
    }
}
