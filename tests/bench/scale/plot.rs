//! Draws throughput and orders over time as SVG.

use std::fmt::{Error, Write};

/// The edges of the area within the axes.
const LEFT: u64 = 60;
const RIGHT: u64 = 700;
const TOP: u64 = 40;
const BOTTOM: u64 = 280;

/// What happened in a run, by second.
#[derive(Default)]
pub struct Course {
    pub rates: Vec<(u64, u64)>,
    pub orders: Vec<(u64, String)>,
}

pub fn svg(on: &Course, off: &Course) -> Result<String, Error> {
    let points = on.rates.iter().chain(&off.rates);
    let (end, highest) = points.fold((1, 1), |most, at| (at.0.max(most.0), at.1.max(most.1)));
    let step = 10_u64.pow(highest.ilog10()).div_ceil(2);
    let top = highest.next_multiple_of(step);
    let x = |second: u64| LEFT + (RIGHT - LEFT) * second / end;
    let y = |rate: u64| BOTTOM - (BOTTOM - TOP) * rate / top;
    let mut out = String::from(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 720 310' font-family='sans-serif' font-size='12'>\n\
         <rect width='720' height='310' fill='white'/>\n\
         <text x='20' y='20'>creates a second</text>\n",
    );
    for rate in (0..=top).step_by(step as usize) {
        let y = y(rate);
        writeln!(out, "<path d='M{LEFT} {y}H{RIGHT}' stroke='#e4e4e4'/>")?;
        writeln!(out, "<text x='{}' y='{}' text-anchor='end'>{rate}</text>", LEFT - 8, y + 4)?;
    }
    for second in (0..=end).step_by(30) {
        let (x, y) = (x(second), BOTTOM + 18);
        writeln!(out, "<text x='{x}' y='{y}' text-anchor='middle'>{second} s</text>")?;
    }
    for ((second, word), line) in on.orders.iter().zip((0..3).cycle()) {
        let (x, y) = (x(*second), BOTTOM - 6 - 14 * line);
        writeln!(out, "<path d='M{x} {TOP}V{BOTTOM}' stroke='#b45309' stroke-dasharray='4'/>")?;
        writeln!(
            out,
            "<text x='{}' y='{y}' text-anchor='end' fill='#b45309'>{word}</text>",
            x - 4
        )?;
    }
    for (course, mode, colour, legend) in [(off, "off", "#666", 620), (on, "on", "#1d4ed8", 520)] {
        let points =
            course.rates.iter().map(|(second, rate)| format!("{},{}", x(*second), y(*rate)));
        let points = points.collect::<Vec<_>>().join(" ");
        writeln!(
            out,
            "<polyline points='{points}' fill='none' stroke='{colour}' stroke-width='2'/>"
        )?;
        writeln!(out, "<text x='{legend}' y='20' fill='{colour}'>balancing {mode}</text>")?;
    }
    Ok(out + "</svg>\n")
}
