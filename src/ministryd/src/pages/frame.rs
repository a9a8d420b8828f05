//! What all pages share: the frame around their content, and the elements of their tables.

use maud::{DOCTYPE, Html, html};
use ministry_telemetry::dashboards;
use ministry_types::Timestamp;
use ministry_types::text::printable;

/// Seconds after which the browser loads the page again.
const REFRESH_SECONDS: u32 = 10;

const TABS: [(&str, &str); 5] = [
    ("/", "status"),
    ("/nodes", "nodes"),
    ("/volumes", "volumes"),
    ("/mounts", "mounts"),
    ("/history", "history"),
];

/// Rows that a table shows. With [`clipped`] names, this bounds the size of a page.
pub const ROWS_MAX: usize = 1_000;
const NAME_CHARACTERS_MAX: usize = 80;

/// A page without its frame.
pub struct Page {
    pub title: &'static str,
    pub content: Html,
}

impl Page {
    /// Stands for a table that the settings hide. `command` shows the same to an operator.
    pub fn hidden(title: &'static str, command: &str) -> Page {
        let content = html! {
            p { "This page has no password, so it names no directories or machines of users. The setting "
                code { "detailed_pages = true" } " of this node shows them." }
            p { "An operator sees them with " code { "ministryctl " (command) } "." }
        };
        Page { title, content }
    }

    pub fn framed(self, has_dashboards: bool) -> String {
        frame(self.title, has_dashboards, self.content)
    }
}

/// Shortens a name that users have chosen. Its end tells it from others.
pub fn clipped(name: &str) -> String {
    match name.char_indices().nth_back(NAME_CHARACTERS_MAX) {
        Some((start, _)) => format!("…{}", &name[start..]),
        None => name.to_owned(),
    }
}

/// Formats a time in UTC, to the second.
pub fn clock_time(time: Timestamp) -> String {
    let text = ministry_report::text::time(time);
    text.get(..19).unwrap_or(&text).replace('T', " ")
}

/// Draws a table of the first [`ROWS_MAX`] rows. `cells` draws one.
pub fn table<T>(headings: &[&str], rows: &[T], cells: impl Fn(&T) -> Html) -> Html {
    html! {
        div .table { table {
            tr { @for heading in headings { th { (heading) } } }
            @for row in rows.iter().take(ROWS_MAX) { tr { (cells(row)) } }
        } }
        @if rows.len() > ROWS_MAX { p { "There are " (rows.len() - ROWS_MAX) " more." } }
    }
}

/// Draws how much of something is used. It changes its colour at nine tenths.
pub fn gauge(used: u64, total: u64) -> Html {
    let part = (used as f64 / total.max(1) as f64).min(1.0);
    html! { meter value=(format!("{part:.2}")) high="0.9" {} " " }
}

/// Creates a page.
pub fn frame(title: &str, has_dashboards: bool, content: Html) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="refresh" content=(REFRESH_SECONDS);
                title { (title) }
                style { (Html::from_already_escaped_const(include_str!("style.css"))) }
            }
            body {
                nav {
                    @for (path, word) in TABS { a href=(path) { (word) } }
                    @if has_dashboards {
                        span { "dashboards:" }
                        @for one in dashboards::all() { a href={ "/dashboards/" (one.id) } { (one.short_title()) } }
                    }
                }
                h1 { (title) }
                // The markup has no control characters of its own.
                (Html::from_already_escaped(printable(&content.into_string())))
            }
        }
    };
    page.into_string()
}
