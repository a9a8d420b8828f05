//! A simulated network in virtual time, with the faults of a real one.
//!
//! Hosts connect by [`Link`] and accept by [`Port`]. The world calls [`Network::deliver`] once per
//! millisecond; nothing is delivered in between.
//!
//! Connections behave like TCP: their bytes arrive in order or not at all. Lost packets are
//! retransmitted, so a loss is a delay, and a long one breaks the connection. A broken connection
//! loses everything in transit in both directions, including replies. A host without power does not
//! answer. If a peer sends to it after its restart, the connection is reset.
//!
//! # Invariants
//!
//! Nothing here depends on the number of bytes sent, only on the time of sending. (Random tracing
//! ids of tarpc differ in length.) Limited rates and MTUs are the exceptions. They ignore small messages,
//! so only one within a few bytes of their thresholds can change a run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::FutureExt;
use futures::future::{BoxFuture, poll_fn};
use ministry_transport::{BoxedStream, Connector, Listener};
use ministry_types::limits::SESSION_TIMEOUT;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::trace;

/// Number of a host.
pub type HostId = usize;

const PORT: u16 = 7000;
/// Unacknowledged data breaks the connection after this time (as with `TCP_USER_TIMEOUT`).
const UNACKNOWLEDGED_MAX: u64 = 15_000;
/// A delay in milliseconds that ends a minute after the session of a client that is cut off.
pub const VERY_LATE: u64 = 65_000;
/// A dead peer is detected after this time (as with `SO_KEEPALIVE`).
const SILENCE_MAX: u64 = 20_000;

/// A slow link counts whole units of this size, so that small messages are free.
const UNIT_BYTES: usize = 4 << 10;
/// It takes so many units from one write, and a connection has at most so many on their way.
const WRITE_UNITS: usize = 4;
const WINDOW_UNITS: usize = 64;
/// Longest wait of a small message in its queue, in milliseconds. A real one drops the rest, and TCP slows down.
const QUEUE_MAX: u64 = 500;
/// The largest message that passes a port with a wrong MTU.
const SMALL_MTU: usize = 1_400;

/// Returns the address of a host.
pub fn address(host: HostId) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host as u8 + 1], PORT))
}

/// Network conditions, in addition to the normal delay of one to three milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct Weather {
    /// Share of messages that break their connection.
    pub breaks: f64,
    /// Share of messages that are delayed by up to three seconds.
    pub stalls: f64,
    /// Factor for all delays.
    pub slow: u64,
}

impl Weather {
    /// Good conditions: an occasional packet loss delays a message by tens of milliseconds.
    pub const FAIR: Weather = Weather { breaks: 0.0, stalls: 0.0, slow: 1 };
}

/// Statistics of network faults, to check the coverage of a run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Seen {
    /// Broken connections.
    pub broken: u64,
    /// Broken client connections with a reply in transit.
    pub replies_lost: u64,
    /// Delayed messages.
    pub stalled: u64,
    /// Messages held by a partition.
    pub held: u64,
    /// Messages of clients that arrived after more than the lifetime of a session.
    pub late: u64,
    /// Those of them that arrived [`VERY_LATE`].
    pub very_late: u64,
}

enum Parcel {
    Call,
    Answer,
    Bytes(Vec<u8>),
    End,
    Reset(io::ErrorKind),
}

impl Parcel {
    fn bytes(&self) -> usize {
        if let Parcel::Bytes(bytes) = self { bytes.len() } else { 0 }
    }
}

/// A link that is slow in both directions.
#[derive(Clone, Copy)]
struct SlowLink {
    bytes_per_millisecond: u64,
    /// The microseconds until which it is in use: towards the host, and away from it.
    used_until: [u64; 2],
}

impl SlowLink {
    /// Queues a message. Returns how many milliseconds it needs to pass.
    fn pass(&mut self, way: usize, parcel: &Parcel, now: u64) -> u64 {
        let counted = (parcel.bytes() / UNIT_BYTES * UNIT_BYTES) as u64;
        let used_until = &mut self.used_until[way];
        *used_until = (*used_until).max(now * 1_000) + counted * 1_000 / self.bytes_per_millisecond;
        let time = *used_until / 1_000 - now;
        if counted == 0 { time.min(QUEUE_MAX) } else { time }
    }
}

struct UnderWay {
    sent: u64,
    due: u64,
    parcel: Parcel,
}

/// One end of a connection, with the data in transit to it.
struct End {
    host: HostId,
    life: u32,
    /// Time when the stream of this end was dropped.
    gone_since: Option<u64>,
    answered: bool,
    arrived: VecDeque<u8>,
    ended: bool,
    failed: Option<io::ErrorKind>,
    coming: VecDeque<UnderWay>,
    /// Everything sent within one millisecond has the same delay.
    fate: (u64, u64),
    reader: Option<Waker>,
}

impl End {
    fn new(host: HostId, life: u32) -> End {
        End {
            host,
            life,
            gone_since: None,
            answered: false,
            arrived: VecDeque::new(),
            ended: false,
            failed: None,
            coming: VecDeque::new(),
            fate: (0, 0),
            reader: None,
        }
    }
}

#[derive(Default)]
struct Host {
    up: bool,
    /// Number of starts.
    life: u32,
    listens: bool,
    is_node: bool,
    waiting: VecDeque<u64>,
    acceptor: Option<Waker>,
    /// Bytes to look for in its messages, and whether they have reached the process that they were sent to.
    wanted: Option<(&'static [u8], bool)>,
    /// The bytes that it can receive in a millisecond, and the microsecond until which its link is in use.
    rate: Option<(u64, u64)>,
    slow_link: Option<SlowLink>,
    /// Its port loses what is larger than [`SMALL_MTU`].
    is_black_hole: bool,
}

struct Hub {
    now: u64,
    rng: SmallRng,
    hosts: Vec<Host>,
    connections: BTreeMap<u64, [End; 2]>,
    next: u64,
    cut: BTreeSet<(HostId, HostId)>,
    /// Additional delay of each message between two nodes.
    distance: u64,
    /// The same between a client and a node.
    client_distance: u64,
    weather: Weather,
    seen: Seen,
    /// Woken after the lock is released, because waking can drop objects that need the lock.
    awake: Vec<Waker>,
    /// Writers that wait for a slow link. They try again in the next millisecond.
    blocked: Vec<Waker>,
}

/// The network; see the module. Clones share it.
#[derive(Clone)]
pub struct Network {
    hub: Arc<Mutex<Hub>>,
}

impl Network {
    /// Creates a network without hosts.
    pub fn new(seed: u64) -> Network {
        let hub = Hub {
            now: 0,
            rng: SmallRng::seed_from_u64(seed),
            hosts: Vec::new(),
            connections: BTreeMap::new(),
            next: 0,
            cut: BTreeSet::new(),
            distance: 0,
            client_distance: 0,
            weather: Weather::FAIR,
            seen: Seen::default(),
            awake: Vec::new(),
            blocked: Vec::new(),
        };
        Network { hub: Arc::new(Mutex::new(hub)) }
    }

    fn with<R>(&self, work: impl FnOnce(&mut Hub) -> R) -> R {
        let mut hub = self.hub.lock();
        let result = work(&mut hub);
        let awake = std::mem::take(&mut hub.awake);
        drop(hub);
        awake.into_iter().for_each(Waker::wake);
        result
    }

    /// Adds a host that is powered off.
    pub fn add_host(&self, is_node: bool) -> HostId {
        self.with(|hub| {
            hub.hosts.push(Host { is_node, ..Host::default() });
            hub.hosts.len() - 1
        })
    }

    /// Starts a host and returns its network interface.
    pub fn start(&self, host: HostId) -> Link {
        self.with(|hub| {
            hub.hosts[host].up = true;
            hub.hosts[host].life += 1;
            Link { network: self.clone(), host, life: hub.hosts[host].life }
        })
    }

    /// Crashes a host. With `announced`, only a process is killed and its kernel closes the
    /// connections. Otherwise the host loses power, and its peers are not notified.
    pub fn crash(&self, host: HostId, announced: bool) {
        self.with(|hub| hub.crash(host, announced));
    }

    /// Advances the time and delivers everything that is due.
    pub fn deliver(&self, now: u64) {
        self.with(|hub| hub.deliver(now));
    }

    /// Holds all messages from one host to another.
    pub fn cut(&self, from: HostId, to: HostId) {
        self.with(|hub| hub.cut.insert((from, to)));
    }

    /// Ends this partition.
    pub fn heal(&self, from: HostId, to: HostId) {
        self.with(|hub| hub.cut.remove(&(from, to)));
    }

    /// Breaks the connections that one host has opened to another. What is in transit is lost.
    pub fn reset(&self, from: HostId, to: HostId) {
        self.with(|hub| {
            let all = hub.connections.iter();
            let between = all.filter(|(_, ends)| (ends[0].host, ends[1].host) == (from, to));
            for id in Vec::from_iter(between.map(|(id, _)| *id)) {
                hub.break_off(id);
            }
        });
    }

    /// Looks for these bytes in all further messages of a host.
    pub fn look_for(&self, from: HostId, bytes: &'static [u8]) {
        self.with(|hub| hub.hosts[from].wanted = Some((bytes, false)));
    }

    /// Returns whether the bytes of [`Network::look_for`] have reached the process that they were sent to.
    pub fn has_found(&self, from: HostId) -> bool {
        self.with(|hub| hub.hosts[from].wanted.is_some_and(|(_, is_found)| is_found))
    }

    /// Sets the network conditions.
    pub fn set_weather(&self, weather: Weather) {
        self.with(|hub| hub.weather = weather);
    }

    /// Adds this many milliseconds to each round trip between nodes.
    pub fn set_round_trip(&self, milliseconds: u64) {
        self.with(|hub| hub.distance = milliseconds / 2);
    }

    /// Adds this many milliseconds to each round trip between a client and a node.
    pub fn set_client_round_trip(&self, milliseconds: u64) {
        self.with(|hub| hub.client_distance = milliseconds / 2);
    }

    /// Limits the bulk data that a host receives.
    pub fn limit_rate(&self, host: HostId, bytes_per_millisecond: u64) {
        self.with(|hub| hub.hosts[host].rate = Some((bytes_per_millisecond, 0)));
    }

    /// Makes the link of a host slow in both directions, or fast again. Its queue delays small messages too, and writers wait
    /// for it.
    pub fn slow_down(&self, host: HostId, bytes_per_millisecond: Option<u64>) {
        let link = |bytes_per_millisecond| SlowLink { bytes_per_millisecond, used_until: [0; 2] };
        self.with(|hub| hub.hosts[host].slow_link = bytes_per_millisecond.map(link));
    }

    /// Gives the port of a host a wrong MTU, or the right one. A large message holds its connection as a partition does.
    pub fn set_black_hole(&self, host: HostId, is_black_hole: bool) {
        self.with(|hub| hub.hosts[host].is_black_hole = is_black_hole);
    }

    /// Returns the statistics.
    pub fn seen(&self) -> Seen {
        self.with(|hub| hub.seen)
    }
}

impl Hub {
    /// Returns a random delay for a message.
    fn delay(&mut self) -> u64 {
        let delay = match self.rng.random_bool(0.01) {
            true => self.rng.random_range(20..60),
            false => self.rng.random_range(1..4),
        };
        delay * self.weather.slow
    }

    fn send(&mut self, id: u64, to: usize, parcel: Parcel) {
        let now = self.now;
        let Some(ends) = self.connections.get(&id) else { return };
        let last = ends[to].coming.back().map_or(0, |last| last.due);
        let (drawn, fate) = ends[to].fate;
        let between = (ends[1 - to].host, ends[to].host);
        let alone = between.0 == between.1;
        let (due, breaks) = match drawn == now + 1 {
            true => (fate, false),
            false => {
                let mut due = now + if alone { 1 } else { self.delay() };
                if !alone && self.hosts[between.0].is_node && self.hosts[between.1].is_node {
                    due += self.distance;
                } else if !alone {
                    due += self.client_distance;
                }
                if !alone && self.weather.stalls > 0.0 && self.rng.random_bool(self.weather.stalls)
                {
                    self.seen.stalled += 1;
                    due += self.rng.random_range(200..3_000);
                }
                let breaks = self.weather.breaks;
                (due, !alone && breaks > 0.0 && self.rng.random_bool(breaks))
            }
        };
        let due = due.max(last);
        tracing::trace!(connection = id, ?between, drawn = drawn != now + 1, due, "sent");
        let Some(ends) = self.connections.get_mut(&id) else { return };
        ends[to].fate = (now + 1, due);
        let due = match (&mut self.hosts[between.1].rate, &parcel) {
            (Some((rate, used_until)), Parcel::Bytes(bytes)) if bytes.len() >= 8 << 10 => {
                *used_until = (*used_until).max(now * 1_000) + bytes.len() as u64 * 1_000 / *rate;
                // With the mean of the usual delay.
                let distance = self.distance + 2;
                due.max(*used_until / 1_000 + distance)
            }
            _ => due,
        };
        let mut queued = 0;
        for (way, host) in [between.1, between.0].into_iter().enumerate().filter(|_| !alone) {
            queued +=
                self.hosts[host].slow_link.as_mut().map_or(0, |of| of.pass(way, &parcel, now));
        }
        let due = if queued > 0 { due.max(now + queued) } else { due };
        ends[to].coming.push_back(UnderWay { sent: now, due, parcel });
        if breaks {
            self.break_off(id);
        }
    }

    /// Returns how many bytes a connection takes now for one of its ends.
    fn room(&self, id: u64, to: usize) -> usize {
        let is_slow = |ends: &&[End; 2]| {
            ends[0].host != ends[1].host
                && ends.iter().any(|end| self.hosts[end.host].slow_link.is_some())
        };
        let Some(ends) = self.connections.get(&id).filter(is_slow) else { return usize::MAX };
        let units: usize = ends[to].coming.iter().map(|on| on.parcel.bytes() / UNIT_BYTES).sum();
        if units < WINDOW_UNITS { WRITE_UNITS * UNIT_BYTES } else { 0 }
    }

    /// Breaks a connection: data in transit is lost, and both ends are notified.
    fn break_off(&mut self, id: u64) {
        let due = [self.now + self.delay(), self.now + self.delay()];
        let Some(ends) = self.connections.get_mut(&id) else { return };
        let of_client = !self.hosts[ends[0].host].is_node && self.hosts[ends[1].host].is_node;
        let has_bytes = ends[0].coming.iter().any(|on| matches!(on.parcel, Parcel::Bytes(_)));
        self.seen.broken += 1;
        self.seen.replies_lost += u64::from(of_client && has_bytes);
        trace::note(format_args!("connection {id} breaks"));
        for (end, due) in ends.iter_mut().zip(due) {
            end.coming.clear();
            let parcel = Parcel::Reset(io::ErrorKind::ConnectionReset);
            end.coming.push_back(UnderWay { sent: self.now, due, parcel });
        }
    }

    fn crash(&mut self, host: HostId, announced: bool) {
        let life = self.hosts[host].life;
        let Host { up, listens, waiting, acceptor, .. } = &mut self.hosts[host];
        (*up, *listens) = (false, false);
        waiting.clear();
        self.awake.extend(acceptor.take());
        let mut told = Vec::new();
        for (id, ends) in &mut self.connections {
            for (side, end) in ends.iter_mut().enumerate() {
                if end.host == host && end.life == life && end.gone_since.is_none() {
                    end.gone_since = Some(self.now);
                    end.coming.clear();
                    self.awake.extend(end.reader.take());
                    told.push((*id, 1 - side));
                }
            }
        }
        if announced {
            for (id, to) in told {
                self.send(id, to, Parcel::Reset(io::ErrorKind::ConnectionReset));
            }
        }
    }

    fn deliver(&mut self, now: u64) {
        self.now = now;
        self.awake.append(&mut self.blocked);
        let has_work = |end: &End, other: &End| {
            let ends_now = |since| match other.gone_since {
                Some(_) => end.coming.is_empty() && other.coming.is_empty(),
                None => now - since > SILENCE_MAX && other.failed.is_none(),
            };
            end.gone_since.is_some_and(ends_now)
                || end.coming.front().is_some_and(|first| first.due <= now)
        };
        let all = self.connections.iter();
        let busy = all.filter(|(_, [one, other])| has_work(one, other) || has_work(other, one));
        let ids: Vec<u64> = busy.map(|(id, _)| *id).collect();
        for id in ids {
            for to in 0..2 {
                while self.deliver_next(id, to) {}
            }
            self.forget_if_over(id);
        }
    }

    /// Delivers the next message to an end if it is due. Returns `false` if there is none.
    fn deliver_next(&mut self, id: u64, to: usize) -> bool {
        let now = self.now;
        let Some(ends) = self.connections.get_mut(&id) else { return false };
        let (from_host, to_host) = (ends[1 - to].host, ends[to].host);
        let Some(first) = ends[to].coming.front_mut().filter(|first| first.due <= now) else {
            return false;
        };
        let is_too_large = first.parcel.bytes() > SMALL_MTU
            && (self.hosts[from_host].is_black_hole || self.hosts[to_host].is_black_hole);
        let cut =
            (self.cut.contains(&(from_host, to_host)) || is_too_large) && from_host != to_host;
        if cut || !self.hosts[to_host].up {
            // What a client has sent may be in the queue of a router when its kernel gives up.
            let is_queued = cut && !self.hosts[from_host].is_node;
            if now - first.sent > UNACKNOWLEDGED_MAX && !is_queued {
                ends[to].coming.clear();
                Hub::fail(&mut ends[1 - to], io::ErrorKind::TimedOut, &mut self.awake);
                return false;
            }
            self.seen.held += u64::from(cut && first.due == now);
            // Retransmission, as in TCP.
            let again = now + (now - first.sent).clamp(5, 200) + self.rng.random_range(0..20);
            ends[to].coming.iter_mut().for_each(|on| on.due = on.due.max(again));
            return false;
        }
        let Some(UnderWay { parcel, sent, .. }) = ends[to].coming.pop_front() else { return false };
        let is_late = u128::from(now - sent) > SESSION_TIMEOUT.as_millis();
        if is_late && !self.hosts[from_host].is_node && matches!(parcel, Parcel::Bytes(_)) {
            self.seen.late += 1;
            self.seen.very_late += u64::from(now - sent >= VERY_LATE);
        }
        // It may have closed the connection, which is one way to fence a client (docs/design/leases.md).
        let is_same_process = self.hosts[to_host].life == ends[to].life;
        if let (Some((wanted, is_found)), Parcel::Bytes(bytes)) =
            (&mut self.hosts[from_host].wanted, &parcel)
        {
            *is_found |= is_same_process && bytes.windows(wanted.len()).any(|part| part == *wanted);
        }
        self.take_in(id, to, parcel);
        true
    }

    fn take_in(&mut self, id: u64, to: usize, parcel: Parcel) {
        let Some(ends) = self.connections.get_mut(&id) else { return };
        let host = &mut self.hosts[ends[to].host];
        let end = &mut ends[to];
        if let Parcel::Call = parcel {
            if !host.listens {
                return self.send(id, 0, Parcel::Reset(io::ErrorKind::ConnectionRefused));
            }
            end.life = host.life;
            end.gone_since = None;
            host.waiting.push_back(id);
            self.awake.extend(host.acceptor.take());
            return self.send(id, 0, Parcel::Answer);
        }
        if end.gone_since.is_some() {
            if !matches!(parcel, Parcel::Reset(_) | Parcel::End) {
                self.send(id, 1 - to, Parcel::Reset(io::ErrorKind::ConnectionReset));
            }
            return;
        }
        match parcel {
            Parcel::Call => {}
            Parcel::Answer => end.answered = true,
            Parcel::Bytes(bytes) => end.arrived.extend(bytes),
            Parcel::End => end.ended = true,
            Parcel::Reset(kind) => Hub::fail(end, kind, &mut self.awake),
        }
        self.awake.extend(end.reader.take());
    }

    fn fail(end: &mut End, kind: io::ErrorKind, awake: &mut Vec<Waker>) {
        end.failed.get_or_insert(kind);
        end.arrived.clear();
        awake.extend(end.reader.take());
    }

    fn forget_if_over(&mut self, id: u64) {
        let now = self.now;
        let Some(ends) = self.connections.get_mut(&id) else { return };
        for side in 0..2 {
            let silent = ends[side].gone_since.is_some_and(|since| now - since > SILENCE_MAX);
            let other = &mut ends[1 - side];
            if silent && other.gone_since.is_none() && other.failed.is_none() {
                Hub::fail(other, io::ErrorKind::TimedOut, &mut self.awake);
            }
        }
        let quiet = |end: &End| end.gone_since.is_some() && end.coming.is_empty();
        if ends.iter().all(quiet) {
            self.connections.remove(&id);
        }
    }

    fn call(&mut self, from: HostId, life: u32, to: SocketAddr) -> io::Result<u64> {
        let called = (0..self.hosts.len()).find(|host| address(*host) == to);
        let called = called.ok_or(io::ErrorKind::HostUnreachable)?;
        if self.hosts[from].life != life || !self.hosts[from].up {
            return Err(io::ErrorKind::NetworkDown.into());
        }
        let id = self.next;
        self.next += 1;
        self.connections.insert(id, [End::new(from, life), End::new(called, 0)]);
        self.send(id, 1, Parcel::Call);
        Ok(id)
    }
}

/// The network interface of a running host.
#[derive(Clone)]
pub struct Link {
    network: Network,
    host: HostId,
    life: u32,
}

impl Link {
    /// Listens at the address of the host.
    pub fn listen(&self) -> Port {
        self.network.with(|hub| hub.hosts[self.host].listens = true);
        Port { link: self.clone() }
    }
}

impl Connector for Link {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<BoxedStream>> {
        async move {
            let id = self.network.with(|hub| hub.call(self.host, self.life, address))?;
            let stream = Stream { network: self.network.clone(), id, side: 0, shut: false };
            let answered = poll_fn(|context| stream.poll_answered(context));
            answered.await?;
            Ok(Box::new(stream) as BoxedStream)
        }
        .boxed()
    }
}

/// The listening socket of a host.
pub struct Port {
    link: Link,
}

impl Listener for Port {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxedStream, SocketAddr)>> {
        poll_fn(|context| {
            let mut _old = None;
            self.link.network.with(|hub| {
                let host = &mut hub.hosts[self.link.host];
                let Some(id) = host.waiting.pop_front() else {
                    _old = host.acceptor.replace(context.waker().clone());
                    return Poll::Pending;
                };
                let Some(ends) = hub.connections.get_mut(&id) else {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
                };
                let from = address(ends[0].host);
                let network = self.link.network.clone();
                let stream: BoxedStream = Box::new(Stream { network, id, side: 1, shut: false });
                Poll::Ready(Ok((stream, from)))
            })
        })
        .boxed()
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(address(self.link.host))
    }
}

/// One end of a connection, as its owner holds it.
struct Stream {
    network: Network,
    id: u64,
    side: usize,
    shut: bool,
}

impl Stream {
    fn with_end<R>(&self, work: impl FnOnce(&mut End) -> R) -> io::Result<R> {
        self.network.with(|hub| {
            let ends = hub.connections.get_mut(&self.id).ok_or(io::ErrorKind::ConnectionReset)?;
            let end = &mut ends[self.side];
            match end.gone_since {
                Some(_) => Err(io::ErrorKind::ConnectionReset.into()),
                None => Ok(work(end)),
            }
        })
    }

    fn poll_answered(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut _old = None;
        let answered = self.with_end(|end| match end.failed {
            Some(kind) => Poll::Ready(Err(kind.into())),
            None if end.answered => Poll::Ready(Ok(())),
            None => {
                _old = end.reader.replace(context.waker().clone());
                Poll::Pending
            }
        });
        answered.unwrap_or_else(|error| Poll::Ready(Err(error)))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Dropped after the lock is released: it may be the last reference to a task with a stream.
        let mut _old = None;
        let read = self.with_end(|end| {
            if !end.arrived.is_empty() {
                let (first, _) = end.arrived.as_slices();
                let length = first.len().min(buffer.remaining());
                buffer.put_slice(&first[..length]);
                end.arrived.drain(..length);
                return Poll::Ready(Ok(()));
            }
            match end.failed {
                Some(kind) => Poll::Ready(Err(kind.into())),
                None if end.ended => Poll::Ready(Ok(())),
                None => {
                    _old = end.reader.replace(context.waker().clone());
                    Poll::Pending
                }
            }
        });
        read.unwrap_or_else(|error| Poll::Ready(Err(error)))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.shut {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let failed = self.with_end(|end| end.failed);
        match failed {
            Ok(None) => self.network.with(|hub| {
                let room = hub.room(self.id, 1 - self.side);
                if room == 0 {
                    hub.blocked.push(context.waker().clone());
                    return Poll::Pending;
                }
                let bytes = &bytes[..bytes.len().min(room)];
                hub.send(self.id, 1 - self.side, Parcel::Bytes(bytes.to_vec()));
                Poll::Ready(Ok(bytes.len()))
            }),
            Ok(Some(kind)) => Poll::Ready(Err(kind.into())),
            Err(error) => Poll::Ready(Err(error)),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.shut {
            self.shut = true;
            self.network.with(|hub| hub.send(self.id, 1 - self.side, Parcel::End));
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.network.with(|hub| {
            let now = hub.now;
            let Some(ends) = hub.connections.get_mut(&self.id) else { return };
            let end = &mut ends[self.side];
            if end.gone_since.is_some() {
                return;
            }
            end.gone_since = Some(now);
            hub.awake.extend(end.reader.take());
            if !self.shut && end.failed.is_none() {
                hub.send(self.id, 1 - self.side, Parcel::End);
            }
        });
    }
}
