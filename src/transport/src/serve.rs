//! Serves tarpc requests on a connection.
//!
//! A [`crate::server::Handler`] calls [`serve`] for services that use tarpc:
//!
//! ```ignore
//! serve(incoming.stream, my_service.serve(), |service, context, request| {
//!     service.serve(context, request)
//! })
//! .await
//! ```
//!
//! The closure exposes the service's own future to the compiler, which must see that it is `Send`.
//! The service for clients' metadata requests uses [`serve_in_slices`], which has a lower priority.
//!
//! # Invariants
//!
//! A request that does not finish at once runs in its own task, which ends with the connection. At
//! most [`CONTROL_REQUESTS_PER_CONNECTION_MAX`] requests run at the same time; further ones are
//! answered as busy. **The task of a request is dropped when its caller gives up.** Work that must
//! finish (a log write, a membership change) needs a task with another owner.
//!
//! # Failure modes
//!
//! A broken connection or an invalid frame ends the connection. A panic in a request ends only that
//! request, and its caller times out.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use ministry_types::limits::CONTROL_REQUESTS_PER_CONNECTION_MAX;
use ministry_wire::codec::control_transport;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tarpc::context::Context;
use tarpc::server::{BaseChannel, Channel, Config};
use tarpc::{ClientMessage, RequestName, Response, ServerError};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::panics::contained;
use crate::stream::BoxedStream;
use crate::time_slices::{SLICE, TimeSlices};
use crate::trace::{self, TraceId};

/// Answers requests until the connection ends.
pub async fn serve<S, Req, Resp, F, Fut>(stream: BoxedStream, service: S, run: F)
where
    S: Clone + Send + 'static,
    Req: DeserializeOwned + RequestName + Send + 'static,
    Resp: Serialize + Send + 'static,
    F: Fn(S, Context, Req) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<Resp, ServerError>> + Send + 'static,
{
    answer(stream, service, run, None).await;
}

/// Answers requests like [`serve`], with a lower priority than the other tasks of the runtime.
pub async fn serve_in_slices<S, Req, Resp, F, Fut>(
    stream: BoxedStream,
    service: S,
    run: F,
    slices: Arc<TimeSlices>,
) where
    S: Clone + Send + 'static,
    Req: DeserializeOwned + RequestName + Send + 'static,
    Resp: Serialize + Send + 'static,
    F: Fn(S, Context, Req) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<Resp, ServerError>> + Send + 'static,
{
    slices.run(Box::pin(answer(stream, service, run, Some(&slices)))).await;
}

async fn answer<S, Req, Resp, F, Fut>(
    stream: BoxedStream,
    service: S,
    run: F,
    slices: Option<&Arc<TimeSlices>>,
) where
    S: Clone + Send + 'static,
    Req: DeserializeOwned + RequestName + Send + 'static,
    Resp: Serialize + Send + 'static,
    F: Fn(S, Context, Req) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<Resp, ServerError>> + Send + 'static,
{
    let transport = control_transport::<_, ClientMessage<Req>, Response<Resp>>(stream);
    let config = Config { pending_response_buffer: CONTROL_REQUESTS_PER_CONNECTION_MAX };
    let requests = BaseChannel::new(config, transport)
        .max_concurrent_requests(CONTROL_REQUESTS_PER_CONNECTION_MAX)
        .requests();
    let mut requests = std::pin::pin!(requests);
    let mut running = JoinSet::new();
    let mut times: BTreeMap<String, metrics::Histogram> = BTreeMap::new();
    let mut worked = Duration::ZERO;
    loop {
        // A connection with many requests in its buffer would answer them all in one poll.
        if slices.is_some() && worked >= SLICE {
            worked = Duration::ZERO;
            tokio::task::yield_now().await;
        }
        let request = tokio::select! {
            biased;
            Some(ended) = running.join_next() => {
                // Only a cancelled task has no result, and none is cancelled while this runs.
                ended.into_iter().for_each(report_panic);
                continue;
            }
            request = requests.next() => request,
        };
        match request {
            Some(Ok(request)) => {
                let begun = Instant::now();
                let (service, run) = (service.clone(), run.clone());
                let answer =
                    tarpc::server::serve(move |context, message| run(service, context, message));
                let time = time_of(&mut times, request.get().message.name());
                let traced = TraceId::of(&request.get().context)
                    .map(|id| (id, request.get().message.name().to_owned()));
                let work = async move {
                    let work = std::pin::pin!(request.execute(answer));
                    match traced {
                        None => work.await,
                        Some((id, name)) => Box::pin(trace::logged(id, name, work)).await,
                    }
                    time.record(begun.elapsed());
                };
                let mut work = AssertUnwindSafe(contained(work)).catch_unwind().boxed();
                // Most queries are answered from memory at once. These need no task and do not wake
                // another thread.
                match (futures::poll!(&mut work), slices) {
                    (Poll::Ready(ended), _) => report_panic(ended),
                    (Poll::Pending, None) => drop(running.spawn(work)),
                    (Poll::Pending, Some(slices)) => {
                        let slices = Arc::clone(slices);
                        running.spawn(async move { slices.run(work).await });
                    }
                }
                worked += begun.elapsed();
            }
            Some(Err(error)) => {
                tracing::debug!(%error, "connection broke");
                return;
            }
            None => return,
        }
    }
}

/// Returns the histogram for this request name. Each connection looks it up once.
fn time_of(times: &mut BTreeMap<String, metrics::Histogram>, name: &str) -> metrics::Histogram {
    if let Some(time) = times.get(name) {
        return time.clone();
    }
    let name = name.to_owned();
    let time = metrics::histogram!("ministry_transport_request_seconds", "request" => name.clone());
    times.entry(name).or_insert(time).clone()
}

fn report_panic(ended: std::thread::Result<()>) {
    if let Err(panic) = ended {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
        let text = text.unwrap_or_else(|| "no message".to_owned());
        tracing::error!(error = text, "the handler of a request panicked");
    }
}
