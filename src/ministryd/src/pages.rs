//! The pages of a node for people, beside `/metrics` and `/health`: the state of the cluster, graphs of its load and of
//! this node, and the dashboards.

mod chart;
mod dashboard;
mod frame;
mod history;
mod loads;
mod prometheus;
mod status;
mod tree;

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use ministry_report::node_names::NodeNames;
use ministry_roles::node::NodeView;
use ministry_telemetry::dashboards;
use ministry_transport::panics::contained;
use ministry_types::{Address, NodeId};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};

pub use history::History;
use loads::LoadHistory;
use prometheus::Prometheus;

/// Number of orders on the page.
const ORDERS: usize = 15;
/// Dashboards that are drawn at the same time. Each takes a thread, and the pages need no password.
const DRAWN_AT_ONCE: usize = 4;

const NOT_RUNNING: (StatusCode, &str) =
    (StatusCode::SERVICE_UNAVAILABLE, "the node is starting or stopping\n");

/// What the pages show.
#[derive(Clone)]
pub struct Pages {
    /// The node, once it has started.
    pub node: Arc<OnceLock<NodeView>>,
    /// The last minutes of this process.
    pub history: Arc<History>,
    loads: Arc<Mutex<LoadHistory>>,
    prometheus: Option<Arc<Prometheus>>,
    drawing: Arc<Semaphore>,
}

impl Pages {
    /// Creates the pages. Without the address of a Prometheus server there are no dashboards.
    pub fn new(prometheus: Option<Address>) -> Pages {
        Pages {
            node: Arc::default(),
            history: Arc::default(),
            loads: Arc::default(),
            prometheus: prometheus.map(|address| Arc::new(Prometheus::new(address))),
            drawing: Arc::new(Semaphore::new(DRAWN_AT_ONCE)),
        }
    }

    /// Samples the load of the cluster until the future is dropped, which is safe at any time.
    pub async fn sample_loads(self) {
        let mut ticks = interval(chart::STEP);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let Some(view) = self.node.get() else { continue };
            let cluster = match view.cluster_status().filter(loads::is_sampled_at) {
                Some(local) if local.president != Some(local.node) => view.president_status().await,
                local => local,
            };
            self.loads.lock().add(cluster.as_ref());
        }
    }

    /// Returns the routes of the pages.
    pub fn routes(self) -> Router {
        Router::new()
            .route("/", get(status_page))
            .route("/graphs/{number}", get(graph))
            .route("/dashboards/{id}", get(dashboard_page))
            .route("/dashboards/{id}/{node}", get(dashboard_page))
            .layer(from_fn(|request: Request, next: Next| contained(next.run(request))))
            .with_state(self)
    }
}

async fn status_page(State(pages): State<Pages>) -> Response {
    let Some(view) = pages.node.get().cloned() else { return NOT_RUNNING.into_response() };
    let Some(cluster) = view.probed_status().await else {
        return NOT_RUNNING.into_response();
    };
    let health = view.health();
    let orders = spawn_blocking(move || view.newest_orders(ORDERS)).await;
    let orders = match orders {
        Ok(Ok(orders)) => orders,
        Ok(Err(error)) => return failed(&error.to_string()),
        Err(error) => return failed(&error.to_string()),
    };
    Html(status::page(&cluster, &health, &orders, &pages.loads.lock(), pages.prometheus.is_some()))
        .into_response()
}

fn failed(error: &str) -> Response {
    tracing::error!(error, "the page could not be made");
    (StatusCode::INTERNAL_SERVER_ERROR, "the page could not be made\n").into_response()
}

async fn graph(State(pages): State<Pages>, Path(number): Path<usize>) -> Response {
    let kind = [(header::CONTENT_TYPE, "image/svg+xml"), (header::CACHE_CONTROL, "no-cache")];
    pages
        .history
        .svg(number)
        .map(|image| (kind, image))
        .ok_or(StatusCode::NOT_FOUND)
        .into_response()
}

#[derive(Deserialize)]
struct DashboardPath {
    id: String,
    node: Option<String>,
}

async fn dashboard_page(State(pages): State<Pages>, Path(path): Path<DashboardPath>) -> Response {
    let Some(prometheus) = pages.prometheus else {
        return (StatusCode::NOT_FOUND, "dashboards need the setting 'prometheus' on this node\n")
            .into_response();
    };
    let Some(cluster) = pages.node.get().and_then(NodeView::cluster_status) else {
        return NOT_RUNNING.into_response();
    };
    let nodes: Vec<String> = cluster.map.nodes.keys().map(NodeId::short).collect();
    let node = path.node.unwrap_or_else(|| cluster.node.short());
    // Only a known id may become a part of a query.
    let Some(wanted) =
        dashboards::all().iter().find(|one| one.id == path.id && nodes.contains(&node))
    else {
        return (StatusCode::NOT_FOUND, "there is no such dashboard or node\n").into_response();
    };
    let Ok(permit) = pages.drawing.try_acquire_owned() else {
        return (
            StatusCode::TOO_MANY_REQUESTS,
            [(header::REFRESH, "2")],
            "the node is drawing other dashboards\n",
        )
            .into_response();
    };
    let drawn = spawn_blocking(move || {
        let _permit = permit;
        Html(dashboard::page(&prometheus, wanted, &node, &nodes, &NodeNames::new(&cluster)))
    });
    drawn.await.map_err(|error| failed(&error.to_string())).into_response()
}
