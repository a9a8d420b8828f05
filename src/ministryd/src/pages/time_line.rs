//! Who was president and minister when, and which nodes were down, as far as the history tells. Pure functions.

use std::collections::BTreeMap;

use maud::{Html, html};
use ministry_report::status;
use ministry_report::text::short;
use ministry_types::Timestamp;
use ministry_types::government::Event;

use super::chart::COLOURS;
use super::facts::Facts;
use super::frame::clock_time;
use super::nodes;

/// The time that the lines cover at most, in nanoseconds.
const SPAN_MAX: i64 = 24 * 3600 * 1_000_000_000;

/// What a line shows from some time on.
#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    /// The node with this short id has the role.
    Held(String),
    Alive,
    Down,
}

/// The changes of each line, oldest first. The president has the first line.
type Lines = BTreeMap<(bool, String), Vec<(Timestamp, State)>>;

fn lines(orders: &[Event]) -> Lines {
    let mut lines = Lines::new();
    let mut note = |title: &str, time, state| {
        let changes = lines.entry((title != "president", title.to_owned())).or_default();
        if changes.last().is_none_or(|(_, last)| *last != state) {
            changes.push((time, state));
        }
    };
    for order in orders {
        note("president", order.time, State::Held(order.president.short()));
        // The history keeps only sentences.
        let state = match (order.order.as_str(), order.text.split_once(" is minister")) {
            ("appoint", Some((node, _))) => State::Held(node.to_owned()),
            ("node-condition", _) if order.text.ends_with("down") => State::Down,
            ("node-condition", _) => State::Alive,
            _ => continue,
        };
        note(&order.subject, order.time, state);
    }
    lines
}

/// Returns each state that lasts into a span of time, with its start and its length there.
fn parts(
    changes: &[(Timestamp, State)],
    from: Timestamp,
    to: Timestamp,
) -> Vec<(Timestamp, i64, &State)> {
    let ends = changes.iter().skip(1).map(|(time, _)| *time).chain([to]);
    let inside = changes.iter().zip(ends).filter(|(_, end)| *end >= from);
    inside
        .map(|((start, state), end)| {
            (*start, end.min(to).0.saturating_sub((*start).max(from).0).max(0), state)
        })
        .collect()
}

/// Draws the lines.
pub fn section(facts: &Facts, orders: &[Event]) -> Html {
    let Some(first) = orders.first() else { return html! { p { "The history is empty." } } };
    let to = facts.inventory.time;
    let from = first.time.max(Timestamp(to.0.saturating_sub(SPAN_MAX)));
    let all = status::nodes(&facts.cluster);
    let look = |state: &State| match state {
        State::Held(id) => match all.iter().position(|node| short(&node.node) == id) {
            Some(at) => {
                (COLOURS[at % COLOURS.len()], format!("{id} {}", nodes::host(facts, &all[at])))
            }
            None => ("#777", id.clone()),
        },
        State::Alive => ("#777", "alive".to_owned()),
        State::Down => ("#c22", "down".to_owned()),
    };
    let width = |length: i64| 100.0 * length as f64 / to.0.saturating_sub(from.0).max(1) as f64;
    html! {
        div .lanes {
            @for ((_, title), changes) in lines(orders) {
                span { (title) }
                div .lane { @for (start, length, state) in parts(&changes, from, to) {
                    @let (colour, text) = look(state);
                    span style=(format!("flex-basis:{:.2}%;background:{colour}", width(length)))
                        title={ (text) " from " (clock_time(start)) } { (text) }
                } }
            }
            span {}
            small .axis { span { (clock_time(from)) " UTC" } span { "now" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use ministry_report::sample::id;

    use super::*;
    use crate::pages::tests::order;

    #[test]
    fn each_role_has_a_line_that_is_cut_to_the_span() {
        let by = |president, event| Event { president: id(president), ..event };
        let orders = [
            by(1, order(0, "appoint", "ministry 1", "02020202 is minister, epoch 2")),
            by(1, order(10, "appoint", "ministry 1", "01010101 is minister, epoch 3")),
            by(1, order(20, "volume", "volume 7", "/x is minister")),
            by(3, order(50, "node-condition", "node 01010101", "the node is down")),
            by(3, order(60, "appoint", "ministry 1", "02020202 is minister, epoch 4")),
        ];
        let shown = |((_, title), changes): (_, Vec<_>)| {
            let parts = parts(&changes, Timestamp::new(30, 0), Timestamp::new(100, 0));
            (
                title,
                Vec::from_iter(
                    parts
                        .into_iter()
                        .map(|(_, length, state)| (length / 1_000_000_000, state.clone())),
                ),
            )
        };
        let held = |node| State::Held(id(node).short());
        let expected = [
            ("president".to_owned(), vec![(20, held(1)), (50, held(3))]),
            ("ministry 1".to_owned(), vec![(30, held(1)), (40, held(2))]),
            ("node 01010101".to_owned(), vec![(50, State::Down)]),
        ];
        assert_eq!(Vec::from_iter(lines(&orders).into_iter().map(shown)), expected);
    }
}
