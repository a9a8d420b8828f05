//! Draws throughput and orders over time as SVG, with a panel for each load.

use std::fmt::Write;

use anyhow::Result;
use serde::Deserialize;
use serde_json::{Map, Value};

/// The size of a panel, and the edges of the area within its axes.
const WIDTH: usize = 380;
const HEIGHT: usize = 190;
const LEFT: u64 = 50;
const RIGHT: u64 = 360;
const TOP: u64 = 30;
const BOTTOM: u64 = 160;

/// What happened with one mode of the balancer.
#[derive(Deserialize)]
struct Course {
    rates_by_second: Vec<(u64, u64)>,
    orders_by_second: Vec<(u64, String)>,
    gain: f64,
}

/// Draws the parts that have a course with balancing off and one with balancing on.
pub fn svg(parts: &Map<String, Value>) -> Result<String> {
    let panels = parts
        .iter()
        .filter_map(|(name, rows)| Some((name, <[Course; 2]>::deserialize(rows).ok()?)));
    let (width, height) = (2 * WIDTH, panels.clone().count().div_ceil(2) * HEIGHT + TOP as usize);
    let mut out = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' font-family='sans-serif' font-size='12'>\n\
         <rect width='{width}' height='{height}' fill='white'/>\n\
         <text x='{LEFT}' y='20'>Calls a second with balancing off (grey) and on (blue). Dashed lines are orders.</text>\n",
    );
    for (place, (name, courses)) in panels.enumerate() {
        writeln!(
            out,
            "<g transform='translate({} {})'>",
            place % 2 * WIDTH,
            place / 2 * HEIGHT + TOP as usize
        )?;
        panel(&mut out, name, &courses)?;
        out += "</g>\n";
    }
    Ok(out + "</svg>\n")
}

fn panel(out: &mut String, name: &str, [off, on]: &[Course; 2]) -> Result<()> {
    let points = on.rates_by_second.iter().chain(&off.rates_by_second);
    let (end, highest) = points.fold((1, 1), |most, at| (at.0.max(most.0), at.1.max(most.1)));
    let step = 10_u64.pow(highest.ilog10());
    let top = highest.next_multiple_of(step);
    let x = |second: u64| LEFT + (RIGHT - LEFT) * second / end;
    let y = |rate: u64| BOTTOM - (BOTTOM - TOP) * rate / top;
    writeln!(
        out,
        "<text x='{LEFT}' y='20' font-weight='bold'>{name}: {:.2} times</text>",
        on.gain
    )?;
    for rate in [0, top / 2, top] {
        let y = y(rate);
        writeln!(out, "<path d='M{LEFT} {y}H{RIGHT}' stroke='#e4e4e4'/>")?;
        writeln!(out, "<text x='{}' y='{}' text-anchor='end'>{rate}</text>", LEFT - 8, y + 4)?;
    }
    for second in (0..=end).step_by(60) {
        writeln!(
            out,
            "<text x='{}' y='{}' text-anchor='middle'>{second} s</text>",
            x(second),
            BOTTOM + 18
        )?;
    }
    for ((second, word), line) in on.orders_by_second.iter().zip((0..3).cycle()) {
        let (x, y) = (x(*second), TOP + 12 + 14 * line);
        writeln!(out, "<path d='M{x} {TOP}V{BOTTOM}' stroke='#b45309' stroke-dasharray='4'/>")?;
        writeln!(
            out,
            "<text x='{}' y='{y}' text-anchor='end' fill='#b45309'>{word}</text>",
            x - 4
        )?;
    }
    for (course, colour) in [(off, "#666"), (on, "#1d4ed8")] {
        let points = course
            .rates_by_second
            .iter()
            .map(|(second, rate)| format!("{},{}", x(*second), y(*rate)));
        let points = points.collect::<Vec<_>>().join(" ");
        writeln!(
            out,
            "<polyline points='{points}' fill='none' stroke='{colour}' stroke-width='2'/>"
        )?;
    }
    Ok(())
}
