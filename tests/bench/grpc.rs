//! A minimal gRPC client over HTTP/2 that calls one method of etcd at full speed.
//!
//! The JSON gateway would add a second hop within etcd, and one `etcdctl` process per put would
//! cost far more. One thread keeps a fixed number of calls pending on one connection, and sends the
//! next call as soon as one is answered. All ready calls are sent in one write, which costs less
//! than a real client with many callers.
//!
//! # Invariants
//!
//! A call counts only if its stream has ended and contained an answer (gRPC sends no answer with an
//! error). Anything unexpected aborts the measurement with an error.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Maximum size of a frame from etcd.
const FRAME_MAX: usize = 1 << 20;
/// Initial flow-control window of the server.
const WINDOW: i64 = 65_535;
/// Our flow-control window: larger than all answers of a run.
const WINDOW_GIVEN: u32 = 1 << 30;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ACK: u8 = 1;

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    body: Vec<u8>,
}

struct Call {
    began: Instant,
    caller: usize,
    round: usize,
    answer: Vec<u8>,
}

/// Encodes a number of Protocol Buffers.
pub fn varint(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

/// Encodes a field with bytes or a message.
pub fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[(number << 3) | 2][..], &varint(bytes.len()), bytes].concat()
}

/// A connection with its pending calls.
pub struct Connection {
    stream: TcpStream,
    address: String,
    method: &'static str,
    received: Vec<u8>,
    to_send: Vec<u8>,
    window: i64,
    next_stream: u32,
    calls: HashMap<u32, Call>,
    /// Callers without a pending call, each with its number of calls so far.
    idle: Vec<(usize, usize)>,
    answers: Vec<(Duration, Vec<u8>)>,
}

impl Connection {
    /// Connects to the client address of a member.
    pub fn open(address: &str, method: &'static str) -> Result<Connection> {
        let stream = TcpStream::connect(address).with_context(|| format!("etcd at {address}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        let mut connection = Connection {
            stream,
            address: address.to_owned(),
            received: Vec::new(),
            to_send: PREFACE.to_vec(),
            window: WINDOW,
            next_stream: 1,
            calls: HashMap::new(),
            method,
            idle: Vec::new(),
            answers: Vec::new(),
        };
        connection.frame(SETTINGS, 0, 0, &[]);
        connection.frame(WINDOW_UPDATE, 0, 0, &WINDOW_GIVEN.to_be_bytes());
        connection.send()?;
        Ok(connection)
    }

    /// Makes `count` calls. `request` gets a caller and its number of calls so far. Returns each time and answer.
    pub fn call(
        &mut self,
        count: usize,
        callers: usize,
        request: impl Fn(usize, usize) -> Vec<u8>,
    ) -> Result<Vec<(Duration, Vec<u8>)>> {
        self.idle = (0..callers).map(|caller| (caller, 0)).collect();
        let mut begun = 0;
        while self.answers.len() < count {
            while begun < count
                && self.window > 2_048
                && let Some((caller, round)) = self.idle.pop()
            {
                self.begin(caller, round, &request(caller, round));
                begun += 1;
            }
            self.send()?;
            self.receive()?;
            while let Some(frame) = self.next_frame()? {
                self.take(frame)?;
            }
        }
        Ok(std::mem::take(&mut self.answers))
    }

    fn begin(&mut self, caller: usize, round: usize, message: &[u8]) {
        let mut body = vec![0];
        body.extend((message.len() as u32).to_be_bytes());
        body.extend(message);
        let stream = self.next_stream;
        let headers = self.headers();
        self.frame(HEADERS, END_HEADERS, stream, &headers);
        self.frame(DATA, END_STREAM, stream, &body);
        self.window -= body.len() as i64;
        self.next_stream += 2;
        self.calls
            .insert(stream, Call { began: Instant::now(), caller, round, answer: Vec::new() });
    }

    /// Returns the headers of a call. The first call sends them as text and adds them to the
    /// server's table; the others refer to their table indices.
    fn headers(&self) -> Vec<u8> {
        // POST, http.
        let mut block = vec![0x83, 0x86];
        if self.next_stream > 1 {
            block.extend([0xc1, 0xc0, 0xbf, 0xbe]);
            return block;
        }
        // Indices 65 to 62, in this order, because the last added field has index 62. 0x40: a
        // literal name that is added to the table.
        let fields = [
            (":path", self.method),
            (":authority", self.address.as_str()),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ];
        for (name, value) in fields {
            block.push(0x40);
            for text in [name, value] {
                block.push(text.len() as u8);
                block.extend(text.as_bytes());
            }
        }
        block
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, body: &[u8]) {
        let length = (body.len() as u32).to_be_bytes();
        self.to_send.extend(&length[1..]);
        self.to_send.extend([kind, flags]);
        self.to_send.extend(stream.to_be_bytes());
        self.to_send.extend(body);
    }

    fn send(&mut self) -> Result<()> {
        self.stream.write_all(&self.to_send)?;
        self.to_send.clear();
        Ok(())
    }

    fn receive(&mut self) -> Result<()> {
        let mut buffer = [0; 65_536];
        let length = self.stream.read(&mut buffer).context("etcd does not answer")?;
        ensure!(length > 0, "etcd ended the connection");
        self.received.extend(buffer.iter().take(length));
        Ok(())
    }

    fn next_frame(&mut self) -> Result<Option<Frame>> {
        let Some(&[a, b, c, kind, flags, d, e, f, g]) = self.received.first_chunk::<9>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        ensure!(length <= FRAME_MAX, "a frame of {length} bytes");
        if self.received.len() < 9 + length {
            return Ok(None);
        }
        let mut body: Vec<u8> = self.received.drain(..9 + length).collect();
        body.drain(..9);
        let stream = u32::from_be_bytes([d & 0x7f, e, f, g]);
        Ok(Some(Frame { kind, flags, stream, body }))
    }

    fn take(&mut self, frame: Frame) -> Result<()> {
        let Frame { kind, flags, stream, body } = frame;
        match kind {
            SETTINGS if flags & ACK == 0 => self.frame(SETTINGS, ACK, 0, &[]),
            PING if flags & ACK == 0 => self.frame(PING, ACK, 0, &body),
            WINDOW_UPDATE if stream == 0 => {
                let more = body.first_chunk().context("a window without a size")?;
                self.window += i64::from(u32::from_be_bytes(*more) & 0x7fff_ffff);
            }
            RST_STREAM | GOAWAY => bail!("etcd refused: {}", String::from_utf8_lossy(&body)),
            HEADERS | DATA => {
                let call = self.calls.get_mut(&stream).context("an answer to nothing")?;
                if kind == DATA {
                    call.answer.extend(body);
                }
                if flags & END_STREAM != 0 {
                    ensure!(call.answer.len() > 5, "etcd refused a call");
                    self.answers.push((call.began.elapsed(), call.answer.split_off(5)));
                    self.idle.push((call.caller, call.round + 1));
                    self.calls.remove(&stream);
                }
            }
            _ => {}
        }
        Ok(())
    }
}
