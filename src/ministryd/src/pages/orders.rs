//! The history of the cluster. Pure functions.

use maud::{Html, html};
use ministry_types::government::Event;

use super::facts::Facts;
use super::frame::{Page, clock_time};
use super::time_line;

/// Characters of an order or a reason that a page shows. They can have paths.
const TEXT_MAX: usize = 400;

/// Creates the page. The orders come oldest first.
pub fn page(facts: &Facts, orders: &[Event]) -> Page {
    let content = html! {
        h2 { "Roles" }
        (time_line::section(facts, orders))
        h2 { "Orders" }
        (list(orders))
        p { small { code { "ministryctl events" } " has the earlier ones." } }
    };
    Page { title: "History", content }
}

/// Lists orders, the newest first.
pub fn list(orders: &[Event]) -> Html {
    let start = |text: &str| String::from_iter(text.chars().take(TEXT_MAX));
    html! {
        @for order in orders.iter().rev() {
            div .finding {
                (clock_time(order.time)) " UTC, " b { (order.subject) } ": " (start(&order.text))
                br;
                small { (start(&order.reason)) }
            }
        }
    }
}
