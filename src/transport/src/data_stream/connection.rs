//! A data connection with two tasks: one writes requests, one reads replies.
//!
//! Used by [`super::DataPeer`].
//!
//! # Invariants
//!
//! Each accepted request gets one result: its reply or the failure of the connection. A failed
//! connection accepts no requests, and its stream is closed. A connection fails if its stream
//! fails, if it receives no byte for [`SILENCE_MAX`] after a request, or if the caller of a change
//! gives up. A request whose caller gave up counts as well: otherwise a lost connection would stay in
//! use as long as no caller waits for [`SILENCE_MAX`].

use std::collections::BTreeMap;
use std::io;
use std::mem::DropGuard;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use ministry_types::NodeId;
use ministry_types::limits::DATA_REQUESTS_PER_STREAM_MAX;
use ministry_wire::data::{DataReply, DataRequest, FrameError};
use ministry_wire::padding::Padding;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::DataStreamError;
use super::frames::{FrameReader, FrameWriter};
use crate::flow::Flow;
use crate::stream::BoxedStream;

/// A connection without received bytes for this long is taken for dead, because a server answers
/// each request, or sends a heartbeat, within [`super::ANSWER_WITHIN`]. Bytes count rather than
/// replies, because a large reply takes longer over a slow link. The server also sends heartbeats
/// while a request is slow to arrive.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// Interval of this check.
const SILENCE_CHECK: Duration = Duration::from_millis(500);

type Answer = Result<(DataReply, Bytes), DataStreamError>;
type Outgoing = (DataRequest, Bytes);

pub(super) struct Connection {
    generation: u64,
    queue: mpsc::Sender<Outgoing>,
    waiting: Arc<Waiting>,
    tasks: [JoinHandle<()>; 2],
}

/// The requests that wait for a reply.
struct Waiting {
    node: NodeId,
    state: Mutex<WaitingState>,
    failed: CancellationToken,
}

struct WaitingState {
    open: bool,
    next_id: u64,
    requests: BTreeMap<u64, oneshot::Sender<Answer>>,
    /// Since when a reply is due and no byte has been received.
    silent_since: Option<Instant>,
}

impl Connection {
    pub(super) fn new(
        node: NodeId,
        generation: u64,
        stream: BoxedStream,
        flow: &Arc<Flow>,
        padding: Padding,
    ) -> Connection {
        let state =
            WaitingState { open: true, next_id: 1, requests: BTreeMap::new(), silent_since: None };
        let failed = CancellationToken::new();
        let waiting = Arc::new(Waiting { node, state: Mutex::new(state), failed });
        let (reader, writer) = tokio::io::split(flow.watch(stream));
        let replies = read_all(reader, Arc::clone(&waiting), Arc::clone(flow));
        // The queue is longer than the number of concurrent requests, so sending never blocks.
        let (queue, outgoing) = mpsc::channel(DATA_REQUESTS_PER_STREAM_MAX * 2);
        let tasks = [
            tokio::spawn(run(Arc::clone(&waiting), write_all(writer, outgoing, padding))),
            tokio::spawn(run(Arc::clone(&waiting), replies)),
        ];
        Connection { generation, queue, waiting, tasks }
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    pub(super) fn is_open(&self) -> bool {
        self.waiting.state.lock().open
    }

    /// Sends a request and waits for its reply. If the future of a change is dropped, the
    /// connection fails.
    pub(super) async fn exchange(&self, mut request: DataRequest, payload: Bytes) -> Answer {
        let is_change = request.action.is_change();
        let (sender, answer) = oneshot::channel();
        request.id = self.waiting.enter(sender)?;
        let give_up = DropGuard::new(request.id, |id| {
            self.waiting.state.lock().requests.remove(&id);
            if is_change {
                // The change may still take effect. A new generation prevents that this happens after a
                // later request.
                self.waiting.fail("the caller of a change gave up");
            }
        });
        if self.queue.try_send((request, payload)).is_err() {
            // The writing task has ended, or the peer does not read. The connection is of no use.
            self.waiting.fail("it accepts no more requests");
        }
        let result = answer.await;
        DropGuard::dismiss(give_up);
        result.unwrap_or_else(|_| Err(self.waiting.broken("it was closed")))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.waiting.fail("it was closed");
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Waiting {
    fn enter(&self, sender: oneshot::Sender<Answer>) -> Result<u64, DataStreamError> {
        let mut state = self.state.lock();
        if !state.open {
            return Err(self.broken("it was closed"));
        }
        state.silent_since.get_or_insert_with(Instant::now);
        let id = state.next_id;
        state.next_id += 1;
        let previous = state.requests.insert(id, sender);
        assert!(previous.is_none(), "request numbers are never used twice");
        Ok(id)
    }

    fn answer(&self, reply: DataReply, payload: Bytes) {
        let mut state = self.state.lock();
        let waiting = state.requests.remove(&reply.id);
        if state.requests.is_empty() {
            state.silent_since = None;
        }
        drop(state);
        // The caller of a read may have given up.
        if let Some(sender) = waiting {
            let _ = sender.send(Ok((reply, payload)));
        }
    }

    fn is_silent(&self) -> bool {
        self.state.lock().silent_since.is_some_and(|since| since.elapsed() > SILENCE_MAX)
    }

    fn broken(&self, reason: &str) -> DataStreamError {
        DataStreamError::Broken { node: self.node, reason: reason.to_owned() }
    }

    fn fail(&self, reason: &str) {
        let requests = {
            let mut state = self.state.lock();
            state.open = false;
            std::mem::take(&mut state.requests)
        };
        self.failed.cancel();
        for sender in requests.into_values() {
            let _ = sender.send(Err(self.broken(reason)));
        }
    }
}

/// Runs one direction until it or the other one fails.
async fn run(waiting: Arc<Waiting>, direction: impl Future<Output = Result<(), FrameError>>) {
    let result = tokio::select! {
        result = direction => result,
        () = waiting.failed.cancelled() => return,
    };
    match result {
        Ok(()) => waiting.fail("the other end closed it"),
        Err(error) => {
            tracing::debug!(node = %waiting.node.short(), %error, "data connection broke");
            waiting.fail(&error.to_string());
        }
    }
}

async fn write_all(
    stream: WriteHalf<BoxedStream>,
    mut outgoing: mpsc::Receiver<Outgoing>,
    padding: Padding,
) -> Result<(), FrameError> {
    let mut writer = FrameWriter::new(stream);
    writer.padding = padding;
    while let Some((request, payload)) = outgoing.recv().await {
        writer.put(&request, &payload).await?;
        while let Ok((request, payload)) = outgoing.try_recv() {
            writer.put(&request, &payload).await?;
        }
        writer.flush().await?;
    }
    Ok(())
}

/// A stream that records when bytes arrive.
struct Heard<'a> {
    stream: ReadHalf<BoxedStream>,
    waiting: &'a Waiting,
}

impl AsyncRead for Heard<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_read(context, buffer);
        if result.is_ready() {
            let mut state = self.waiting.state.lock();
            state.silent_since = state.silent_since.map(|_| Instant::now());
        }
        result
    }
}

async fn read_all(
    stream: ReadHalf<BoxedStream>,
    waiting: Arc<Waiting>,
    flow: Arc<Flow>,
) -> Result<(), FrameError> {
    let replies = async {
        let mut reader = FrameReader::new(Heard { stream, waiting: &waiting });
        while let Some(lengths) = reader.lengths().await? {
            let frame = reader.frame::<DataReply>(lengths).await?;
            flow.note_message();
            waiting.answer(frame.header, frame.payload);
        }
        Ok(())
    };
    let silence = async {
        while !waiting.is_silent() {
            tokio::time::sleep(SILENCE_CHECK).await;
        }
        let text = "no data received while requests wait";
        Err(io::Error::new(io::ErrorKind::TimedOut, text).into())
    };
    tokio::select! {
        result = replies => result,
        result = silence => result,
    }
}
