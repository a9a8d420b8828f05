//! The pages of a node for people, beside `/metrics` and `/health`. This file fetches what they show, and its modules draw it.
//!
//! The pages change nothing and have no scripts. They load only the graphs of other nodes from elsewhere.

mod chart;
mod dashboard;
mod facts;
mod frame;
mod history;
mod loads;
mod mounts;
mod nodes;
mod orders;
mod prometheus;
mod status;
#[cfg(test)]
mod tests;
mod time_line;
mod tree;
mod volumes;

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use ministry_report::findings::Detail;
use ministry_report::node_names::NodeNames;
use ministry_roles_node::node::NodeView;
use ministry_telemetry::dashboards;
use ministry_transport::panics::contained;
use ministry_types::NodeId;
use ministry_types::government::Event;
use ministry_types::settings::NodeSettings;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};

use facts::Facts;
use frame::Page;
pub use history::History;
use loads::LoadHistory;
use prometheus::Prometheus;

/// Number of orders on the first page.
const NEWEST_ORDERS: usize = 15;
/// The same for the history.
const HISTORY_ORDERS: usize = 300;
/// Pages for which other nodes are asked at the same time. Further ones wait.
const FETCHED_AT_ONCE: usize = 4;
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
    fetching: Arc<Semaphore>,
    detail: Detail,
}

impl Pages {
    /// Creates the pages. Without the address of a Prometheus server there are no dashboards.
    pub fn new(settings: &NodeSettings) -> Pages {
        Pages {
            node: Arc::default(),
            history: Arc::default(),
            loads: Arc::default(),
            prometheus: settings
                .prometheus
                .clone()
                .map(|address| Arc::new(Prometheus::new(address))),
            drawing: Arc::new(Semaphore::new(DRAWN_AT_ONCE)),
            fetching: Arc::new(Semaphore::new(FETCHED_AT_ONCE)),
            detail: if settings.detailed_pages { Detail::Names } else { Detail::Anonymous },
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
            .route("/nodes", get(nodes_page))
            .route("/volumes", get(volumes_page))
            .route("/mounts", get(mounts_page))
            .route("/history", get(history_page))
            .route("/graphs/{number}", get(graph))
            .route("/dashboards/{id}", get(dashboard_page))
            .route("/dashboards/{id}/{node}", get(dashboard_page))
            .layer(from_fn(|request: Request, next: Next| contained(next.run(request))))
            .with_state(self)
    }

    /// Fetches and draws a page. `None` from `draw`: the node has ended.
    async fn answer<F: Future<Output = Option<Page>>>(
        &self,
        draw: impl FnOnce(NodeView) -> F,
    ) -> Response {
        let _permit = self.fetching.acquire().await;
        let Some(view) = self.node.get().cloned() else { return NOT_RUNNING.into_response() };
        let page = draw(view).await.map(|page| Html(page.framed(self.prometheus.is_some())));
        page.ok_or(NOT_RUNNING).into_response()
    }
}

async fn facts(view: &NodeView) -> Option<Facts> {
    let local = view.cluster_status()?;
    let (status, inventory) = tokio::join!(view.best_status(), view.inventory());
    let (cluster, health) = status?;
    Some(Facts {
        me: local.node,
        has_loads: loads::is_sampled_at(&local),
        cluster,
        health,
        inventory: inventory?,
    })
}

/// The rest of a page is worth showing without them.
async fn newest_orders(view: NodeView, count: usize) -> Vec<Event> {
    let read =
        spawn_blocking(move || view.newest_orders(count).map_err(|error| error.to_string())).await;
    read.unwrap_or_else(|error| Err(error.to_string())).unwrap_or_else(|error| {
        tracing::error!(error, "the history could not be read");
        Vec::new()
    })
}

async fn status_page(State(pages): State<Pages>) -> Response {
    let (loads, detail) = (&pages.loads, pages.detail);
    let draw = |view: NodeView| async move {
        let (facts, orders) = (facts(&view).await?, newest_orders(view, NEWEST_ORDERS).await);
        Some(status::page(&facts, &orders, &loads.lock(), detail))
    };
    pages.answer(draw).await
}

async fn nodes_page(State(pages): State<Pages>) -> Response {
    pages.answer(|view| async move { Some(nodes::page(&facts(&view).await?)) }).await
}

async fn volumes_page(State(pages): State<Pages>) -> Response {
    match pages.detail {
        Detail::Names => {
            pages.answer(|view| async move { Some(volumes::page(&view.inventory().await?)) }).await
        }
        Detail::Anonymous => {
            pages.answer(|_| async { Some(Page::hidden("Volumes", "volume list")) }).await
        }
    }
}

async fn mounts_page(State(pages): State<Pages>) -> Response {
    let draw = |view: NodeView| async move {
        let (all, is_complete) = view.mounts().await?;
        Some(mounts::page(&all, is_complete))
    };
    match pages.detail {
        Detail::Names => pages.answer(draw).await,
        Detail::Anonymous => {
            pages.answer(|_| async { Some(Page::hidden("Mounts", "client list --all")) }).await
        }
    }
}

async fn history_page(State(pages): State<Pages>) -> Response {
    let draw = |view: NodeView| async move {
        Some(orders::page(&facts(&view).await?, &newest_orders(view, HISTORY_ORDERS).await))
    };
    pages.answer(draw).await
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
