//! What all pages have around their content. They have no scripts.

use maud::{DOCTYPE, Markup, PreEscaped, html};
use ministry_telemetry::dashboards;
use ministry_types::text::printable;

/// Seconds after which the browser loads the page again.
const REFRESH_SECONDS: u32 = 10;

/// Creates a page.
pub fn frame(title: &str, has_dashboards: bool, content: &Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="refresh" content=(REFRESH_SECONDS);
                title { (title) }
                style { (PreEscaped(include_str!("style.css"))) }
            }
            body {
                @if has_dashboards {
                    nav {
                        a href="/" { "status" }
                        @for one in dashboards::all() { a href={ "/dashboards/" (one.id) } { (one.short_title()) } }
                    }
                }
                h1 { (title) }
                // The markup has no control characters of its own.
                (PreEscaped(printable(&content.0)))
            }
        }
    };
    page.into_string()
}
