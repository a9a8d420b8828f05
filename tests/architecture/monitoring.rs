//! Checks the dashboards and alerts: their metrics exist, and each alert has a page that says what to do.
//! Makes the dashboards for Grafana from `deploy/grafana/dashboards.toml`.

use std::collections::BTreeMap;

use ministry_telemetry::dashboards::{self, Dashboard, Panel};
use ministry_telemetry::names::{ALL, Stability};
use serde_json::{Value, json};

use crate::root;

/// Size of a panel in Grafana's grid, which is 24 units wide.
const PANEL: (usize, usize) = (12, 8);

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn source() -> Value {
    json!({ "type": "prometheus", "uid": "${source}" })
}

fn panel(number: usize, panel: &Panel) -> Value {
    let (width, height) = PANEL;
    let across = 24 / width;
    let targets = panel.queries.iter().enumerate().map(|(query, (expression, legend))| {
        let id = char::from(b'A' + query as u8).to_string();
        let mut target = json!({ "refId": id, "datasource": source(), "expr": expression, "legendFormat": legend });
        if panel.as_numbers {
            // The last value of a range can be an hour old.
            target["instant"] = json!(true);
        }
        target
    });
    let mut shown = json!({
        "id": number + 1,
        "type": "timeseries",
        "title": panel.title,
        "description": panel.help,
        "datasource": source(),
        "gridPos": {
            "x": number % across * width, "y": number / across * height, "w": width, "h": height,
        },
        "fieldConfig": { "defaults": { "unit": panel.unit, "min": 0 }, "overrides": [] },
        "options": { "tooltip": { "mode": "multi" }, "legend": { "displayMode": "list" } },
        "targets": targets.collect::<Vec<Value>>(),
    });
    if panel.as_numbers {
        shown["type"] = json!("stat");
        shown["options"] = json!({
            "reduceOptions": { "calcs": ["last"] }, "textMode": "value_and_name",
            "graphMode": "none", "colorMode": "none",
        });
    }
    if let Some(text) = panel.empty_text() {
        shown["fieldConfig"]["defaults"]["noValue"] = json!(text.replace('`', ""));
    }
    shown
}

fn dashboard(dashboard: &Dashboard) -> Value {
    let panels = dashboard.panel.iter().enumerate().map(|(number, one)| panel(number, one));
    let mut variables = vec![
        json!({ "name": "source", "label": "Prometheus", "type": "datasource", "query": "prometheus" }),
    ];
    variables.extend(dashboard.is_of_one_node().then(|| {
        json!({
            "name": "node", "label": "Node", "type": "query", "datasource": source(), "refresh": 1,
            "query": "label_values(up{job=\"ministry\"}, node)",
        })
    }));
    json!({
        "uid": format!("ministry-{}", dashboard.id),
        "title": dashboard.title,
        "tags": ["ministry"],
        "schemaVersion": 38,
        "refresh": "10s",
        "time": { "from": "now-1h", "to": "now" },
        "templating": { "list": variables },
        "links": [
            { "title": "Ministry", "type": "dashboards", "tags": ["ministry"], "keepTime": true },
        ],
        "annotations": { "list": [{
            "name": "Orders of the president",
            "enable": true,
            "iconColor": "orange",
            "datasource": source(),
            // A step and a scrape, so that no order falls between two ranges.
            "expr": "sum by (order) (increase(ministry_president_logged_orders_total[$__rate_interval])) > 0",
            "titleFormat": "{{order}}",
        }] },
        "panels": panels.collect::<Vec<Value>>(),
    })
}

/// Returns the names of metrics in a text, without the endings of histograms.
fn metrics_in(text: &str) -> Vec<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let names = words.filter(|word| word.starts_with("ministry_"));
    let endings = ["_bucket", "_sum", "_count"];
    names
        .map(|name| endings.iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name))
        .collect()
}

#[test]
fn the_dashboards_are_made_from_their_description() {
    for one in dashboards::all() {
        let path = format!("deploy/grafana/{}.json", one.id);
        let text = serde_json::to_string_pretty(&dashboard(one)).expect("plain data") + "\n";
        if std::env::var_os("MINISTRY_UPDATE_DOCS").is_some() {
            std::fs::write(root().join(&path), &text).expect("the dashboard can be written");
        }
        let is_same = read(&path) == text;
        assert!(is_same, "{path} is outdated: MINISTRY_UPDATE_DOCS=1 tests/run unit writes it");
    }
}

#[test]
fn annotations_look_back_over_their_whole_step() {
    for one in dashboards::all() {
        for annotation in dashboard(one)["annotations"]["list"].as_array().expect("a list") {
            assert!(annotation["expr"].to_string().contains("[$__rate_interval]"), "{annotation}");
        }
    }
}

#[test]
fn dashboards_and_alerts_use_only_stable_metrics() {
    let stable: BTreeMap<&str, bool> =
        ALL.iter().map(|metric| (metric.name, metric.stability == Stability::Stable)).collect();
    for path in ["deploy/grafana/dashboards.toml", "deploy/prometheus/alerts.yml"] {
        let text = read(path);
        let names = metrics_in(&text);
        assert!(!names.is_empty(), "{path} has metrics");
        for name in names {
            assert_eq!(stable.get(name), Some(&true), "{path}: {name} is not a stable metric");
        }
    }
}

#[test]
fn each_alert_has_a_test_and_a_page() {
    let (alerts, tests) =
        (read("deploy/prometheus/alerts.yml"), read("deploy/prometheus/alerts_test.yml"));
    let overview = read("docs/operations/monitoring.md");
    let after = |word: &str| {
        let lines = alerts.lines().filter_map(|line| line.trim().strip_prefix(word));
        lines.map(str::to_owned).collect::<Vec<String>>()
    };
    let (names, pages) = (after("- alert: "), after("runbook_url: "));
    assert!(names.len() == pages.len() && !names.is_empty());
    for (name, page) in names.iter().zip(&pages) {
        assert!(read(page).starts_with(&format!("# {name}\n")), "{page} is about {name}");
        assert!(tests.contains(&format!("alertname: {name}\n")), "{name} has no test");
        assert!(overview.contains(&format!("`{name}`")), "the page about monitoring lacks {name}");
    }
}
